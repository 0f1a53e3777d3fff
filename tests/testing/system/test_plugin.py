"""The pytest plugin, as a user's project sees it. Each test runs pytest in a subprocess."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

APP = """
    import pytest
    from flask import Flask
    from flask_jobs import Job, Jobs

    jobs = Jobs()

    @jobs.register("greet")
    class Greet(Job):
        def __init__(self, name):
            self.name = name

        def handle(self):
            print("hello", self.name)

    def create_app():
        app = Flask("user", instance_path="{folder}")
        app.config.update(SECRET_KEY="x", TESTING=True)
        jobs.init_app(app)

        @app.post("/greet/<name>")
        def greet(name):
            return jobs.dispatch(Greet(name)).id

        return app
"""


def run(folder: Path, *arguments: str, **files: str) -> str:
    """Run pytest in a project with these files, and return its output."""
    for name, text in files.items():
        (folder / f"{name}.py").write_text(dedent(text).replace("{folder}", str(folder)))
    (folder / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    return run_module(folder, "pytest", "-q", "-p", "flask_jobs", "-p", "no:cacheprovider", *arguments)


def run_module(folder: Path, *arguments: str) -> str:
    done = subprocess.run(
        # Autoload is off because loading the other installed plugins takes longer than the tests.
        [sys.executable, "-m", *arguments],
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=110,
        check=False,
    )
    return done.stdout + done.stderr


def test_fixture_uses_the_projects_app_fixture(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        shop=APP,
        conftest="""
            import pytest
            from shop import create_app

            @pytest.fixture
            def app():
                return create_app()
        """,
        test_greetings="""
            from shop import Greet, jobs

            def test_a_request_dispatches(app, jobs_fake):
                app.test_client().post("/greet/ada")
                jobs_fake.assert_pushed_once(Greet, lambda job: job.name == "ada")

            def test_each_test_has_its_own(app, jobs_fake, capsys):
                jobs_fake.assert_nothing_pushed()
                with app.app_context():
                    jobs.dispatch(Greet("bob"))
                jobs_fake.drain()
                assert capsys.readouterr().out == "hello bob\\n"

            def test_which_fails(app, jobs_fake):
                jobs_fake.assert_pushed(Greet)
        """,
    )

    assert "2 passed" in output
    assert "1 failed" in output
    assert "AssertionError: Greet was not pushed." in output
    assert "flask_jobs/testing" not in output  # the traceback shows only the test's own frames
    assert not (tmp_path / "jobs.sqlite").exists()


def test_app_without_jobs_is_named_in_the_error(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        test_plain="""
            import flask, pytest

            @pytest.fixture
            def app():
                return flask.Flask("plain")

            def test_it(jobs_fake):
                pass
        """,
    )

    assert "The app 'plain' has no Jobs: call jobs.init_app(app) in its factory." in output


def test_missing_app_fixture_is_reported(tmp_path: Path) -> None:
    output = run(tmp_path, test_it="def test_it(jobs_fake): pass")

    assert "fixture 'app' not found" in output
    assert "jobs.fake()" in output


def test_unused_plugin_imports_no_heavy_modules(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        test_other="""
            import sys

            def test_it():
                assert not {"sqlalchemy", "flask_jobs.app_state", "flask_jobs.testing.fake"} & sys.modules.keys()
        """,
    )

    assert "1 passed" in output


def list_failures(output: str) -> set[str]:
    return set(re.findall(r"^(?:FAILED|ERROR) \S+::(\w+)", output, re.MULTILINE))


def test_the_apps_of_all_fixtures_are_faked(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        shop=APP,
        conftest="""
            import pytest
            from shop import create_app

            @pytest.fixture
            def site():
                site = create_app()
                site.secret_key = "other"
                return site

            @pytest.fixture
            def browser():
                return create_app().test_client()

            @pytest.fixture
            def seeded(jobs_fake, site):
                site.test_client().post("/greet/seed")
        """,
        test_without_app="""
            def test_fake_first(jobs_fake, seeded):
                jobs_fake.assert_count(1)

            def test_fake_in_a_fixture(seeded, jobs_fake):
                jobs_fake.assert_count(1)

            def test_client(browser, jobs_fake):
                browser.post("/greet/ada")
                jobs_fake.assert_count(1)
        """,
        test_with_app="""
            import pytest
            from flask_jobs import FakeQueue
            from shop import Greet, create_app, jobs

            @pytest.fixture
            def app():
                return create_app()

            def test_several(app, browser, jobs_fake, site):
                for client in app.test_client(), browser, site.test_client():
                    client.post("/greet/ada")
                FakeQueue.assert_pushed_times(Greet("ada"), 3)
                assert len(jobs_fake.drain(raise_errors=True)) == 3

            def test_unknown_app(jobs_fake):
                with create_app().app_context():
                    jobs.dispatch(Greet("ada"), connection="sync")

            def test_app_with_its_own_fake(jobs_fake):
                with create_app().app_context(), jobs.fake():
                    jobs.dispatch(Greet("ada"))
        """,
    )

    assert list_failures(output) == {"test_unknown_app"}, output
    assert "[other-app]" in output
    assert not (tmp_path / "jobs.sqlite").exists()


def test_a_second_apps_own_fake_records_its_jobs_in_every_order_of_fixtures(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        shop=APP,
        conftest="""
            import pytest
            from shop import create_app, jobs

            @pytest.fixture
            def site():
                return create_app()

            @pytest.fixture
            def admin():
                return create_app()

            @pytest.fixture
            def admin_fake(admin):
                with admin.app_context(), jobs.fake() as fake:
                    yield fake

            @pytest.fixture
            def faked_admin():
                admin = create_app()
                with admin.app_context(), jobs.fake() as admin.fake:
                    yield admin
        """,
        orders="""
            import itertools, pytest
            from flask_jobs import FakeQueue
            from shop import Greet

            def check(shop, admin, admin_fake, jobs_fake):
                shop.test_client().post("/greet/ada")
                admin.test_client().post("/greet/bob")
                admin_fake.assert_pushed_once(Greet("bob"))
                jobs_fake.assert_pushed_once(Greet("ada"))
                jobs_fake.assert_count(1)
                with admin.app_context():
                    FakeQueue.assert_pushed_once(Greet("bob"))

            def in_every_order(*names):
                orders = list(itertools.permutations(names))
                return pytest.mark.parametrize("fixtures", orders, indirect=True, ids="-".join)

            @pytest.fixture
            def fixtures(request):
                return {name: request.getfixturevalue(name) for name in request.param}
        """,
        test_without_app="""
            from orders import check, fixtures, in_every_order
            from shop import Greet, jobs

            @in_every_order("site", "admin", "admin_fake", "jobs_fake")
            def test_own_fake(site, fixtures):
                check(site, fixtures["admin"], fixtures["admin_fake"], fixtures["jobs_fake"])

            def test_app_with_own_fake_comes_first(admin, admin_fake, jobs_fake, site):
                check(site, admin, admin_fake, jobs_fake)

            def test_only_app_is_always_faked(admin, admin_fake, jobs_fake):
                jobs.dispatch(Greet("ada"))
                jobs_fake.assert_count(1)
        """,
        test_with_app="""
            import pytest
            from orders import check, fixtures, in_every_order
            from shop import Greet, create_app, jobs

            @pytest.fixture
            def app():
                return create_app()

            @pytest.fixture
            def narrow_fake(admin):
                with admin.app_context(), jobs.fake(connection="sync") as fake:
                    yield fake

            @pytest.fixture
            def admin_queue(admin):
                with admin.app_context():
                    yield jobs.fake_queue("fake")

            @in_every_order("app", "admin", "admin_fake", "jobs_fake")
            def test_own_fake(fixtures):
                check(fixtures["app"], fixtures["admin"], fixtures["admin_fake"], fixtures["jobs_fake"])

            @in_every_order("app", "faked_admin", "jobs_fake")
            def test_fake_in_the_apps_fixture(fixtures):
                admin = fixtures["faked_admin"]
                check(fixtures["app"], admin, admin.fake, fixtures["jobs_fake"])

            @in_every_order("narrow_fake", "jobs_fake")
            def test_jobs_fake_records_what_the_own_fake_does_not(fixtures):
                jobs.dispatch(Greet("ada"))
                jobs.dispatch(Greet("bob"), connection="sync")
                fixtures["jobs_fake"].assert_pushed_once(Greet, lambda job: job.name == "ada")
                fixtures["narrow_fake"].assert_pushed_once(Greet, lambda job: job.name == "bob")

            @in_every_order("admin_queue", "jobs_fake")
            def test_fake_driver(fixtures):
                jobs.dispatch(Greet("ada"), connection="fake")
                fixtures["admin_queue"].assert_count(1)
                fixtures["jobs_fake"].assert_count(1)
                assert len(fixtures["admin_queue"].drain()) == 1
        """,
    )

    assert "60 passed in" in output, output
    assert not (tmp_path / "jobs.sqlite").exists()


def test_the_app_fixture_is_set_up_if_possible_although_another_fixture_has_an_app(tmp_path: Path) -> None:
    other_test = """
        def test_other_app(client, jobs_fake):
            client.post("/greet/ada")
            jobs_fake.assert_count(1)
    """

    def with_app_fixture(fixture: str) -> str:
        return f"import flask, pytest, shop\n{fixture}\n{dedent(other_test)}"

    output = run(
        tmp_path,
        shop=APP,
        conftest="""
            import pytest
            from shop import create_app

            @pytest.fixture(scope="session")
            def base_app():
                return create_app()

            @pytest.fixture
            def client(base_app):
                return base_app.test_client()
        """,
        test_context="""
            import pytest
            from shop import Greet, jobs

            @pytest.fixture
            def app(base_app):
                with base_app.app_context():
                    yield base_app

            def test_client_first(client, jobs_fake):
                jobs.dispatch(Greet("ada"))
                jobs_fake.assert_count(1)

            def test_fake_first(jobs_fake, client):
                test_client_first(client, jobs_fake)
        """,
        test_without_jobs=with_app_fixture("@pytest.fixture\ndef app(): return flask.Flask('plain')"),
        test_not_flask=with_app_fixture("@pytest.fixture\ndef app(): return object()"),
        test_parametrized=with_app_fixture("@pytest.fixture(params=[1, 2])\ndef app(): return shop.create_app()"),
        test_dependent=with_app_fixture("@pytest.fixture\ndef app(jobs_fake): return shop.create_app()"),
        test_indirect=with_app_fixture("@pytest.fixture\ndef app(request): return request.param"),
        test_proxy=with_app_fixture("@pytest.fixture\ndef app(): return flask.current_app"),
        test_skipping=with_app_fixture("@pytest.fixture\ndef app(): pytest.skip('no server')"),
        test_fake_first=with_app_fixture("@pytest.fixture\ndef app(): return ()").replace(
            "client, jobs_fake", "jobs_fake, client"
        ),
    )

    assert "10 passed in" in output, output


def test_strict_mode_fails_only_the_tests_that_cause_a_warning(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        "-ojobs_strict=true",
        test_strict="""
            import flask, flask_jobs, flask_sqlalchemy, pytest

            db, jobs = flask_sqlalchemy.SQLAlchemy(), flask_jobs.Jobs()

            class User(db.Model):
                id = db.Column(db.Integer, primary_key=True)

            @jobs.task("forget")
            def forget():
                db.session.add(User())

            @pytest.fixture
            def app(request):
                app = flask.Flask("shop")
                app.config.update(TESTING=True, SECRET_KEY="x", SQLALCHEMY_DATABASE_URI="sqlite://")
                app.config.update(getattr(request, "param", {}))
                db.init_app(app)
                jobs.init_app(app)
                with app.app_context():
                    db.create_all()
                    yield app
                    db.session.remove()
                    db.engine.dispose()

            def setting(**config):
                return pytest.mark.parametrize("app", [config], indirect=True)

            @pytest.fixture
            def before(app):
                jobs.run(forget())

            @pytest.fixture
            def after(app):
                yield
                jobs.run(forget())

            def test_bad_job(jobs_fake):
                jobs.dispatch(forget())
                jobs_fake.drain(raise_errors=True)

            def test_bad_setup(before): ...
            def test_bad_teardown(after): ...
            def test_innocent(): ...

            @pytest.mark.jobs_allow("uncommitted-changes")
            def test_allowed(before, after): ...

            @setting(JOBS_SILENCED_CHECKS=["uncommitted-changes"])
            def test_silenced(before): ...

            @setting(JOBS_ON_MISSING_COMMIT="raise")
            def test_caller_commits(app, jobs_fake):
                db.session.add(User())
                jobs.dispatch(forget())

            @pytest.mark.jobs_allow("minutes")
            def test_bad_commit(app, jobs_fake):
                test_caller_commits(app, jobs_fake)
                db.session.remove()

            @setting(JOBS_ON_MISSING_COMMIT="store")
            def test_bad_store(app, jobs_fake):
                test_bad_commit(app, jobs_fake)

            def test_unused(app, caplog):
                with app.test_request_context():
                    str(forget())
                assert "[unused-job]" in caplog.text

            def test_bad_first():
                from flask_jobs.driver.validation import parse_duration
                parse_duration("1M")

            def test_bad_repetition():
                test_bad_first()
        """,
    )

    expected = {"job", "setup", "teardown", "commit", "store", "first", "repetition"}
    assert list_failures(output) == {f"test_bad_{name}" for name in expected}, output
    assert output.count("\nIf this is intended, mark the test with @pytest.mark.jobs_allow(") >= len(expected)


def test_pytest_in_a_flask_command_causes_no_warning(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text("def test_it(): ...")
    (tmp_path / "app.py").write_text(
        dedent("""
            import flask, flask_jobs, pytest

            app = flask.Flask("shop")
            flask_jobs.Jobs(app)
            app.cli.command("test")(lambda: pytest.main(["-q", "-p", "flask_jobs"]))
        """)
    )

    assert "1 passed in" in run_module(tmp_path, "flask", "test")


def test_the_shop_passes_in_strict_mode(tmp_path: Path) -> None:
    shop = Path(__file__).parents[3] / "example_app"

    output = run_module(shop, "pytest", "-q", "-p", "flask_jobs", "-p", "no:cacheprovider", f"--basetemp={tmp_path}")

    assert "jobs_strict = true" in (shop / "pytest.ini").read_text()
    assert re.search(r"^\d+ passed in", output, re.MULTILINE), output


def test_the_first_app_of_the_readme_passes_in_strict_mode(tmp_path: Path) -> None:
    readme = (Path(__file__).parents[3] / "README.md").read_text("utf-8")
    output = run(
        tmp_path,
        "-ojobs_strict=true",
        hello=readme.split("<!-- file: hello.py -->\n```python\n")[1].split("```")[0],
        test_hello="""
            from hello import app, jobs

            def test_it():
                app.test_client().get("/greet/Ada")
                with app.app_context():
                    jobs.work_one().assert_done()
                    jobs.close()
        """,
    )

    assert "1 passed in" in output


@pytest.mark.parametrize("context", ["app_context", "test_request_context"])
@pytest.mark.parametrize("scope", ["function", "session"])
def test_the_app_fixture_does_not_hide_the_context_of_the_app_that_the_test_uses(
    tmp_path: Path, scope: str, context: str
) -> None:
    output = run(
        tmp_path,
        shop=APP,
        test_admin=f"""
            import flask, pytest
            from shop import Greet, create_app, jobs

            @pytest.fixture(scope="{scope}")
            def app():
                with create_app().{context}() as context:
                    yield context.app

            @pytest.fixture
            def admin():
                with create_app().app_context() as context:
                    flask.g.user = "ada"
                    yield context.app

            def test_admin(admin, jobs_fake):
                jobs.dispatch(Greet(flask.g.user))
                assert flask.current_app == admin
                assert not flask.has_request_context()
                jobs_fake.assert_count(1)

            def test_shop(app, jobs_fake):
                assert flask.current_app == app
        """,
    )

    assert "2 passed in" in output, output


TWO_APPS = """
    import flask, pytest
    from shop import create_app

    @pytest.fixture
    def app():
        with create_app().app_context() as context:
            yield context.app

    @pytest.fixture
    def admin():
        return create_app()
