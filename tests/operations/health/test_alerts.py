"""On a moved clock, a healthy app raises no alert, and one fault raises one alert and one resolution."""

from __future__ import annotations

import asyncio
import json
import random
import socket
import time
from dataclasses import asdict, replace

import pytest

from flask_jobs import (
    ConcurrencyLimit,
    JobStopped,
    Limit,
    RateLimited,
    ReleaseJob,
    ThrottlesExceptions,
    current_job,
    finding_closed,
    finding_opened,
)
from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.locks import Holder
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.findings import Finding
from flask_jobs.operations.health.status import read_findings
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerDeath, WorkerReport
from flask_jobs.operations.notes.kinds import HEARTBEATS, OPEN_FINDINGS
from flask_jobs.operations.notes.queue_marks import Marks
from flask_jobs.operations.notes.stats import HOUR, MINUTE, Stats, raw_note
from flask_jobs.supervisor import alerts
from tests.support.apps import Order
from tests.support.stores import add, command

STEP = 10 * MINUTE


class ReleaseOnError:
    def handle(self, job, call_next) -> None:
        try:
            call_next()
        except ConnectionError as error:
            raise ReleaseJob(delay=900) from error


def press_cancel() -> None:
    raise JobStopped("The job was stopped.")  # as its supervisor does after `jobs.stop`


class Simulation:
    """An app with ordinary mishaps, whose leader changes in every round."""

    def __init__(self, shop) -> None:
        self.shop, self.now, self.fault, self.signals = shop, time.time(), None, []
        self.follow_ups, self.problems = [], []
        self.keys = {"opened": [], "closed": []}
        self.random = random.Random(7)
        self.bound = BoundConnection(shop.state, shop.state.connections.settings("database"), shop.driver())
        self.mail = self.define("mail", 0.02, max_attempts=1)
        self.sync = self.define("sync", 0.1, max_attempts=50, backoff=1_800)
        self.charge = self.define("charge", 0.05, max_attempts=3, backoff=60)
        self.backup = self.define("backup", 0, max_attempts=1)
        self.code = self.define("code", 0, expires=30)
        self.push = self.define("push", 0.02, max_attempts=500, middleware=[ReleaseOnError()])
        self.export = shop.jobs.task("export", max_attempts=1)(press_cancel)
        self.decline = shop.jobs.task("decline")(lambda: current_job.fail("The card was declined."))
        shop.jobs.limiter("quota")(lambda job: Limit.per_day(2))
        self.geocode = self.define("geocode", 0, middleware=[RateLimited("quota")])
        self.steps = 0

    def define(self, name, error_rate, **options):
        @self.shop.jobs.task(name, **options)
        def task() -> None:
            if self.fault == name or self.random.random() < error_rate:
                raise ConnectionError("token=secret")

        return task

    def findings(self):
        return read_findings(self.bound, [], is_leader=True).findings

    def watch(self, read) -> None:
        alerts.FindingWatch(self.bound.driver, self.bound.events.of_connection, read)()

    def run(self, hours: float, *, load: int) -> None:
        jobs = self.shop.jobs
        for step in range(int(hours * HOUR / STEP)):
            jobs.dispatch(self.code())
            self.now += 40 if self.fault == "code" or self.random.random() < 0.02 else 1
            jobs.dispatch_many([self.sync(), self.push(), *(self.mail() for _ in range(self.random.randint(1, load)))])
            jobs.dispatch_many([self.charge() for _ in range(self.random.randint(1, load))])
            self.bound.driver.cancel(jobs.dispatch(self.backup()).id)
            if step * STEP % (24 * HOUR) == 0:
                jobs.dispatch(self.backup())
            self.work_with_intended_setbacks()
            self.watch(self.findings)
            self.now += STEP

    def work_with_intended_setbacks(self) -> None:
        """Users cancel every export, a daily quota runs out every other day, and one card is declined."""
        jobs = self.shop.jobs
        if self.steps == 0:
            jobs.dispatch(self.decline())
        if self.steps * STEP % (48 * HOUR) == 0:
            jobs.dispatch_many(self.geocode() for _ in range(3))
        self.steps += 1
        jobs.dispatch_many(self.export() for _ in range(4))
        self.work()

    def work(self) -> None:
        """Run the due jobs with the real command, which also records statistics."""
        command = ["work", "--in-process", "--stop-when-empty"]
        result = self.shop.app.test_cli_runner().invoke(jobs_cli, command)
        assert result.exit_code == 0, result.output

    def receive(self, event, sender, *, kind, subject, problem, key, is_follow_up, **facts) -> None:
        self.keys[event].append(key)
        if is_follow_up:
            self.follow_ups.append((event, kind))
        else:
            self.signals.append((event, subject))
            self.problems.append(problem)

    def fail_backup(self) -> str:
        self.fault = "backup"
        job_id = self.shop.jobs.dispatch(self.backup()).id
        self.shop.work()
        self.now += 3 * HOUR
        return job_id


