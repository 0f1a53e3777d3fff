"""Schedules end to end, with several hosts and code versions sharing one store."""

from __future__ import annotations

import datetime as dt
import json
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import time_machine
from flask import Flask, current_app

from flask_jobs import Job, Jobs, current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import At
from flask_jobs.driver.notes import Note
from flask_jobs.scheduling.scheduler import Scheduler, expire_removed
from tests.support.processes import wait_until

ran: list[str] = []


class Report(Job):
    backoff = 0

    def __init__(self) -> None:
        self.app = current_app.name  # jobs are constructed inside an app context

    def handle(self) -> None:
        ran.append(f"{current_job.scheduled_for:%a %H:%M %Z}")
        if current_job.attempt == 1:
            raise ValueError("the first attempt")


class Host:
    """Simulates one `flask jobs work` process with its own code version. It polls only when `poll` is called."""

    def __init__(self, folder: Path, cron: str = "0 7 * * *", *, job: type[Job] = Report, **options: Any) -> None:
        self.jobs = Jobs()
        self.jobs.register("report")(job)
        self.jobs.schedule(cron, job=job, timezone="Europe/Berlin", **options)
        app = Flask("shop")
        connection = {"url": f"sqlite:///{folder / 'jobs.db'}", "clock": "local"}
        app.config.update(SECRET_KEY="x", JOBS_CONNECTIONS={"database": connection})
        self.jobs.init_app(app)
        with app.app_context():
            self.state = self.jobs.state
        self.driver: Any = self.state.connections.driver()
        schedules = self.state.schedules("database")
        self.keeper = self.state.schedule_keeper(
            "database", self.driver, schedules, report=lambda push, result: None, read_every=0
        )

    def poll(self) -> None:
        """Poll the schedules until nothing is due, as the supervisor does."""
        for _ in range(5):
            self.keeper.fire()

    def work(self) -> None:
        """Run all due jobs."""
        with self.state.app.app_context():
            while self.jobs.work_one() is not None:
                pass

    def command(self, *args: str) -> str:
        """Return the output of `flask jobs schedules`."""
        with self.state.app.app_context():
            result = self.state.app.test_cli_runner().invoke(jobs_cli, ["schedules", *args])
        assert result.exit_code == 0, result.output
        return result.output

    @property
    def waiting(self) -> int:
        return int(self.driver.size("default").ready)

    @property
    def note(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.driver.find_note("schedule", "report").text)
        return found


@pytest.fixture
def clock() -> Iterator[time_machine.Traveller]:
    """The store's clock, frozen at 6:30 Berlin time on a Monday in March."""
    ran.clear()
    with time_machine.travel(dt.datetime(2026, 3, 2, 5, 30, tzinfo=dt.UTC), tick=False) as clock:
        yield clock


@pytest.fixture
def start(tmp_path: Path, clock: Any) -> Iterator[Callable[..., Host]]:
    """A factory that starts a host and declares its schedules."""
    hosts: list[Host] = []

    def start(*args: Any, **options: Any) -> Host:
        clock.shift(dt.timedelta(seconds=1))
        hosts.append(Host(tmp_path, *args, **options))
        hosts[-1].poll()
        return hosts[-1]

    yield start
    for host in hosts:
        host.state.connections.close()


def test_several_hosts_dispatch_one_job_for_each_tick(start: Callable[..., Host], clock: Any) -> None:
    hosts = [start() for _ in range(3)]

    for _ in range(48):
        clock.shift(dt.timedelta(minutes=30))
        for host in hosts:
            host.poll()

    assert hosts[0].waiting == 1


def test_scheduled_for_uses_the_schedules_timezone_and_survives_retries(start: Callable[..., Host], clock: Any) -> None:
    host = start("30 0 * * *")
    clock.shift(dt.timedelta(hours=18, minutes=5))
    host.poll()
    clock.shift(dt.timedelta(hours=9))

    host.work()

    assert ran == ["Tue 00:30 CET"] * 2


