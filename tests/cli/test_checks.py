"""`check` and `work` run one list of checks, and `check` names every reason why `work` would not start."""

import datetime as dt
import json
import re
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask
from flask.cli import FlaskGroup
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Job, Jobs
from flask_jobs.cli import jobs_cli
from flask_jobs.operations.checks.catalog import PROBLEMS
from tests.support.database_users import restricted_database
from tests.support.databases import MARIADB, POSTGRESQL, required_server, run_statements
from tests.support.servers import redis_server


class Site:
    def __init__(self, folder, config):
        self.app = Flask("site", instance_path=str(folder))
        self.app.config.update({"SECRET_KEY": "invented", "SQLALCHEMY_DATABASE_URI": "sqlite:///site.db", **config})
        self.db, self.jobs = SQLAlchemy(self.app), Jobs(self.app)

    def define_account(self, *, is_registered=True):
        class Account(self.db.Model):
            id = sa.Column(sa.Integer, primary_key=True)
            ends = sa.Column(sa.DateTime)

        with self.app.app_context():
            self.db.create_all()
        return self.jobs.model("account")(Account) if is_registered else Account

    def schedule(self, for_each):
        self.jobs.schedule("@daily", job=self.jobs.task("nightly")(lambda account: None), for_each=for_each)

    def dispatch(self, job):
        with self.app.app_context():
            self.jobs.dispatch(job)

    def invoke(self, *arguments, **variables):
        env = {"FLASK_RUN_FROM_CLI": None, **{f"FLASK_JOBS_WORK_{name}": value for name, value in variables.items()}}
        flask = FlaskGroup(context_settings={"auto_envvar_prefix": "FLASK"}, load_dotenv=False)
        return self.app.test_cli_runner().invoke(flask, ["jobs", *arguments], env=env)

    def work(self, **variables):
        return self.invoke("work", "--stop-when-empty", **variables)

    def check(self, *arguments, **variables):
        """Return the message of each check that reports something."""
        result = self.invoke("check", "--json", *arguments, **variables)
        document = json.loads(result.stdout)
        assert result.exit_code == bool(document["findings"])
        found = [*document["findings"], *document.get("warnings", ())]
        return {each["check"]: f"{each['problem']} {each['advice']}" for each in found}


@pytest.fixture
def deploy(tmp_path):
    """Creates an app. The apps of one test share their database, like successive releases."""
    sites = []
    yield lambda **config: sites.append(Site(tmp_path, config)) or sites[-1]
    for site in sites:
        close(site)


def close(site):
    with site.app.app_context():
        site.jobs.close()
        for engine in site.db.engines.values():
            engine.dispose()


def database(**options):
    return {"JOBS_CONNECTIONS": {"database": options}}


REFUSALS = {
    "SECRET_KEY": ({"SECRET_KEY": None}, {}),
    "renew is off": (database(renew=False, retry_after=10), {}),
    "run time of 500 s": (database(renew=False), {"TIMEOUT": "500"}),
    "needs no worker": ({"JOBS_DEFAULT": "sync"}, {}),
    "'fake'": ({"JOBS_DEFAULT": "fake"}, {}),
    "no such bind": (database(bind="sales"), {}),
    "not a valid SQLAlchemy": (database(url="nonsense"), {}),
    "has no setting 'thread'": ({"JOBS_POOLS": {"mail": {"thread": 2}}}, {}),
    "must be a dict": ({"JOBS_POOLS": ["mail"]}, {}),
    "--threads": ({}, {"THREADS": "many"}),
    "--grace": ({}, {"GRACE": "soon"}),
    "need a range": ({}, {"TOTAL": "4"}),
    "has no 'mail'": ({}, {"POOLS": "mail"}),
    "no connection 'other'": ({}, {"CONNECTION": "other"}),
    "needs a supervisor": ({}, {"IN_PROCESS": "1", "PROCESSES": "2"}),
    "gevent": ({}, {}),
}