@pytest.fixture
def simulation(open_shop, monkeypatch):
    shop, driver = open_shop(), MemoryDriver()  # a database has its own clock
    monkeypatch.setattr(shop.state.connections, "_create_driver", lambda *_: driver)
    with (
        shop.context(),
        finding_opened.connected_to(lambda app, **facts: simulated.receive("opened", app, **facts)),
        finding_closed.connected_to(lambda app, **facts: simulated.receive("closed", app, **facts)),
    ):
        simulated = Simulation(shop)
        shop.driver().max_history = 200
        monkeypatch.setattr(time, "time", lambda: simulated.now)
        yield simulated


FAULTS = ["backup", "mail", "charge", "sync", "code", "push"]


def assert_one_alert(simulation, fault, *, hours, load) -> None:
    """Run for `hours` before, during and after the fault."""
    simulation.signals, simulation.problems, simulation.follow_ups = [], [], []
    simulation.run(hours[0], load=load)
    assert simulation.signals == []

    simulation.fault = fault
    simulation.run(hours[1], load=load)
    assert [event for event, _ in simulation.signals] == ["opened"]
    assert {"code": "expire", "push": "released"}.get(fault, "ConnectionError") in simulation.problems[0]
    assert "secret" not in simulation.problems[0]

    simulation.fault = None
    simulation.run(hours[2], load=load)
    assert [event for event, _ in simulation.signals] == ["opened", "closed"]
    assert sorted(simulation.keys["opened"]) == sorted(simulation.keys["closed"])
    assert all(fault in problem for problem in simulation.problems)
    assert len(set(simulation.follow_ups)) == len(simulation.follow_ups)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("load", [2, 20])
@pytest.mark.ci
def test_a_fault_raises_one_alert_and_one_resolution(simulation, fault, load) -> None:
    assert_one_alert(simulation, fault, hours=(0.5, 1.5, 1), load=load)


@pytest.mark.volume
def test_a_healthy_busy_week_raises_no_alert(simulation) -> None:
    simulation.run(7 * 24, load=20)

    assert simulation.signals == simulation.follow_ups == []


@pytest.mark.volume
def test_each_fault_of_a_busy_week_raises_one_alert_and_one_resolution(simulation) -> None:
    for fault in FAULTS:
        assert_one_alert(simulation, fault, hours=(16, 8, 4), load=20)


def test_later_symptoms_of_an_outage_are_signalled_once_as_follow_ups(simulation) -> None:
    simulation.fault = "charge"
    for minute in range(24):
        if minute == 6:
            simulation.fault = None
        simulation.shop.jobs.dispatch_many([simulation.charge() for _ in range(10)])
        simulation.work()
        simulation.watch(simulation.findings)
        simulation.now += MINUTE

    assert simulation.signals == [("opened", "charge"), ("closed", "charge")]
    assert simulation.follow_ups == [("opened", "rising-failure"), ("closed", "rising-failure")]


def test_an_outage_with_two_kinds_of_error_raises_one_alert(simulation) -> None:
    @simulation.shop.jobs.task("fetch", max_attempts=1)
    def fetch(number) -> None:
        raise TimeoutError if number % 2 else ConnectionError

    simulation.shop.jobs.dispatch_many(map(fetch, range(20)))
    simulation.work()
    simulation.watch(simulation.findings)

    assert (len(simulation.signals), simulation.follow_ups) == (1, [("opened", "rising-failure")])


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(
            lambda name: {"middleware": [ThrottlesExceptions(name, max_exceptions=1, decay=9_000)], "max_attempts": 9},
            id="circuit",
        ),
        pytest.param(lambda name: {"partition_key": lambda: name, "max_attempts": 9}, id="stalled partition"),
        pytest.param(
            lambda name: {"partition_key": lambda: name, "partition_stops": True, "max_attempts": 1},
            id="stopped partition",
        ),
    ],
)
def test_an_open_alert_does_not_hide_the_same_fault_of_another_job(simulation, options) -> None:
    for name in ("bank", "carrier"):
        task = simulation.define(name, 1, backoff=9_000, **options(name))
        simulation.shop.jobs.dispatch_many([task(), task()])
        simulation.work()
        simulation.now += 20 * MINUTE
        simulation.watch(simulation.findings)

    first, second = simulation.problems
    assert ("bank" in first, "carrier" in second) == (True, True)


