"""Each kind of incident raises one first alert that names its cause, and one resolution, with two supervisors.

The jobs, the store and the leader election are real. The clock is moved, and the test writes the heartbeats.
"""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import asdict
from functools import partial
from types import SimpleNamespace
from typing import NamedTuple

import pytest
import sqlalchemy as sa

from flask_jobs import ThrottlesExceptions, clock, finding_closed, finding_opened
from flask_jobs.app_state import BoundConnection
from flask_jobs.dashboard.redaction import redact_error
from flask_jobs.drivers.database import schema
from flask_jobs.errors import StoreRefused
from flask_jobs.operations.findings import KINDS
from flask_jobs.operations.health import reading
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerDeath, WorkerReport
from flask_jobs.operations.notes.kinds import HEARTBEATS
from flask_jobs.operations.notes.stats import HOUR, MINUTE
from flask_jobs.supervisor import leader, outages
from tests.support.apps import Order
from tests.support.stores import add, command

HOSTS = ("web-1", "web-2")


class ManualThread:
    """Stands in for a periodic thread, and leaves its calls to the test."""

    def __init__(self, calls, call, **options) -> None:
        calls.append(call)
        if options.get("at_once"):
            call()

    def start(self) -> None: ...

    def stop(self, *, timeout=0.0) -> None: ...


class Deployment:
    """An app with two supervisors. `heartbeats` has what each host reports, beyond being healthy."""

    def __init__(self, shop, travel, monkeypatch, stack) -> None:
        self.shop = shop
        self.jobs = shop.jobs
        self.monkeypatch = monkeypatch
        self.stack = stack
        self.is_broken = True
        self.heartbeats = {host: {} for host in HOSTS}
        self.opened = []
        self.closed = []
        self._travel = travel
        self._elapsed = 0.0
        self._rounds = []
        self._probes = []
        real = clock.monotonic
        monkeypatch.setattr(clock, "monotonic", lambda: real() + self._elapsed)
        monkeypatch.setattr(leader, "PeriodicThread", partial(ManualThread, self._rounds))
        monkeypatch.setattr(outages, "PeriodicThread", partial(ManualThread, self._probes))
        stack.enter_context(finding_opened.connected_to(lambda app, **facts: self.opened.append(facts)))
        stack.enter_context(finding_closed.connected_to(lambda app, **facts: self.closed.append(facts)))

    @property
    def first_alerts(self):
        return [alert for alert in self.opened if not alert["is_follow_up"]]

    def supervise(self, *, minutes: int) -> None:
        """Run a round on both supervisors each minute. The leader's lock expires in between, so they take turns."""
        if not self._rounds:
            state = self.shop.state
            bound = BoundConnection(state, state.connections.settings("database"), self.shop.driver())
            for _ in HOSTS:
                self.stack.enter_context(leader.LeaderTasks(bound).join_election())
        for _ in range(minutes):
            for call in (self.write_heartbeats, *self._rounds):
                with suppress(StoreRefused):  # a periodic thread logs it, and carries on
                    call()
            self._rounds.reverse()
            for _ in range(3):
                self.wait(MINUTE / 3)
                for probe in self._probes:
                    probe()

    def write_heartbeats(self) -> None:
        for host, details in self.heartbeats.items():
            fields = {"queues": ("default",), "up_seconds": HOUR + self._elapsed, **details}
            report = SupervisorReport(host, 7, **fields)
            self.shop.driver().write_notes([HEARTBEATS.note(report.key, json.dumps(asdict(report)))])

    def wait(self, seconds: float) -> None:
        self._travel(seconds)
        self._elapsed += seconds

    def work(self, *options: str) -> None:
        command(self.shop, "work", "--in-process", "--stop-when-empty", *options)

    def define(self, name: str, **options):
        @self.jobs.task(name, **options)
        def task(*arguments) -> None:
            if self.is_broken:
                raise PermissionError("token=secret")

        return task

    def run(self, task, count: int) -> None:
        self.jobs.dispatch_many(task() for _ in range(count))
        self.work()

    def repair(self) -> None:
        """Remove the fault from the jobs and the hosts, and run what is left."""
        self.is_broken = False
        self.heartbeats = {host: {} for host in HOSTS}
        command(self.shop, "retry", "--all")
        command(self.shop, "retries", "--run-now")
        self.work()

    def outwait(self, seconds: float) -> None:
        self.wait(seconds)
        self.repair()


