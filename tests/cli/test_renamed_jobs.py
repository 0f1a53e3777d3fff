"""What renaming a job changes, what `check` says about it, and the procedure in the deployment guide."""

import enum
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import ConcurrencyLimit, Jobs, ReleaseJob, ThrottlesExceptions, WithoutOverlapping
from flask_jobs.cli import jobs_cli

OLD, NEW = "billing.remind", "invoices.remind"


class Release:
    """One release of an app, with one job for an order. It records its runs, and then calls `meanwhile`."""

    def __init__(self, folder, name, *, aliases=(), config=None, **options):
        self.app = Flask("shop", instance_path=str(folder))
        self.app.config.update(SECRET_KEY="invented", SQLALCHEMY_DATABASE_URI="sqlite:///shop.db", **config or {})
        self.db = SQLAlchemy(self.app)
        self.jobs = Jobs(self.app)
        self.runs = []
        self.meanwhile = lambda: None

        @self.jobs.model("order")
        class Order(self.db.Model):
            id = sa.Column(sa.Integer, primary_key=True)

        @self.jobs.task(name, aliases=aliases, **options)
        def remind(order):
            self.runs.append(order.id)
            self.meanwhile()

        self.remind = remind
        self.model = Order
        with self.app.app_context():
            self.db.create_all()
            self.db.session.merge(Order(id=7))
            self.db.session.commit()

    def dispatch(self, **options):
        with self.app.app_context():
            return self.jobs.dispatch(self.remind(self.db.session.get(self.model, 7)), **options)

    def work_one(self):
        with self.app.app_context():
            return self.jobs.work_one()

    def invoke(self, *arguments):
        result = self.app.test_cli_runner().invoke(jobs_cli, arguments)
        assert result.exit_code == 0, result.output
        return result.stdout

    def check(self):
        warnings = json.loads(self.invoke("check", "--json")).get("warnings", ())
        return [each["problem"] for each in warnings if each["check"] == "renamed-job"]

    def close(self):
        with self.app.app_context():
            self.jobs.close()
            self.db.engine.dispose()


@pytest.fixture
def deploy(tmp_path):
    releases = []

    def deploy(name, **options):
        releases.append(Release(tmp_path, name, **options))
        return releases[-1]

    yield deploy
    for release in releases:
        release.close()


def in_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def with_middleware(make):
    return {"middleware": lambda order: [make(order)]}


UNIQUE = {"unique": True, "unique_id": lambda order: order.id}
LOCK = with_middleware(lambda order: WithoutOverlapping(order.id))
KEPT_LOCK = with_middleware(lambda order: WithoutOverlapping(f"{OLD}/{order.id}", shared=True))
LIMIT = with_middleware(lambda order: ConcurrencyLimit(order.id, 1))
KEPT_LIMIT = with_middleware(lambda order: ConcurrencyLimit(f"{OLD}/{order.id}", 1, shared=True))
CIRCUIT = with_middleware(lambda order: ThrottlesExceptions(max_exceptions=1))
KEPT_CIRCUIT = with_middleware(lambda order: ThrottlesExceptions(OLD, max_exceptions=1))
PARTITION = {"partition_key": lambda order: order.id}
GLOBAL_LOCK = {"config": {"JOBS_MIDDLEWARE": [WithoutOverlapping()]}}


@pytest.mark.parametrize("delay", [0, 3600])
@pytest.mark.parametrize(
    ("options", "key"),
    [(UNIQUE, "unique"), (LOCK, "lock"), (LIMIT, "lock"), (GLOBAL_LOCK, "lock"), (CIRCUIT, "circuit")],
)
def test_check_warns_of_jobs_under_an_alias_whose_key_contains_the_name(deploy, options, key, delay):
    deploy(OLD, **options).dispatch(delay=delay)

    (warning,) = deploy(NEW, aliases=[OLD], **options).check()

    assert warning.startswith(f"1 job is stored as '{OLD}' in connection database. That is an alias of {NEW}")
    assert warning.endswith(f"the name is part of its {key} key.")


def test_check_warns_until_the_last_job_under_the_alias_has_finished(deploy):
    old, new, during = deploy(OLD, **UNIQUE), deploy(NEW, aliases=[OLD], **UNIQUE), []
    old.meanwhile = lambda: during.extend(in_thread(new.check))
    old.dispatch()
    old.work_one().assert_done()
    new.dispatch()

    assert len(during) == 1
    assert new.check() == []


@pytest.mark.parametrize("options", [{}, PARTITION, KEPT_LOCK, KEPT_LIMIT, KEPT_CIRCUIT])
def test_check_accepts_an_alias_if_no_key_contains_the_name(deploy, options):
    deploy(OLD, **options).dispatch()

    assert deploy(NEW, aliases=[OLD], **options).check() == []


def test_the_warning_can_be_silenced(deploy):
    deploy(OLD, **UNIQUE).dispatch()

    assert deploy(NEW, aliases=[OLD], config={"JOBS_SILENCED_CHECKS": ["renamed-job"]}, **UNIQUE).check() == []


def test_check_saves_no_change_that_middleware_makes_to_a_row(deploy):
    def renumber(order):
        order.id = 8
        new.db.session.commit()
        return []

    deploy(OLD).dispatch()
    new = deploy(NEW, aliases=[OLD], middleware=renumber)

    new.check()

    with new.app.app_context():
        assert new.db.session.get(new.model, 7) is not None