def test_a_stalled_line_does_not_hide_another_in_the_same_queue(simulation) -> None:
    store = simulation.bound.driver.store
    for name in ("bank", "carrier"):
        task = simulation.define(name, 0, middleware=[ConcurrencyLimit("key", 1)])
        store.acquire(f"concurrency/{name}/key", Holder(new_id(), "receipt"), seconds=9_000)
        simulation.shop.jobs.dispatch_many([task(), task(), task()])
        simulation.now += 20 * MINUTE
        simulation.shop.work()
        Marks(store).add("default")
        simulation.watch(simulation.findings)

    first, second = simulation.problems
    assert ("The next is bank" in first, "The next is carrier" in second) == (True, True)
    assert len(set(simulation.keys["opened"])) == 2
    simulation.watch(lambda: [Finding("stalled-jobs", "Locked.", subject="default", job_name="bank")])
    assert simulation.follow_ups == [("opened", "stalled-jobs")]


def test_past_failures_do_not_hide_an_outage_after_a_recovery(simulation) -> None:
    @simulation.shop.jobs.task("fetch", max_attempts=1)
    def fetch() -> None:
        if simulation.fault:
            raise simulation.fault

    for error in (ValueError, None, PermissionError):
        simulation.fault = error
        simulation.shop.jobs.dispatch_many(fetch() for _ in range(10))
        simulation.work()
        simulation.watch(simulation.findings)
        simulation.now += 2 * MINUTE

    first, second = simulation.problems
    assert ("ValueError" in first, "PermissionError" in second) == (True, True)


@pytest.mark.parametrize("kind", ["stalled-jobs", "late-queue"])
def test_an_alert_that_an_earlier_release_opened_is_neither_repeated_nor_resolved(simulation, kind) -> None:
    stored = {f"{kind} default": [kind, "default", "Stalled."]}
    simulation.bound.driver.write_notes([OPEN_FINDINGS.note("open", json.dumps(stored))])
    for _ in range(4):
        simulation.watch(lambda: [Finding(kind, "Stalled.", subject="default", job_name="bank", cause="LOCK bank")])
        simulation.now += MINUTE
    assert simulation.signals == []

    for _ in range(4):
        simulation.watch(list)
        simulation.now += MINUTE
    assert simulation.signals == [("closed", "default")]


def test_a_lingering_follow_up_does_not_hide_the_next_outage(simulation, caplog) -> None:
    first = Finding("new-failure", "New.", subject="first", job_name="bank")
    recovered = replace(first, has_recovered=True)
    retrying = Finding("failing-attempts", "Retrying.", subject="bank", job_name="bank")
    for findings in ([first, retrying], [recovered], [recovered, replace(first, subject="second")]):
        simulation.watch(findings.copy)

    assert simulation.signals == [("opened", "first"), ("opened", "second")]
    assert [record.levelname for record in caplog.records if "Retrying." in record.message] == ["WARNING"]


def test_forgetting_the_failed_job_ends_its_finding(simulation) -> None:
    job_id = simulation.fail_backup()
    (finding,) = simulation.findings()
    simulation.bound.driver.forget(job_id)

    assert finding.problem == "backup is not succeeding: it failed permanently with ConnectionError."
    assert simulation.findings() == []


def test_a_job_that_retries_too_often_for_its_history_is_reported(simulation) -> None:
    simulation.shop.jobs.dispatch(simulation.define("poll", 1, max_attempts=500, backoff=60)())
    for _ in range(45):
        simulation.shop.work()
        simulation.watch(simulation.findings)
        simulation.now += 2 * MINUTE

    assert simulation.signals == [("opened", "poll")]


def test_a_job_that_waits_to_retry_is_not_reported_while_its_queue_is_paused(simulation) -> None:
    def is_reported() -> bool:
        return any("poll is not succeeding" in finding.problem for finding in simulation.findings())

    simulation.shop.jobs.dispatch(simulation.define("poll", 1, backoff=6 * HOUR)())
    simulation.shop.work()
    command(simulation.shop, "pause", "default")
    simulation.now += 2 * HOUR
    assert not is_reported()

    command(simulation.shop, "resume", "default")
    assert is_reported()


