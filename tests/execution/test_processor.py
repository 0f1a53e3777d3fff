from __future__ import annotations

from flask_jobs import clock
from flask_jobs.driver.envelope import Fail
from flask_jobs.execution.processor import HeldJob, ReservationProcessor
from flask_jobs.execution.runtime import WorkerRuntime
from tests.support.in_memory.values import NOW, reservation
from tests.support.in_memory.worker_harness import WorkerHarness


def runner(harness: WorkerHarness) -> ReservationProcessor:
    return ReservationProcessor(WorkerRuntime(harness.store), harness.app.executor, jitter=lambda: 1.0)


def delivery(waited: float, **overrides: float) -> HeldJob:
    """A job that the worker has held for `waited` seconds."""
    held = HeldJob(reservation(**overrides), clock.monotonic() + 90)  # type: ignore[arg-type]
    held.received -= waited
    return held


def test_a_job_fails_if_its_deadline_passes_while_it_is_prefetched(harness: WorkerHarness):
    harness.register("demo", lambda self: None)

    early = runner(harness).run(delivery(waited=10, attempts=2, retry_until=NOW + 50))
    late = runner(harness).run(delivery(waited=100, attempts=2, retry_until=NOW + 50))

    assert early.can_wait
    assert isinstance(late.settlement, Fail)
    assert "deadline" in late.settlement.error.message


def test_runner_neither_settles_the_job_nor_reports_its_result(harness: WorkerHarness):
    harness.register("demo", lambda self: None)

    finished = runner(harness).run(delivery(waited=0))

    assert finished.can_wait
    assert harness.store.calls == []
    assert harness.signals() == ["job-processing"]