@pytest.mark.ci
@pytest.mark.parametrize("cause", REFUSALS)
def test_check_names_every_cause_for_which_work_refuses_to_start(deploy, monkeypatch, cause):
    config, variables = REFUSALS[cause]
    if cause == "gevent":
        monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=lambda name: True))
    site = deploy(**config)

    refusal, found = site.work(**variables), site.check(**variables)

    assert (bool(refusal.exit_code), cause in refusal.output) == (True, True)
    assert cause in " ".join(found.values())
    assert found.keys() & {*PROBLEMS, "no-store"}


def test_the_reference_has_a_line_for_each_problem():
    text = (Path(__file__).parents[2] / "docs/reference/cli.md").read_text().partition("\n## check")[2]

    assert re.findall(r"^\| `([a-z-]+)` \|", text, re.MULTILINE) == [*PROBLEMS]


@pytest.mark.parametrize("silenced", [[], ["pool-size"], "grace, Pool-Size"])
def test_work_and_check_give_the_same_warning_unless_it_is_silenced(deploy, caplog, silenced):
    site = deploy(JOBS_SILENCED_CHECKS=silenced, SQLALCHEMY_ENGINE_OPTIONS={"pool_size": 1, "max_overflow": 1})

    found = site.check("--threads", "3")

    assert (site.check(THREADS="2"), site.work(THREADS="3").exit_code) == ({}, 0)
    assert list(found) == ([] if silenced else ["pool-size"])
    assert [each for each in caplog.messages if "pool" in each] == [f"{text} [pool-size]" for text in found.values()]


def test_a_problem_cannot_be_silenced(deploy):
    found = deploy(SECRET_KEY=None, JOBS_SILENCED_CHECKS=["settings"]).check()

    assert list(found) == ["settings", "unknown-setting"]


@pytest.mark.parametrize(
    ("config", "warnings"), [({}, 1), (database(bind="sales"), 0), ({"JOBS_SILENCED_CHECKS": "local-file"}, 0)]
)
def test_jobs_that_fall_back_to_a_file_are_reported(deploy, caplog, config, warnings):
    site = deploy(SQLALCHEMY_DATABASE_URI=None, SQLALCHEMY_BINDS={"sales": "sqlite:///sales.db"}, **config)
    task = site.jobs.task("task")(lambda: None)

    site.dispatch(task())
    site.dispatch(task())

    assert (caplog.text.count("jobs.sqlite"), list(site.check())) == (warnings, ["local-file"] * warnings)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("server", "grant", "name"),
    [
        (POSTGRESQL, "ALL ON flask_jobs_outcomes", "flask_jobs_outcomes"),
        (POSTGRESQL, "UPDATE ON flask_jobs_notes", "flask_jobs_notes"),
        (POSTGRESQL, "USAGE ON SEQUENCE flask_jobs_failed_seq_seq", "flask_jobs_failed_seq_seq"),
        (MARIADB, "INSERT ON *", "flask_jobs_notes"),
        (MARIADB, "UPDATE ON *", "flask_jobs_locks"),
    ],
)
def test_a_missing_grant_is_named_but_the_password_is_not(deploy, server, grant, name):
    with restricted_database(server) as users:
        owner, site = deploy(SQLALCHEMY_DATABASE_URI=users.owner), deploy(SQLALCHEMY_DATABASE_URI=users.app)
        assert f"{users.owner.username}:***@" in owner.invoke("init-db").output
        assert f"{users.app.username}:***@" in site.invoke("check").output
        assert site.check() == {}
        close(site)
        user = users.app.username
        accounts = user if server == POSTGRESQL else f"{user}@'localhost', {user}@'%'"
        run_statements(required_server(server).set(database=users.app.database), f"REVOKE {grant} FROM {accounts}")

        assert name in site.check()["grants"]


@pytest.mark.parametrize(
    ("new", "options", "expected"),
    [
        (lambda order: None, {}, "needs the argument 'order'"),
        (lambda order_id, language="en": None, {}, None),
        (lambda: None, {}, "has no parameter 'order_id'"),
        (lambda order_id: None, {"version": 2}, "no upcaster"),
    ],
)
def test_queued_arguments_must_fit_the_new_code(deploy, new, options, expected):
    old, site = deploy(), deploy()
    old.dispatch(old.jobs.task("invoice")(lambda order_id: None)(7))
    site.jobs.task("invoice", **options)(new)

    found = site.check()

    assert expected in found["queued-arguments"] if expected else found == {}
    assert site.check("--no-store") == {}