def test_a_success_that_only_the_statistics_know_ends_the_finding(simulation) -> None:
    simulation.fail_backup()
    assert simulation.findings()
    stats, now = Stats(), simulation.now
    stats.add([EndedAttempt("id", "backup", "default", "done", 1, now, now, 1)])
    simulation.bound.driver.write_notes([raw_note(new_id(), now // MINUTE * MINUTE, stats)])

    assert simulation.findings() == []


def test_an_alert_survives_missed_samples_and_a_flood_of_worse_findings(simulation) -> None:
    late = Finding("late-queue", "Late.", subject="mail")
    flood = [*(Finding("silent-host", "Silent.", subject=str(number)) for number in range(150)), late]
    for findings in ([late], [], [late], [], flood, flood, flood, flood):
        simulation.watch(findings.copy)
        simulation.now += MINUTE

    assert [event for event, subject in simulation.signals if subject == "mail"] == ["opened"]


def test_an_alert_stays_open_while_its_job_has_not_succeeded(simulation) -> None:
    simulation.watch(lambda: [Finding("rising-failure", "Spike.", subject="cause", job_name="backup")])
    for _ in range(2):
        simulation.fail_backup()
        simulation.watch(simulation.findings)

    assert simulation.signals == [("opened", "cause")]


def test_a_restart_does_not_hide_a_failure_that_is_new_since_the_deploy(open_shop) -> None:
    shop = open_shop(JOBS_VERSION="v2")

    def write_heartbeat(uptime) -> None:
        report = SupervisorReport("web-1", 7, ("default",), uptime, version="v2")
        shop.driver().write_notes([HEARTBEATS.note("web-1:7", json.dumps(asdict(report)))])

    with shop.context():
        shop.jobs.dispatch(shop.jobs.task("report", max_attempts=1)(lambda: 1 / 0)())
        runner = shop.app.test_cli_runner()
        write_heartbeat(uptime=600)
        runner.invoke(jobs_cli, ["work", "--in-process", "--stop-when-empty"])
        write_heartbeat(uptime=0)

        assert "New failure in report" in runner.invoke(jobs_cli, ["status"]).stdout


def test_schedules_lists_the_stored_outcome_of_a_run(jobs_shop) -> None:
    jobs_shop.jobs.schedule("@yearly")(jobs_shop.jobs.task("report")(lambda: None))
    runner = jobs_shop.app.test_cli_runner()
    runner.invoke(jobs_cli, ["schedules", "run", "report"])
    jobs_shop.work()

    assert " succeeded" in runner.invoke(jobs_cli, ["schedules"]).stdout


class UndefinedColumn(Exception):
    pass


def select(column):
    try:
        raise UndefinedColumn(f"column {column} does not exist")
    except UndefinedColumn as error:
        raise RuntimeError("The query failed.") from error


@pytest.mark.parametrize(("attempts", "count"), [(9, 10), (1, 10), (1, 3), (9, 1)])
@pytest.mark.ci
def test_one_error_in_several_jobs_raises_one_alert_that_names_it(simulation, attempts, count) -> None:
    jobs = simulation.shop.jobs
    for name, column in {"bill": "note", "index": "note", "notify": "note", "other": "rank"}.items():
        task = jobs.task(name, max_attempts=attempts, backoff=9 * HOUR)(select)
        jobs.dispatch_many(task(column) for _ in range(count))
    simulation.work()
    for _ in range(2):
        simulation.watch(simulation.findings)
        simulation.now += 2 * HOUR

    unrelated, shared = sorted(simulation.problems, key=lambda problem: "bill" in problem)
    assert all(word in shared for word in ("bill", "index", "notify", "caused by UndefinedColumn"))
    assert "other" in unrelated


def test_the_same_built_in_error_in_unrelated_code_raises_two_alerts(simulation) -> None:
    def average():
        return 1 / 0

    def ratio():
        return 1 / 0

    for function in (average, ratio):
        task = simulation.shop.jobs.task(function.__name__, max_attempts=1)(function)
        simulation.shop.jobs.dispatch_many(task() for _ in range(10))
    simulation.work()
    simulation.watch(simulation.findings)

    assert len(simulation.signals) == 2


def test_deliberate_failures_are_urgent_once_they_repeat(simulation) -> None:
    urgency = []
    for _ in range(3):
        simulation.shop.jobs.dispatch(simulation.decline())
        simulation.work()
        simulation.now += 2 * HOUR
        urgency.append([finding.is_urgent for finding in simulation.findings()])

    assert urgency == [[], [], [True]]


def test_a_missing_commit_raises_an_alert_for_an_hour_and_a_rollback_none(simulation) -> None:
    shop = simulation.shop
    for task, end in ((simulation.mail, shop.session.close), (simulation.charge, shop.session.rollback)):
        add(shop, "new")
        shop.session.flush()
        shop.jobs.dispatch(task())
        end()
    for _ in range(9):
        simulation.watch(simulation.findings)
        simulation.now += STEP

    assert simulation.signals == [("opened", "mail"), ("closed", "mail")]
    assert [job.name for job in shop.jobs.find_jobs(tag="flask_jobs:discarded")] == ["mail"]


def test_a_row_is_named_while_it_has_failed_three_times_in_a_row(simulation) -> None:
    shop = simulation.shop
    add(shop, "fine")
    add(shop, "revoked")
    shop.session.commit()

    @shop.jobs.schedule("@yearly", for_each=Order)
    @shop.jobs.task("crm", max_attempts=1)
    def crm(order) -> None:
        if simulation.fault and order.state == "revoked":
            raise PermissionError

    named, listings = [], []
    for fault in (True, True, False, True, True, True, False):
        simulation.fault = fault
        command(shop, "schedules", "run", "crm")
        simulation.work()
        simulation.watch(simulation.findings)
        named.append(bool(simulation.findings()))
        listings.append(command(shop, "schedules"))
        simulation.now += STEP

    assert named == [False, False, False, False, False, True, False]
    assert "for order#2 have failed, most recently with PermissionError" in simulation.problems[0]
    assert "failed for 1 row (2 jobs dispatched)\n  jobs: 1 succeeded and 1 failed" in listings[0]


@pytest.mark.parametrize(
    ("details", "expected"),
    [
        ({"workers": (WorkerReport(1, 8, jobs=(RunningJob("id", "poll", "urgent", 1, 9),)),)}, "poll in queue urgent"),
        ({"deaths": (WorkerDeath("was killed", 1, ("resize",)),) * 3}, "3 of them were running resize"),
    ],
    ids=["starvation", "crashes"],
)
def test_the_first_alert_names_the_job_that_holds_up_a_queue(simulation, details, expected) -> None:
    simulation.shop.jobs.dispatch(simulation.mail())
    simulation.now += STEP
    report = SupervisorReport("web-1", 7, ("urgent", "default"), 600, **details)
    simulation.bound.driver.write_notes([HEARTBEATS.note("web-1:7", json.dumps(asdict(report)))])
    simulation.watch(simulation.findings)

    assert expected in simulation.problems[0]


def test_each_unavailable_service_raises_one_alert(simulation) -> None:
    requests, jobs = pytest.importorskip("requests"), simulation.shop.jobs
    with socket.socket() as crm, socket.socket() as bank, requests.Session() as http:
        http.trust_env = False
        for server in (crm, bank):
            server.bind(("127.0.0.1", 0))  # not listening, so connections are refused

        def read(port):
            http.get(f"http://127.0.0.1:{port}/read")

        def write(port):
            http.post(f"http://127.0.0.1:{port}/write")

        for name, function, server in (("crm.read", read, crm), ("crm.write", write, crm), ("bank.read", read, bank)):
            task = jobs.task(name, max_attempts=1 if function is read else 9, backoff=HOUR)(function)
            jobs.dispatch_many(task(server.getsockname()[1]) for _ in range(10))
        simulation.work()
    simulation.watch(simulation.findings)

    assert sorted(problem.count("crm.") for problem in simulation.problems) == [0, 2]
    assert all("ConnectionRefusedError" in problem for problem in simulation.problems)


def test_the_first_alert_names_the_job_that_times_out(simulation) -> None:
    @simulation.shop.jobs.task("render", timeout=0.01, backoff=HOUR)
    async def render() -> None:
        await asyncio.Event().wait()

    simulation.shop.jobs.dispatch_many(render() for _ in range(10))
    simulation.work()
    simulation.watch(simulation.findings)

    assert simulation.problems == [
        "render keeps failing: 10 of its last 10 attempts failed, most often with a timeout."
    ]
