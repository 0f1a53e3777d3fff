"""The supervisor, with scripted worker processes that run no jobs."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
import tempfile
from collections.abc import Collection
from dataclasses import replace
from itertools import accumulate, pairwise
from pathlib import Path

import pytest

from flask_jobs import clock
from flask_jobs.driver.envelope import Envelope, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost
from flask_jobs.events import JobEvents, worker_interrupted, worker_paused, worker_resumed
from flask_jobs.operations.notes.heartbeats import SupervisorReport
from flask_jobs.registry.options import WorkerDefaults
from flask_jobs.supervisor import slots
from flask_jobs.supervisor import supervisor as module
from flask_jobs.supervisor.supervisor import Supervisor
from flask_jobs.worker.settings import WorkerSettings, WorkSettings
from flask_jobs.worker.stopping import StopReason

SETTINGS = WorkerSettings(("default",))

WORKER = """
import sys
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.process import SupervisorHandle
from flask_jobs.worker.stopping import StopReason

handle = SupervisorHandle.take()
scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
scoreboard.writer(0).fetching("token")
scoreboard.ready()
scoreboard.leaving(list(StopReason).index(StopReason[sys.argv[1]]))
"""


class UnavailableDriver(MemoryDriver):
    """Loses the connection when asked to recover the jobs that a dead worker may have popped."""

    def recover(self, token: str, keep: Collection[str] = ()) -> int:
        raise ConnectionLost("away")


def run_until_exit(driver: MemoryDriver, stop: StopReason) -> tuple[int, float]:
    """Run a supervisor whose only worker exits with this reason. Return the exit code and the elapsed seconds."""
    command = [sys.executable, "-c", WORKER, stop.name]
    supervisor = Supervisor(driver, JobEvents(object()), WorkSettings(SETTINGS), command=command)
    began = clock.monotonic()
    code = supervisor.run()
    return code, clock.monotonic() - began


@pytest.mark.timeout(60)
def test_unsettled_jobs_delay_exit_only_for_a_limited_time(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    usual = module.RESCUE_SECONDS
    monkeypatch.setattr(module, "RESCUE_SECONDS", 0.5)

    code, seconds = run_until_exit(UnavailableDriver(), StopReason.EMPTY)

    assert code == 1
    assert 0.5 < seconds < usual
    assert "Could not settle the jobs of dead workers" in caplog.text


@pytest.mark.timeout(60)
def test_supervisor_exits_promptly_after_a_worker_gives_up_on_the_store(caplog: pytest.LogCaptureFixture) -> None:
    code, seconds = run_until_exit(UnavailableDriver(), StopReason.STORE_UNAVAILABLE)

    assert code == 3
    assert seconds < module.RESCUE_SECONDS
    assert "Could not settle the jobs of dead workers" in caplog.text


def test_supervisor_exits_immediately_when_everything_is_settled(caplog: pytest.LogCaptureFixture) -> None:
    code, seconds = run_until_exit(MemoryDriver(), StopReason.EMPTY)

    assert code == 0
    assert seconds < module.RESCUE_SECONDS
    assert not caplog.records


LAZY = """
import os, sys, time
from flask_jobs.driver.envelope import Counters, Envelope, Reservation
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.process import SupervisorHandle
from flask_jobs.worker.stopping import StopReason

starts, receipt = sys.argv[1:]
handle = SupervisorHandle.take()
scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
scoreboard.ready()
is_first = not os.path.exists(starts)
with open(starts, "a") as file:
    file.write(f"{time.monotonic()}\\n")
if is_first:
    writer = scoreboard.writer(0)
    writer.fetching("token")
    writer.fetched("token", [Reservation(Envelope("one", "demo", "default", "{}"), Counters(1), receipt, 0.0, 0.0)])
    writer.job_entered(0)
    writer.body_started()
    os.kill(os.getpid(), 9)
