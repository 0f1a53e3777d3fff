"""Why a worker stops."""

from __future__ import annotations

import pytest

from flask_jobs import clock
from flask_jobs.control import current_job
from flask_jobs.driver.envelope import After, Counters
from flask_jobs.driver.stored import Sizes
from flask_jobs.job import Job
from flask_jobs.worker.settings import WorkerSettings
from flask_jobs.worker.stopping import StopReason, reason_to_stop
from flask_jobs.worker.worker import Worker
from tests.support.in_memory.worker_harness import WorkerHarness, start_in_thread
from tests.support.processes import wait_until

SETTINGS = WorkerSettings(("default",))


def test_worker_without_limits_keeps_running() -> None:
    assert reason_to_stop(SETTINGS, jobs=1_000, age=1e9, outage=1e9, is_idle=True, has_fetched=True) is None


@pytest.mark.parametrize(
    ("limit", "before", "reached", "reason"),
    [
        ({"max_jobs": 3}, {"jobs": 2}, {"jobs": 3}, StopReason.MAX_JOBS),
        ({"recycle_after": 3}, {"jobs": 2}, {"jobs": 3}, StopReason.RECYCLED),
        ({"max_time": 10}, {"age": 9.9}, {"age": 10}, StopReason.MAX_TIME),
        ({"give_up_after": 5}, {"outage": 4.9}, {"outage": 5}, StopReason.STORE_UNAVAILABLE),
        ({"once": True}, {"is_idle": True}, {"has_fetched": True}, StopReason.ONCE),
        ({"stop_when_empty": True}, {"has_fetched": True}, {"is_idle": True}, StopReason.EMPTY),
        ({}, {"jobs": 1}, {"replacement": StopReason.TIMED_OUT}, StopReason.TIMED_OUT),
        ({}, {"jobs": 1}, {"request": StopReason.RESTART}, StopReason.RESTART),
    ],
)
def test_a_worker_stops_when_a_limit_is_reached(
    limit: dict[str, float], before: dict[str, float], reached: dict[str, float], reason: StopReason
) -> None:
    settings = WorkerSettings(("default",), **limit)  # type: ignore[arg-type]

    assert reason_to_stop(settings, **before) is None  # type: ignore[arg-type]
    assert reason_to_stop(settings, **reached) is reason  # type: ignore[arg-type]


def test_worker_over_the_memory_limit_runs_one_job_before_it_is_replaced() -> None:
    assert reason_to_stop(SETTINGS, request=StopReason.MEMORY) is None
    assert reason_to_stop(SETTINGS, request=StopReason.MEMORY, jobs=1) is StopReason.MEMORY


def test_signal_takes_precedence_over_other_stop_reasons() -> None:
    settings = WorkerSettings(("default",), max_jobs=1)

    reason = reason_to_stop(
        settings, signal=StopReason.SIGNAL, request=StopReason.MEMORY, jobs=9, replacement=StopReason.TIMED_OUT
    )

    assert reason is StopReason.SIGNAL


def test_once_mode_runs_a_single_job(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.add("demo")

    reason = harness.work(once=True, stop_when_empty=False)

    assert reason is StopReason.ONCE
    assert harness.store.size("default") == Sizes(ready=1)


def test_once_mode_does_not_wait_for_a_job(harness: WorkerHarness) -> None:
    assert harness.work(once=True, stop_when_empty=False) is StopReason.ONCE
    assert harness.store.calls == ["pop"]


def test_stop_when_empty_ignores_delayed_jobs(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo", due=After(5))

    assert harness.work() is StopReason.EMPTY
    assert harness.store.size("default") == Sizes(delayed=1)


def test_max_jobs_stops_the_worker_with_everything_settled(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    for _ in range(3):
        harness.store.add("demo")

    assert harness.work(max_jobs=2) is StopReason.MAX_JOBS
    assert harness.store.size("default") == Sizes(ready=1)
    assert harness.store.calls == ["pop", "exchange", "settle"]


def test_max_time_interrupts_a_wait(harness: WorkerHarness) -> None:
    began = clock.monotonic()

    reason = harness.work(max_time=0.1, stop_when_empty=False, sleep=60)

    assert reason is StopReason.MAX_TIME
    assert 0.1 <= clock.monotonic() - began < 5


def test_idle_worker_in_a_thread_stops_on_request(harness: WorkerHarness) -> None:
    thread, stop_reasons, stop = start_in_thread(harness, sleep=60)
    wait_until(lambda: bool(harness.store.waits))

    stop()
    thread.join(timeout=5)

    assert stop_reasons == [StopReason.SIGNAL]


def test_worker_stopped_during_a_pop_returns_the_job(harness: WorkerHarness) -> None:
    ran: list[int] = []
    harness.register("demo", lambda self: ran.append(1))
    job_id = harness.store.add("demo")
    worker = harness.worker()
    receive = harness.store.pop

    def pop(*args: object) -> object:
        worker.stop()
        return receive(*args)  # type: ignore[arg-type]

    harness.store.pop = pop  # type: ignore[assignment, method-assign]

    assert worker.run() is StopReason.SIGNAL
    assert ran == []
    stored = harness.store.find(job_id)
    assert stored is not None
    assert stored.counters.attempts == 0
    assert harness.store.size("default") == Sizes(ready=1)


def test_job_that_releases_itself_during_shutdown_is_not_an_attempt(harness: WorkerHarness) -> None:
    workers: list[Worker] = []

    def handle(self: Job) -> None:
        workers[-1].stop()
        assert current_job.stopping
        current_job.release()

    harness.register("demo", handle, max_attempts=2)
    job_id = harness.store.add("demo")
    reasons = []
    for _ in range(3):
        workers.append(harness.worker())
        reasons.append(workers[-1].run())

    stored = harness.store.find(job_id)
    assert stored is not None
    assert stored.counters == Counters(releases=3)
    assert reasons == [StopReason.SIGNAL] * 3