# Each function stages an incident. It may return the repair, which otherwise is `Deployment.repair`.


def upgrade_the_tables_first(site):
    def change_version(by):
        with site.shop.engine.begin() as connection:
            connection.execute(schema.schema.update().values(version=schema.schema.c.version + by))

    site.supervise(minutes=1)
    change_version(100)
    site.wait(5 * MINUTE)
    return partial(change_version, -100)


def make_the_store_read_only(site):
    def set_mode(is_read_only):
        with site.shop.driver().checkout() as connection:  # the driver keeps using this connection
            connection.execute(f"PRAGMA query_only = {is_read_only}")

    site.supervise(minutes=1)
    set_mode(True)
    return partial(set_mode, False)


def use_a_queue_without_workers(site):
    site.jobs.dispatch(site.jobs.task("mail")(lambda: None)(), queue="mail")
    site.wait(2 * MINUTE)
    return partial(site.work, "--queue", "mail")


def define_api_jobs(site, key, *, names=("title", "body", "tags"), pause=None, **options):
    breaker = ThrottlesExceptions(key, max_exceptions=12, decay=2 * HOUR, retry_after=lambda error: pause)
    return [site.define(name, middleware=[breaker], **options) for name in names]


def ask_for_a_pause(site):
    for task in define_api_jobs(site, "secret", pause=2 * HOUR):
        site.run(task, 2)
    site.wait(6 * MINUTE)
    return partial(site.outwait, 2 * HOUR)


def ask_for_a_pause_beyond_the_deadline(site):
    for task in define_api_jobs(site, "secret", pause=2 * HOUR, retry_until=HOUR):
        site.run(task, 10)
    return partial(site.outwait, 2 * HOUR)


def open_a_circuit_with_errors(site):
    first, *others = define_api_jobs(site, "secret", backoff=MINUTE)
    site.run(first, 13)
    site.supervise(minutes=1)
    for task in others:
        site.run(task, 2)
    site.wait(6 * MINUTE)
    return partial(site.outwait, 3 * HOUR)


def break_a_database(site, name="shop"):
    """Two jobs need the database before they start, and two query it themselves."""
    pytest.importorskip("psycopg")
    server = site.stack.enter_context(socket.socket())
    server.bind(("127.0.0.1", 0))  # not listening, so connections are refused
    engine = sa.create_engine(f"postgresql+psycopg://shop:secret@127.0.0.1:{server.getsockname()[1]}/shop")

    def query():
        if site.is_broken:
            engine.connect()

    class LoadTenant:
        def handle(self, job, call_next):
            query()
            call_next()

    site.run(site.jobs.task(f"{name}.by-row", middleware=[LoadTenant()])(lambda: None), 2)
    site.run(site.jobs.task(f"{name}.by-id", backoff=HOUR)(lambda: query()), 10)
    site.run(site.jobs.task(f"{name}.once", max_attempts=1)(lambda: query()), 10)
    site.wait(15)
    site.work()


def forget_a_commit(site):
    add(site.shop, "new")
    site.shop.session.flush()
    site.jobs.dispatch(site.define("mail")())
    site.shop.session.close()
    site.wait(10 * MINUTE)
    return partial(site.outwait, HOUR)


def fail_attempts(site):
    site.run(site.define("sync", backoff=HOUR), 10)


def stop_a_partition(site):
    site.run(site.define("ledger", partition_key=lambda: "secret", partition_stops=True, max_attempts=1), 2)


def hold_two_partitions(site):
    task = site.define("deliver", partition_key=lambda *arguments: f"secret-{arguments[0]}", backoff=HOUR)
    site.jobs.dispatch_many(task(number % 2) for number in range(6))
    site.work()
    site.wait(6 * MINUTE)


