"""The pytest plugin, as a user's project sees it. Each test runs pytest in a subprocess."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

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
    done = subprocess.run(
        # Autoload is off because loading the other installed plugins takes longer than the tests.
        [sys.executable, "-m", "pytest", "-q", "-p", "flask_jobs", "-p", "no:cacheprovider", *arguments],
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=60,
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
