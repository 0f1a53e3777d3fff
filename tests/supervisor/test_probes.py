"""What health probes report about a supervisor's workers."""

from __future__ import annotations

from typing import Any

import pytest

from flask_jobs import clock
from flask_jobs.driver.envelope import Counters, Envelope, Reservation
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.supervisor.probes import Probes
from flask_jobs.supervisor.slots import ProcessSlot
from flask_jobs.supervisor.watchdog import HealthRules
from flask_jobs.worker.settings import WorkerSettings, WorkSettings

SETTINGS = WorkSettings(WorkerSettings(("default",)))
RULES = HealthRules(retry_after=90.0, timeout=60.0)


class FakeWorker:
    """A minimal stand-in for a worker process, with a real scoreboard."""

    def __init__(self) -> None:
        self.scoreboard, _ = Scoreboard.create(1)
        self.writer = self.scoreboard.writer(0)
        self.has_been_ready = False
        self.is_suspended = False

    def views(self) -> Any:
        return self.scoreboard.views()

    def fetch(self, *reservations: Reservation) -> None:
        self.has_been_ready = True
        self.writer.fetching("token")
        self.writer.fetched("token", reservations)

    def begin(self, *, limit: float) -> None:
        self.fetch(Reservation(Envelope("one", "shop.greet", "default", "{}"), Counters(1), "receipt", 0.0, 0.0))
        self.writer.job_entered(0)
        self.writer.timer_started(limit, "{}")
        self.writer.body_started()


class FakeSupervisor:
    """A supervisor with one worker and a clock that the test advances."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1_000.0
        monkeypatch.setattr(clock, "monotonic", lambda: self.now)
        self.worker = FakeWorker()
        self.slot: Any = ProcessSlot(1, self.worker, settings=SETTINGS)  # type: ignore[arg-type]
        self.probes = Probes(sleep=3.0)

    def run_round(self, seconds: float = 1.0, *, is_stopping: bool = False) -> FakeSupervisor:
        self.now += seconds
        self.probes.record_round([self.slot], RULES, is_stopping=is_stopping)
        return self


@pytest.fixture
def supervisor(monkeypatch: pytest.MonkeyPatch) -> FakeSupervisor:
    return FakeSupervisor(monkeypatch)


def test_supervisor_is_live_while_its_loop_runs(supervisor: FakeSupervisor) -> None:
    probes = supervisor.probes
    assert probes.live().is_ok, "it waits for the store before its first round"
    supervisor.run_round()

    supervisor.now += 10
    assert probes.live().is_ok
    supervisor.now += 1
    assert (probes.live().status, probes.live().text) == (503, "The supervisor has been unresponsive for 11 s.")


def test_supervisor_is_ready_once_a_worker_has_started_and_the_store_responds(supervisor: FakeSupervisor) -> None:
    supervisor.probes.record_store_response()
    assert supervisor.run_round().probes.ready().text == "No worker has started yet."
    supervisor.worker.fetch()
    assert supervisor.run_round().probes.ready().is_ok

    assert supervisor.run_round(30).probes.ready().text == "The store has not responded for 31 s."
    supervisor.probes.record_store_response()
    assert supervisor.probes.ready().is_ok


def test_an_idle_worker_is_healthy_while_it_fetches(supervisor: FakeSupervisor) -> None:
    assert supervisor.run_round().probes.popping().text == "No worker has started yet."
    supervisor.worker.fetch()

    assert supervisor.run_round(13).probes.popping().is_ok
    assert (
        supervisor.run_round(1).probes.popping().text
        == "Worker 1 has fetched no jobs for 14 s, and is not running a job within its time limit."
    )


def test_a_worker_is_healthy_while_its_job_is_within_its_time_limit(supervisor: FakeSupervisor) -> None:
    supervisor.worker.begin(limit=600.0)
    assert supervisor.run_round(599).probes.popping().is_ok

    assert supervisor.run_round(5).probes.popping().is_ok, "it may still fetch the next job in time"
    assert not supervisor.run_round(10).probes.popping().is_ok


def test_suspended_worker_is_unhealthy_even_during_a_job(supervisor: FakeSupervisor) -> None:
    supervisor.worker.begin(limit=600.0)
    supervisor.run_round()
    supervisor.worker.is_suspended = True

    assert not supervisor.run_round(14).probes.popping().is_ok


def test_paused_worker_is_healthy_while_it_keeps_reporting(supervisor: FakeSupervisor) -> None:
    supervisor.worker.fetch()
    supervisor.run_round(20)
    supervisor.worker.writer.not_fetching()

    response = supervisor.run_round(13).probes.popping()
    assert response.is_ok
    assert response.text.startswith("Worker 1 fetches no jobs for now")
    assert not supervisor.run_round(1).probes.popping().is_ok


def test_a_store_outage_fails_the_popping_probe_even_while_jobs_run(supervisor: FakeSupervisor) -> None:
    supervisor.probes.record_store_response()
    supervisor.worker.begin(limit=0.0)

    assert supervisor.run_round(13).probes.popping().is_ok
    assert supervisor.run_round(1).probes.popping().text == "The store has not responded for 14 s."


def test_replacing_a_worker_does_not_reset_its_health_timeout(supervisor: FakeSupervisor) -> None:
    supervisor.worker.fetch()
    supervisor.run_round()
    supervisor.slot.process = None
    assert supervisor.run_round(10).probes.popping().is_ok

    supervisor.slot.process = FakeWorker()
    assert not supervisor.run_round(5).probes.popping().is_ok


def test_a_worker_that_never_starts_is_not_healthy(supervisor: FakeSupervisor) -> None:
    supervisor.worker.fetch()
    supervisor.run_round()
    second: Any = ProcessSlot(2, FakeWorker(), settings=SETTINGS)  # type: ignore[arg-type]

    results = []
    for _ in range(3):
        supervisor.now += 7
        supervisor.worker.fetch()
        supervisor.probes.record_round([supervisor.slot, second], RULES, is_stopping=False)
        second.process = FakeWorker()  # type: ignore[assignment]  # the previous one died
        results.append(supervisor.probes.popping().is_ok)

    assert results == [True, True, False]
    assert supervisor.probes.popping().text.startswith("Worker 2 has fetched no jobs for 14 s")


def test_supervisor_scaled_to_zero_is_healthy(supervisor: FakeSupervisor) -> None:
    supervisor.slot.process, supervisor.slot.is_inactive = None, True

    assert supervisor.run_round().probes.popping().text == "No worker is needed for now."


def test_stopping_supervisor_is_healthy(supervisor: FakeSupervisor) -> None:
    assert supervisor.run_round(is_stopping=True).probes.popping().text == "The command is stopping."


def test_a_slow_start_does_not_make_a_worker_unresponsive(supervisor: FakeSupervisor) -> None:
    supervisor.run_round().run_round(60)
    ready_at = supervisor.now

    assert not supervisor.probes.is_unresponsive(1, None)
    assert not supervisor.probes.is_unresponsive(1, ready_at)
    assert supervisor.run_round(14).probes.is_unresponsive(1, ready_at)