def deploy_a_bug(site):
    site.heartbeats = {host: {"version": "v2"} for host in HOSTS}
    site.run(site.define("report", max_attempts=1), 1)


def fail_many_jobs(site):
    site.run(site.define("charge", max_attempts=1), 10)


def fail_a_rare_job(site):
    site.run(site.define("backup", max_attempts=1), 1)
    site.supervise(minutes=1)
    site.wait(2 * HOUR)


def crash_workers(site):
    site.heartbeats["web-2"] = {"deaths": (WorkerDeath("was killed", 1, ("resize",)),) * 3}


def lose_a_host(site):
    site.write_heartbeats()
    del site.heartbeats["web-2"]


def stop_the_scheduler(site):
    site.jobs.schedule(every=HOUR)(site.jobs.task("digest")(lambda: None))
    site.work()
    site.wait(HOUR + 2 * MINUTE)
    return partial(command, site.shop, "schedules", "pause", "digest")


def resume_after_missed_runs(site):
    site.jobs.schedule(every=20 * MINUTE)(site.jobs.task("digest")(lambda: None))
    site.wait(20 * MINUTE - clock.now() % (20 * MINUTE))
    site.work()
    site.wait(HOUR)
    site.work()
    return partial(command, site.shop, "schedules", "pause", "digest")


def fail_one_row(site):
    add(site.shop, "fine")
    add(site.shop, "revoked")
    site.shop.session.commit()

    @site.jobs.schedule("@yearly", for_each=Order)
    @site.jobs.task("crm", max_attempts=1)
    def crm(order) -> None:
        if site.is_broken and order.state == "revoked":
            raise PermissionError

    for _ in range(3):
        command(site.shop, "schedules", "run", "crm")
        site.work()
        site.wait(MINUTE)


def skew_the_clock(site):
    host_clock = SimpleNamespace(now=lambda: clock.now() + 60 * site.is_broken)
    site.monkeypatch.setattr(reading, "clock", host_clock)


def occupy_the_workers(site):
    site.jobs.dispatch(site.define("mail")())
    site.wait(6 * MINUTE)
    worker = WorkerReport(1, 8, jobs=(RunningJob("id", "export", "default", 1, 30),))
    site.heartbeats["web-1"] = {"workers": (worker,)}


def hang_a_job(site):
    site.run(site.jobs.task("export")(lambda: None), 20)
    site.wait(5 * MINUTE)
    site.supervise(minutes=2)
    site.wait(HOUR)
    worker = WorkerReport(1, 8, jobs=(RunningJob("id", "export", "default", 1, HOUR),))
    site.heartbeats["web-1"] = {"workers": (worker,)}


def forget_a_paused_queue(site):
    command(site.shop, "pause", "default")
    site.jobs.dispatch(site.define("mail")())
    site.wait(2 * HOUR)

    def resume():
        command(site.shop, "resume", "default")
        site.repair()

    return resume


def deploy_to_one_host(site):
    site.heartbeats = {"web-1": {"version": "v1"}, "web-2": {"version": "v2", "up_seconds": 20 * MINUTE}}


class Incident(NamedTuple):
    """`cause` is a pattern that the first alert must match."""

    stage: Callable
    kind: str
    cause: str