def test_check_passes_although_middleware_releases_the_job(deploy):
    def release(order):
        raise ReleaseJob(600)

    deploy(OLD).dispatch()

    assert deploy(NEW, aliases=[OLD], middleware=release).check() == []


def test_check_passes_with_a_circuit_breaker_that_delegates(deploy):
    class Delegating(ThrottlesExceptions):
        def __init__(self):
            pass

        def handle(self, job, call_next):
            ThrottlesExceptions("api").handle(job, call_next)

    deploy(OLD).dispatch()

    assert deploy(NEW, aliases=[OLD], middleware=[Delegating()]).check() == []


def test_check_rebuilds_only_some_of_the_jobs(deploy):
    old, calls = deploy(OLD), []
    for _ in range(25):
        old.dispatch()
    new = deploy(NEW, aliases=[OLD], middleware=lambda order: calls.append(order.id) or [WithoutOverlapping()])

    assert new.check()[0].startswith("25 jobs are")
    assert calls.count(7) == 20


def overlap(first, second):
    """Whether the second release starts its job while the first is running one for the same order."""
    first.runs.clear()
    second.runs.clear()
    dispatched = []

    def start_second():
        dispatched.append(second.dispatch())
        second.work_one()

    first.meanwhile = lambda: in_thread(start_second)
    second.meanwhile = lambda: None
    first.dispatch()
    first.work_one().assert_done()
    has_overlapped = bool(second.runs)
    with second.app.app_context():
        second.jobs.run_now(dispatched[0].id)
    list(iter(second.work_one, None))
    assert first.runs == second.runs == [7]
    return has_overlapped


@pytest.mark.parametrize("options", [LOCK, LIMIT])
def test_old_and_new_workers_take_different_locks(deploy, options):
    assert overlap(deploy(OLD, **options), deploy(NEW, aliases=[OLD], **options))


@pytest.mark.parametrize("options", [LOCK, LIMIT])
def test_new_workers_take_one_lock_for_both_names(deploy, options):
    old = deploy(OLD, **options)
    first, second = (deploy(NEW, aliases=[OLD], **options) for _ in range(2))
    first.dispatch = old.dispatch

    assert not overlap(first, second)


@pytest.mark.parametrize(("before", "kept"), [(LOCK, KEPT_LOCK), (LIMIT, KEPT_LIMIT), (PARTITION, PARTITION)])
def test_jobs_overlap_in_no_step_of_the_procedure(deploy, before, kept):
    original = deploy(OLD, **before)
    prepared = deploy(OLD, aliases=[NEW], **kept)
    renamed = deploy(NEW, aliases=[OLD], **kept)

    pairs = [(original, prepared), (prepared, original), (prepared, renamed), (renamed, prepared)]
    assert [overlap(*pair) for pair in pairs] == [False] * 4


@pytest.mark.parametrize(("options", "runs"), [(CIRCUIT, [7]), (KEPT_CIRCUIT, [])])
def test_a_circuit_stays_open_only_with_the_old_name_as_its_key(deploy, options, runs):
    old, new = deploy(OLD, max_attempts=1, **CIRCUIT), deploy(NEW, aliases=[OLD], **options)
    old.meanwhile = lambda: 1 / 0
    old.dispatch()
    old.work_one()
    new.dispatch()
    new.work_one()

    assert new.runs == runs


def test_a_unique_job_runs_once_under_each_name(deploy):
    old, new = deploy(OLD, **UNIQUE), deploy(NEW, aliases=[OLD], **UNIQUE)
    old.dispatch()
    new.dispatch()
    list(iter(new.work_one, None))

    assert new.runs == [7, 7]


def test_a_unique_job_stays_unique_in_the_procedure(deploy):
    original = deploy(OLD, **UNIQUE)
    prepared = deploy(OLD, aliases=[NEW], **UNIQUE)
    renamed = deploy(NEW, aliases=[OLD], **UNIQUE)

    assert [bool(original.dispatch()), bool(prepared.dispatch())] == [True, False]
    assert renamed.check()
    prepared.work_one().assert_done()
    assert not renamed.check()
    assert [bool(renamed.dispatch()), bool(renamed.dispatch())] == [True, False]


@pytest.mark.parametrize(("name", "is_paused"), [(None, False), (OLD, True)])
def test_a_schedule_stays_paused_only_under_its_old_name(deploy, name, is_paused):
    old, new = deploy("other"), deploy("other")
    old.jobs.schedule("@daily", job=old.jobs.task(OLD)(lambda: None))
    new.jobs.schedule("@daily", job=new.jobs.task(NEW, aliases=[OLD])(lambda: None), name=name)
    old.invoke("schedules", "pause", OLD)

    schedules = {each["name"]: each for each in json.loads(new.invoke("schedules", "--json"))["schedules"]}
    assert bool(schedules[name or NEW]["paused_since"]) is is_paused


def test_renumbering_an_enum_changes_a_queued_argument(deploy):
    def define_export(release, members):
        format_class = enum.Enum("Format", {member: enum.auto() for member in members})

        def export(kind):
            release.runs.append(kind.name)

        export.__annotations__["kind"] = format_class
        return release.jobs.task("export")(export), format_class

    old, new = deploy(OLD), deploy(OLD)
    export, format_class = define_export(old, ["PDF", "CSV"])
    define_export(new, ["HTML", "PDF", "CSV"])
    with old.app.app_context():
        old.jobs.dispatch(export(format_class.CSV))
    new.invoke("check")
    new.work_one().assert_done()

    assert new.runs == ["PDF"]