def test_an_upcaster_may_read_the_rows_of_a_queued_job(deploy):
    old, site = deploy(), deploy()
    account = old.define_account()()
    with old.app.app_context():
        old.db.session.add(account)
        old.db.session.commit()
        old.jobs.dispatch(old.jobs.task("remind")(lambda account: None)(account))
    site.define_account()
    site.jobs.task("remind", version=2)(lambda ends: None)
    site.jobs.upcast("remind", 1)(lambda fields: {"ends": fields["account"].ends})

    assert site.check() == {}


def test_only_check_warns_of_an_attribute_that_queued_jobs_lack(deploy, caplog):
    class Old(Job):
        def handle(self): ...

    class New(Old):
        def __init__(self, language):
            self.language = language

    old, site = deploy(), deploy()
    old.dispatch(old.jobs.register("invoice")(Old)())
    site.jobs.register("invoice")(New)

    assert "'language' is missing" in site.check()["queued-jobs"]
    assert (site.work().exit_code, "language" in caplog.text) == (0, False)


QUERIES = {
    "now": (lambda model: sa.select(model).where(model.ends < dt.datetime.now()), "frozen-time"),
    "ids": (lambda model: sa.select(model.id), "schedule-query"),
    "today": (lambda model: sa.select(model).where(sa.func.date(model.ends) == dt.date.today()), "frozen-time"),
    "timestamp": (lambda model: sa.select(model).where(model.id < time.time()), "frozen-time"),
    "unknown column": (lambda model: sa.select(model).where(sa.text("gone = 1")), "schedule-query"),
    "function with rows": (lambda model: model.query.all, "schedule-query"),
    "function": (lambda model: lambda: sa.select(model).where(model.ends < dt.datetime.now()), None),
    "SQL time": (lambda model: sa.select(model).where(model.ends < sa.func.now(), model.id > 7), None),
    "unregistered": (lambda model: model, "schedule-query"),
}


@pytest.mark.parametrize("query", QUERIES)
def test_the_query_of_for_each_is_checked(deploy, query):
    site, (build, check) = deploy(), QUERIES[query]
    with site.app.app_context():
        site.schedule(build(site.define_account(is_registered=query != "unregistered")))

    assert {name: "nightly" in text for name, text in site.check().items()} == ({check: True} if check else {})


@pytest.mark.parametrize(("name", "option"), [("tries", "max_attempts"), ("failOnTimeout", "fail_on_timeout")])
def test_a_laravel_option_is_translated(deploy, name, option):
    site = deploy()

    with pytest.warns(UserWarning, match=f"Use {option}"):
        site.jobs.register("charge")(type("Charge", (Job,), {name: 1, "handle": lambda self: None}))

    assert option in site.check()["ignored-option"]


@pytest.mark.parametrize("key", ["tries", "max_attempts", "TRIES", "MAX_ATTEMPTS"])
@pytest.mark.parametrize("setting", ["JOBS_CONNECTIONS", "JOBS_POOLS"])
def test_connections_and_pools_accept_both_names_for_attempts(deploy, setting, key):
    site = deploy(**{setting: {"database": {key: "1"}}})

    with site.app.app_context(), site.jobs.fake() as queue:
        site.dispatch(site.jobs.task("charge")(lambda: 1 / 0)())

        queue.drain()
        assert len(queue.failed) == 1
    assert site.check() == {}


def test_models_without_a_session_are_reported(deploy, tmp_path):
    app = Flask("plain", instance_path=str(tmp_path))
    app.secret_key = "invented"
    Jobs(app).model("account")(deploy().define_account())

    assert "[no-session]" in app.test_cli_runner().invoke(jobs_cli, ["check", "--no-store"]).stdout