scoreboard.leaving(list(StopReason).index(StopReason.SIGNAL))
"""


@pytest.mark.timeout(60)
def test_restarts_back_off_when_workers_exit_without_calling_failed_hooks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "RESCUE_SECONDS", 0.5)
    driver = MemoryDriver()
    driver.push([Push(Envelope("one", "demo", "default", body="{}"))])
    (held,) = driver.pop(["default"], "token", Room()).reservations
    command = [sys.executable, "-c", LAZY, str(tmp_path / "starts"), held.receipt]
    settings = WorkSettings(replace(SETTINGS, defaults=WorkerDefaults(tries=1)))

    def starts() -> list[float]:
        return [float(line) for line in (tmp_path / "starts").read_text().splitlines()]

    def enough() -> StopReason | None:
        return StopReason.RESTART if len(starts()) >= 5 else None

    code = Supervisor(driver, JobEvents(object()), settings, command=command, stop_reason=enough).run()

    pauses = [after - before for before, after in pairwise(starts()[1:])]
    assert code == 0
    assert driver.count_failed() == 1
    # The first replacement may exit before a hook is requested.
    assert all(pause >= minimum for pause, minimum in zip(pauses, (0.0, 0.5, 1.0), strict=False)), pauses
    assert "failed() was not called for 1 failed job(s)" in caplog.text


MANY = """
import os, sys, time
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.process import SupervisorHandle
from flask_jobs.worker.stopping import StopReason

handle = SupervisorHandle.take()
scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
notes = os.open(sys.argv[1], os.O_RDWR | os.O_APPEND)

def count(what):
    return os.pread(notes, 10_000, 0).split().count(what)

def note(what):
    os.write(notes, what + b" ")
    return count(what)
"""


@pytest.fixture
def notes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file that the workers write to. Also makes the supervisor poll its stop reason frequently."""
    monkeypatch.setattr(module, "STORE_POLL_INTERVAL", 0.05)
    file = tmp_path / "notes"
    file.touch()
    return file


# Each worker after the first becomes ready only once all that may start concurrently with it have started.
IN_TURN = f"""{MANY}
start, cores = note(b"starts"), int(sys.argv[2])
while start > 1 and count(b"starts") < min(4, start + cores - 1):
    time.sleep(0.01)
time.sleep(0.1)
note(b"ready")
scoreboard.ready()
time.sleep(60)
"""


@pytest.mark.parametrize("cores", [1, 2])
def test_concurrent_worker_starts_are_limited_to_the_number_of_cores(
    notes: Path, monkeypatch: pytest.MonkeyPatch, cores: int
) -> None:
    monkeypatch.setattr(slots, "usable_cores", lambda: cores)

    def all_ready() -> StopReason | None:
        return StopReason.RESTART if notes.read_text().count("ready") == 4 else None

    command = [sys.executable, "-c", IN_TURN, str(notes), str(cores)]
    settings = WorkSettings(SETTINGS, processes=4)
    code = Supervisor(MemoryDriver(), JobEvents(object()), settings, command=command, stop_reason=all_ready).run()

    starting = list(accumulate(1 if word == "starts" else -1 for word in notes.read_text().split()))
    assert code == 0
    assert max(starting) == cores


# The first worker starts alone, and has exited by the time the next six die during startup.
DIE_TOGETHER = f"""{MANY}
start = note(b"starts")
if start == 1:
    scoreboard.ready()
    while count(b"starts") < 6:
        time.sleep(0.01)
    scoreboard.leaving(list(StopReason).index(StopReason.RECYCLED))
    sys.exit()
if start <= 7:
    while count(b"starts") < 7:
        time.sleep(0.01)
    os.kill(os.getpid(), 9)
note(b"ready")
scoreboard.ready()
time.sleep(60)
"""


