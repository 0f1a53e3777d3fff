from __future__ import annotations

from flask_jobs import clock
from flask_jobs.driver.envelope import Fail
from flask_jobs.execution.runner import HeldJob, JobRunner
from tests.unit.support.values import NOW, reservation
from tests.unit.support.worker_harness import Bench


def runner(bench: Bench) -> JobRunner:
    return JobRunner(bench.store, bench.app.executor, jitter=lambda: 1.0)


def delivery(waited: float, **given: float) -> HeldJob:
    """One that has been in the worker's hands for so many seconds."""
    held = HeldJob(reservation(**given), clock.monotonic() + 90)  # type: ignore[arg-type]
    held.received -= waited
    return held


def test_a_deadline_that_passed_in_the_workers_hands_has_passed(bench: Bench):
    bench.knows("demo", lambda self: None)

    early = runner(bench).run(delivery(waited=10, attempts=2, retry_until=NOW + 50))
    late = runner(bench).run(delivery(waited=100, attempts=2, retry_until=NOW + 50))

    assert early.can_wait
    assert isinstance(late.settlement, Fail)
    assert "deadline" in late.settlement.error.message


def test_nothing_is_settled_or_reported_by_running(bench: Bench):
    bench.knows("demo", lambda self: None)

    finished = runner(bench).run(delivery(waited=0))

    assert finished.can_wait
    assert bench.store.calls == []
    assert bench.signals() == ["job-processing"]