def test_scheduled_for_of_an_unscheduled_job_is_its_dispatch_time(start: Callable[..., Host]) -> None:
    host = start()
    with host.state.app.app_context():
        host.jobs.dispatch(Report())

    host.work()

    assert ran == ["Mon 05:30 UTC"] * 2


def test_schedule_that_comes_due_during_a_deploy_fires_afterwards(start: Callable[..., Host], clock: Any) -> None:
    start()
    clock.shift(dt.timedelta(minutes=45))

    assert start().waiting == 1


def test_only_newer_code_fires_during_a_deploy_and_a_rollback_loses_no_run(
    start: Callable[..., Host], clock: Any
) -> None:
    old, new = start(), start("0 8 * * *")
    clock.shift(dt.timedelta(minutes=45))
    old.poll()
    new.poll()
    assert old.waiting == 0

    assert start().waiting == 1


def test_older_supervisors_take_over_when_the_newer_code_stops(
    start: Callable[..., Host], clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.scheduling.scheduler._UNCLAIMED", 0.0)
    old = start()
    start("0 8 * * *")  # never polls again
    clock.shift(dt.timedelta(minutes=45))

    old.poll()

    assert old.waiting == 1


class Failing(Job):
    works = False

    def __init__(self) -> None:
        if not self.works:
            raise ValueError("no such customer")

    def handle(self) -> None: ...


def test_tick_stays_due_if_its_job_cannot_be_constructed(
    start: Callable[..., Host], clock: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("flask_jobs.scheduling.scheduler._MIN_BACKOFF", 0.0)
    host = start(job=Failing)
    clock.shift(dt.timedelta(minutes=45))
    host.poll()

    assert (host.waiting, host.note["problem"]) == (0, "ValueError: no such customer")
    assert "The job of the schedule report cannot be created" in caplog.text

    monkeypatch.setattr(Failing, "works", True)
    host.poll()

    assert (host.waiting, "problem" in host.note) == (1, False)


class Unique(Job):
    unique = True

    def handle(self) -> None: ...


def test_unique_scheduled_job_is_dropped_while_the_previous_run_is_queued(
    start: Callable[..., Host], clock: Any
) -> None:
    host = start(job=Unique)
    for _ in range(2):
        clock.shift(dt.timedelta(days=1))
        host.poll()

    assert host.waiting == 1
    assert [tick[1] for tick in host.note["ticks"]] == ["pushed", "dropped"]


@pytest.mark.parametrize("edited", ["0 7 * * mon-sat", "5 7 * * *"])
def test_schedule_edited_across_a_due_time_fires_once(start: Callable[..., Host], clock: Any, edited: str) -> None:
    old = start()
    clock.shift(dt.timedelta(minutes=45))

    new = start(edited)
    old.poll()

    assert new.waiting == 1
    assert "missed" not in new.command()


@pytest.mark.parametrize(("before", "edited"), [("0 7 * * *", "0 7 * * tue"), ("0 8 * * *", "0 7 * * *")])
def test_a_run_skipped_by_a_schedule_edit_is_reported(
    start: Callable[..., Host], clock: Any, caplog: pytest.LogCaptureFixture, before: str, edited: str
) -> None:
    start(before)
    clock.shift(dt.timedelta(minutes=45))

    new = start(edited)

    assert new.waiting == 0
    assert "has missed Mon 2 Mar 07:00: its time was changed, and the next run is Tue 3 Mar 07:00" in new.command()
    assert caplog.text.count("report missed its tick at 2026-03-02 07:00") == 1


def test_editing_a_schedule_after_a_run_neither_repeats_nor_reports_the_run(
    start: Callable[..., Host], clock: Any
) -> None:
    old = start()
    clock.shift(dt.timedelta(minutes=45))
    old.poll()

    new = start("5 7 * * *")

    assert new.waiting == 1
    assert "missed" not in new.command()


def run_for_days(host: Host, clock: Any, days: int) -> None:
    for _ in range(days):
        clock.shift(dt.timedelta(days=1))
        host.poll()


@pytest.mark.parametrize("cron", ["0 7 * * *", "0 8 * * *"])
def test_a_schedule_declared_with_a_wrong_clock_fires_after_the_correction(
    start: Callable[..., Host], clock: Any, cron: str
) -> None:
    clock.shift(dt.timedelta(days=30))
    start()
    clock.shift(dt.timedelta(days=-30))

    run_for_days(host := start(cron), clock, 1)

    assert host.waiting == 1


def test_a_tick_that_fired_while_the_clock_was_ahead_is_not_repeated(start: Callable[..., Host], clock: Any) -> None:
    host = start()
    for days in (25, -25):
        clock.shift(dt.timedelta(days=days))
        host.poll()
    host.work()

    run_for_days(host, clock, 27)

    assert host.waiting == 26
    assert host.note["fired_early"][0] not in [tick[0] for tick in host.note["ticks"]]


def test_large_backward_clock_jump_is_reported_until_the_schedule_is_resumed(
    start: Callable[..., Host], clock: Any
) -> None:
    run_for_days(host := start(), clock, 22)
    clock.shift(dt.timedelta(days=-40))
    run_for_days(host, clock, 2)

    assert host.waiting == 22
    assert "because the clock was set back" in host.command()
    assert "next: Tue 24 Mar 07:00" in host.command()

    assert "is resumed" in host.command("resume", "report")
    run_for_days(host, clock, 1)

    assert host.waiting == 23


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_missed_tick_and_a_pause_survive_a_long_downtime(
    start: Callable[..., Host], clock: Any, is_paused: bool
) -> None:
    start().command("pause" if is_paused else "resume", "report")
    clock.shift(dt.timedelta(days=400))

    run_for_days(host := start(), clock, 1)

    assert host.waiting == (0 if is_paused else 2)


def test_schedule_state_from_an_earlier_release_is_renewed_unchanged(start: Callable[..., Host], clock: Any) -> None:
    text = '{"timing":"0 7 * * * Europe/Berlin","next":1772431200,"declared_at":1772429401.0}'
    host = start()
    host.driver.write_notes([Note("schedule", "report", text, 7 * 86_400, At(1772431200))])

    host.poll()
    clock.shift(dt.timedelta(days=30))

    assert host.driver.find_note("schedule", "report").text == text


@pytest.mark.parametrize(
    ("declared", "action", "is_kept"), [([], "resume", False), ([], "pause", True), (["report"], "resume", True)]
)
def test_a_removed_schedule_expires_after_a_week_unless_it_is_paused(
    start: Callable[..., Host], clock: Any, declared: list[str], action: str, is_kept: bool
) -> None:
    host = start()
    host.command(action, "report")

    for _ in range(9):
        clock.shift(dt.timedelta(days=1))
        expire_removed(host.driver, declared)

    assert (host.driver.find_note("schedule", "report") is not None) is is_kept


def test_a_hanging_constructor_is_reported_and_blocks_only_its_own_schedule(
    start: Callable[..., Host], clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.scheduling.scheduler._HANGS_AFTER", 0.0)
    released = threading.Event()

    class Hanging(Report):
        def __init__(self) -> None:
            released.wait(60)

    host = start(job=Hanging)
    host.jobs.schedule("0 7 * * *", job=host.jobs.register("other")(Report), timezone="Europe/Berlin")
    host.command("resume", "other")
    clock.shift(dt.timedelta(minutes=45))
    monkeypatch.setattr("flask_jobs.scheduling.scheduler._FIRST_POLL_TIMEOUT", 0.0)
    state, schedules = host.state, host.state.schedules("database")

    with Scheduler(
        lambda report: state.schedule_keeper("database", host.driver, schedules, report=report, read_every=0),
        state.events("database"),
    ):
        wait_until(lambda: host.waiting == 1, what="the other schedule")
        blocked = host.command()
        clock.shift(dt.timedelta(days=1))
        wait_until(lambda: host.waiting == 2, what="the next tick of the other schedule")
        released.set()
        wait_until(lambda: host.waiting == 4, what="both ticks of the blocked schedule")

    assert "it has been due for 15 min, but its job's constructor has not returned" in blocked
    assert "problem" not in host.note