def test_workers_that_die_together_count_as_one_failed_start(
    notes: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(slots, "usable_cores", lambda: 6)

    def is_one_ready() -> StopReason | None:
        return StopReason.RESTART if "ready" in notes.read_text() else None

    command = [sys.executable, "-c", DIE_TOGETHER, str(notes)]
    settings = WorkSettings(SETTINGS, processes=6)
    code = Supervisor(MemoryDriver(), JobEvents(object()), settings, command=command, stop_reason=is_one_ready).run()

    assert caplog.text.count("SIGKILL") == 6
    assert code == 0


SERVES = f"""{MANY}
note(b"ready")
scoreboard.ready()
time.sleep(60)
"""


@pytest.mark.parametrize("is_restart", [True, False], ids=["restart", "signal"])
def test_systemd_is_notified_of_a_shutdown_but_not_of_a_restart(
    notes: Path, monkeypatch: pytest.MonkeyPatch, is_restart: bool
) -> None:
    def request_stop() -> StopReason | None:
        if not notes.read_text():
            return None
        if not is_restart:
            os.kill(os.getpid(), signal.SIGTERM)
        return StopReason.RESTART if is_restart else None

    notifications: list[bytes] = []
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"{folder}/notify")
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", f"{folder}/notify")
        command = [sys.executable, "-c", SERVES, str(notes)]
        settings = WorkSettings(SETTINGS, grace=40)
        code = Supervisor(
            MemoryDriver(), JobEvents(object()), settings, command=command, stop_reason=request_stop
        ).run()
        with contextlib.suppress(BlockingIOError):
            while True:
                notifications.append(manager.recv(100))

    more_time = b"EXTEND_TIMEOUT_USEC="
    assert code == 0
    assert notifications[0].startswith(more_time)  # startup may exceed the service's start timeout
    assert b"READY=1" in notifications
    assert (b"STOPPING=1" in notifications, more_time + b"53000000" in notifications) == (
        not is_restart,
        not is_restart,
    )


def test_pause_resume_and_interrupt_signals_are_sent_in_the_supervisor_process(notes: Path) -> None:
    app, received = object(), []
    left = [signal.SIGUSR2, signal.SIGCONT, signal.SIGTERM]

    def receive(sender: object, **facts: object) -> None:
        received.append(facts)

    def signal_next() -> None:
        if notes.read_text() and len(received) == 3 - len(left):
            os.kill(os.getpid(), left.pop(0))

    command = [sys.executable, "-c", SERVES, str(notes)]
    with (
        worker_paused.connected_to(receive, app),
        worker_resumed.connected_to(receive, app),
        worker_interrupted.connected_to(receive, app),
    ):
        supervisor = Supervisor(
            MemoryDriver(), JobEvents(app, "jobs"), WorkSettings(SETTINGS), command=command, stop_reason=signal_next
        )
        code = supervisor.run()

    common = {"connection": "jobs", "queues": ("default",)}
    assert code == 0
    assert received == [{**common, "reason": "SIGUSR2"}, common, {**common, "signal": "SIGTERM", "running": 0}]


BUSY = """
import time
from flask_jobs.driver.envelope import Counters, Envelope, Reservation
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.process import SupervisorHandle

handle = SupervisorHandle.take()
scoreboard = Scoreboard.open(handle.scoreboard, handle.threads)
writer = scoreboard.writer(0)
writer.fetching("token")
writer.fetched("token", [Reservation(Envelope("one", "demo", "default", "{}"), Counters(1), "1:token", 0.0, 0.0)])
writer.job_entered(0)
scoreboard.ready()
time.sleep(60)
"""


@pytest.mark.timeout(60)
def test_the_supervisors_report_lists_its_workers_their_jobs_and_worker_deaths(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "STORE_POLL_INTERVAL", 0.05)
    seen: list[SupervisorReport] = []

    def poll() -> StopReason | None:
        seen.append(report := supervisor.report(supervisor.pools[0], host="web-1", version="4f2c1e"))
        if report.deaths:
            return StopReason.RESTART
        for worker in report.workers:
            if worker.jobs:
                os.kill(worker.pid, signal.SIGKILL)
        return None

    settings = WorkSettings(SETTINGS, name="w1")
    command = [sys.executable, "-c", BUSY]
    supervisor = Supervisor(MemoryDriver(), JobEvents(object()), settings, command=command, stop_reason=poll)
    supervisor.run()

    (worker,) = next(report.workers for report in seen if report.workers and report.workers[0].jobs)
    (death,) = seen[-1].deaths
    assert [(job.id, job.name, job.queue, job.attempt) for job in worker.jobs] == [("one", "demo", "default", 1)]
    assert (worker.number, worker.is_ready, death.cause) == (1, True, "was ended by signal 9 (SIGKILL)")
    assert (seen[0].host, seen[0].version, seen[0].name, seen[0].queues) == ("web-1", "4f2c1e", "w1", ("default",))