INCIDENTS = [
    Incident(upgrade_the_tables_first, "store", "created by a newer release"),
    Incident(make_the_store_read_only, "store", "store is unavailable: it refuses writes"),
    Incident(use_a_queue_without_workers, "unserved-queue", "No worker serves queue mail"),
    Incident(ask_for_a_pause, "stalled-jobs", r"circuit breaker is open until \S+Z, as the service asked.* affects"),
    Incident(ask_for_a_pause_beyond_the_deadline, "rising-failure", r"circuit breaker open until \S+Z, as the service"),
    Incident(open_a_circuit_with_errors, "failing-attempts", "title keeps failing.* PermissionError"),
    Incident(break_a_database, "failing-attempts", "no connection to the database.* affects shop.once"),
    Incident(forget_a_commit, "discarded-jobs", "mail jobs are being lost.* not committed"),
    Incident(fail_attempts, "failing-attempts", "sync keeps failing.* PermissionError"),
    Incident(stop_a_partition, "stopped-partition", "blocked by ledger"),
    Incident(hold_two_partitions, "stalled-partition", "2 partitions.* PermissionError.* 4 jobs.* JOBS_LATE_AFTER"),
    Incident(deploy_a_bug, "new-failure", "report.* since the last deploy with PermissionError"),
    Incident(fail_many_jobs, "rising-failure", "charge.* 10 times.* PermissionError"),
    Incident(fail_a_rare_job, "unsuccessful-job", "backup.* PermissionError"),
    Incident(crash_workers, "dying-workers", "web-2.* were running resize"),
    Incident(lose_a_host, "silent-host", "web-2 is not reporting"),
    Incident(stop_the_scheduler, "schedule", "digest.* no worker has dispatched it"),
    Incident(fail_one_row, "schedule-row", "order#2.* PermissionError"),
    Incident(skew_the_clock, "clock", "60 s ahead"),
    Incident(occupy_the_workers, "late-queue", "busy with export"),
    Incident(resume_after_missed_runs, "missed-runs", "digest missed runs"),
    Incident(hang_a_job, "long-job", "export is unusually slow.* web-1"),
    Incident(forget_a_paused_queue, "paused-queue", "default is paused"),
    Incident(deploy_to_one_host, "old-code", "web-1 run version v1"),
]


@pytest.fixture
def site(shop, travel, monkeypatch):
    with ExitStack() as stack:
        yield Deployment(shop, travel, monkeypatch, stack)


def test_each_kind_of_finding_has_an_incident() -> None:
    assert {incident.kind for incident in INCIDENTS} == set(KINDS)


@pytest.mark.parametrize("incident", INCIDENTS, ids=lambda incident: incident.stage.__name__)
def test_an_incident_raises_one_first_alert_that_names_its_cause_and_is_resolved(site, incident) -> None:
    repair = incident.stage(site) or site.repair
    site.supervise(minutes=4)

    assert [alert["kind"] for alert in site.first_alerts] == [incident.kind]
    (alert,) = site.first_alerts
    assert re.search(incident.cause, f"{alert['problem']} {alert['advice']}")
    assert "secret" not in str(site.opened)
    assert alert["key"] not in [closed["key"] for closed in site.closed]

    repair()
    site.supervise(minutes=4)

    assert site.first_alerts == [alert]
    assert [closed["key"] for closed in site.closed if not closed["is_follow_up"]] == [alert["key"]]
    assert sorted(closed["key"] for closed in site.closed) == sorted(opened["key"] for opened in site.opened)


def test_outages_of_two_database_servers_raise_one_alert_each(site) -> None:
    for name in ("shop", "reports"):
        break_a_database(site, name)
    site.supervise(minutes=2)

    assert sorted(alert["problem"].count("shop.") for alert in site.first_alerts) == [0, 2]
    assert sum("database is unreachable" in alert["problem"] for alert in site.opened) == 2


def test_two_open_circuits_raise_one_alert_each(site) -> None:
    for key in ("bank", "carrier"):
        for task in define_api_jobs(site, key, names=(f"{key}.read", f"{key}.write"), pause=HOUR):
            site.run(task, 1)
    site.wait(6 * MINUTE)
    site.supervise(minutes=2)

    assert sorted(alert["problem"].count("bank.") for alert in site.first_alerts) == [0, 2]


@pytest.mark.parametrize("limit", [{"retry_until": HOUR}, {"max_releases": 0}], ids=str)
def test_the_error_of_a_job_that_cannot_outwait_a_circuit_names_it_except_to_viewers(site, limit) -> None:
    (task,) = define_api_jobs(site, "secret", names=["translate"], pause=2 * HOUR, **limit)
    sent = site.jobs.dispatch_many([task(), task()])
    site.work()

    until = clock.utc_text(clock.now() + 2 * HOUR)
    for job in sent:
        error = site.shop.driver().find_failed(job.id).error
        assert f"the circuit 'secret' is open until {until}, as the service asked" in error.message
        assert "because its circuit breaker is open" in redact_error(error).message
        assert "secret" not in repr(redact_error(error))