@pytest.mark.parametrize(
    ("server", "scope", "statement"),
    [
        (POSTGRESQL, "user", "ALTER ROLE {0.username} CONNECTION LIMIT 20"),
        (POSTGRESQL, "database", "ALTER DATABASE {0.database} CONNECTION LIMIT 20"),
        (MARIADB, "user", "ALTER USER {0.username}@'localhost', {0.username}@'%' WITH MAX_USER_CONNECTIONS 20"),
    ],
)
def test_the_workers_connections_are_compared_with_the_limits(deploy, server, scope, statement):
    with restricted_database(server) as users:
        run_statements(required_server(server), statement.format(users.owner))
        pool = {"pool_size": 2, "max_overflow": 0}
        site = deploy(SQLALCHEMY_DATABASE_URI=users.owner, SQLALCHEMY_ENGINE_OPTIONS=pool)
        site.invoke("init-db")

        assert site.check("--processes", "5") == {}
        assert f"22 connections, but the {scope} of" in site.check("--processes", "6")["connection-limit"]
        assert "but the server of" in site.invoke("check", "--processes", "64", "--threads", "20").output
        assert "pool_size to 7" in site.check("--threads", "7")["pool-size"]
        assert "pool_size" not in site.check("--threads", "8")["pool-size"]
        assert "pool_size to" not in site.check("--threads", "8", "--no-store")["pool-size"]
        close(site)


def on_redis(server):
    return {"JOBS_DEFAULT": "redis", "JOBS_CONNECTIONS": {"redis": {"url": server.url}}}


def test_checks_run_despite_an_eviction_policy_and_are_listed_if_they_cannot(deploy, tmp_path):
    with redis_server(tmp_path, "--save", "", "--maxmemory-policy", "volatile-lru") as server:
        old, new = deploy(**on_redis(server)), deploy(**on_redis(server))
        old.dispatch(old.jobs.task("old-name")(lambda: None)())

        assert list(new.check()) == ["store", "queued-names"]
        assert "could not run" not in new.invoke("check").output

    skipped = json.loads(new.invoke("check", "--json").stdout)["skipped"]
    assert skipped == {"connection redis": ["clock", "queued-names", "queued-arguments", "queued-jobs", "renamed-job"]}
    assert "could not run on connection redis: clock" in new.invoke("check").output


@pytest.mark.parametrize("silenced", [[], ["eviction-policy"]])
def test_the_eviction_policy_can_be_silenced_everywhere(deploy, tmp_path, caplog, silenced):
    with redis_server(tmp_path, "--save", "", "--maxmemory-policy", "volatile-lru") as server:
        site = deploy(JOBS_SILENCED_CHECKS=silenced, **on_redis(server))
        site.work()

        reports = site.check(), site.invoke("status", "--check").exit_code, "volatile-lru" in caplog.text

    assert [bool(each) for each in reports] == [not silenced] * 3


def test_the_checks_of_a_misconfigured_connection_are_listed_as_skipped(deploy):
    assert "could not run on connection database: clock" in deploy(SECRET_KEY=None).invoke("check").output


@pytest.mark.parametrize(("variables", "warnings"), [({}, 1), ({"QUEUES": "default"}, 0)])
def test_only_a_plain_worker_names_the_queues_that_it_leaves_unserved(deploy, caplog, variables, warnings):
    site = deploy()
    site.jobs.task("welcome", queue="outbox")(lambda: None)
    site.jobs.task("tidy")(lambda: None)

    assert site.work(**variables).exit_code == 0
    assert caplog.text.count("[unserved-queue]") == caplog.text.count("--queue default,outbox") == warnings
    assert site.check() == {}


@pytest.mark.parametrize(
    ("options", "config", "arguments"),
    [
        ({"timeout": 0}, {}, []),
        ({}, {"JOBS_POOLS": {"default": {"timeout": 0}}}, []),
        ({}, {}, ["--timeout", "0"]),
    ],
)
def test_no_time_limit_exceeds_the_default_grace_period(deploy, options, config, arguments):
    site = deploy(**config)
    site.jobs.task("convert", **options)(lambda: None)

    assert "has no time limit" in site.check("--no-store", *arguments)["grace"]
    assert site.check("--no-store", *arguments, "--grace", "600") == {}