"""


def test_the_fake_of_an_earlier_test_does_not_change_the_active_app(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        shop=APP,
        conftest=TWO_APPS,
        test_admin="""
            import flask, pytest
            from shop import create_app, jobs

            @pytest.fixture(scope="session")
            def reports_queue():
                with create_app().app_context():
                    return jobs.fake_queue("fake")

            @pytest.fixture
            def active_admin(admin):
                with admin.app_context():
                    yield admin

            def test_reports(reports_queue):
                reports_queue.assert_nothing_pushed()

            def test_admin(active_admin, jobs_fake):
                assert flask.current_app == active_admin
        """,
    )

    assert "2 passed in" in output, output


@pytest.mark.parametrize("client_scope", ["function", "module"])
@pytest.mark.parametrize("app_scope", ["function", "session"])
def test_a_client_keeps_its_context_beside_the_context_of_the_app_fixture(
    tmp_path: Path, app_scope: str, client_scope: str
) -> None:
    output = run(
        tmp_path,
        shop=APP,
        test_admin=f"""
            import flask, pytest
            from shop import create_app

            @pytest.fixture(scope="{app_scope}")
            def app():
                with create_app().app_context() as context:
                    yield context.app

            @pytest.fixture(scope="{client_scope}")
            def client():
                with create_app().test_client() as client:
                    yield client
                    if "{app_scope}" == "session":  # otherwise the kept context has to end before that of `app`
                        assert flask.request.path == "/greet/ada"

            @pytest.mark.parametrize("repetition", [1, 2])
            def test_client_first(client, jobs_fake, repetition):
                client.post("/greet/ada")
                assert flask.request.path == "/greet/ada"
                jobs_fake.assert_count(1)

            def test_fake_first(jobs_fake, client):
                test_client_first(client, jobs_fake, 1)
        """,
        test_later=f"""
            import flask

            def test_no_context_outlives_its_fixture():
                assert not flask.has_request_context()
                assert flask.has_app_context() == ("{app_scope}" == "session")
        """,
    )

    assert "4 passed in" in output, output


def test_a_suite_can_keep_the_app_fixture_out_of_the_tests_of_another_app(tmp_path: Path) -> None:
    output = run(
        tmp_path,
        "-ojobs_fake_sets_up_app=false",
        shop=APP,
        conftest=TWO_APPS,
        test_admin="""
            import flask, pytest
            from flask_jobs import Jobs
            from shop import Greet, jobs

            @pytest.fixture
            def reports():
                reports = flask.Flask("reports")
                reports.config.update(SECRET_KEY="x", TESTING=True)
                own_jobs = Jobs(reports)
                own_jobs.schedule("0 * * * *", job=own_jobs.task("report")(lambda: None))
                return reports

            @pytest.fixture
            def faked_admin(admin):
                with admin.app_context(), jobs.fake():
                    yield admin

            def test_command(admin, jobs_fake):
                admin.cli.command("check")(lambda: print(flask.current_app == admin))
                assert admin.test_cli_runner().invoke(args="check").output == "True\\n"

            def test_schedule(reports, jobs_fake):
                jobs_fake.travel(3600)
                jobs_fake.assert_count(1)

            def test_own_fake(faked_admin, jobs_fake):
                faked_admin.test_client().post("/greet/ada")
                jobs_fake.assert_count(1)

            def test_without_another_app(jobs_fake):
                jobs.dispatch(Greet("ada"))
                jobs_fake.assert_count(1)
        """,
    )

    assert "4 passed in" in output, output
