"""A worker runs jobs, waits for more, and survives errors in jobs, drivers and the application."""

from __future__ import annotations

import contextlib
import logging
import signal
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import freezegun
import pytest
import time_machine

from flask_jobs import clock
from flask_jobs.control import ReleaseJob, current_job
from flask_jobs.driver.envelope import NOW as AT_ONCE
from flask_jobs.driver.envelope import After, Event, Hook, Reservation, Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import MalformedEnvelope
from flask_jobs.execution.policy import UNKNOWN_JOB_DELAYS
from flask_jobs.job import Job
from flask_jobs.registry.options import WorkerDefaults
from flask_jobs.scoreboard.writer import NullWriter
from flask_jobs.worker.context import JobBudget, WorkerContext
from flask_jobs.worker.stopping import StopReason
from tests.support.in_memory.values import NOW
from tests.support.in_memory.worker_harness import WorkerHarness, connection_lost, fail
from tests.support.processes import wait_until


def test_jobs_run_in_order_and_are_removed_from_the_store(harness: WorkerHarness) -> None:
    ran: list[str] = []
    harness.register("demo", lambda self: ran.append(current_job.id))
    ids = [harness.store.add("demo") for _ in range(3)]

    reason = harness.work()

    assert reason is StopReason.EMPTY
    assert ran == ids
    assert harness.store.size("default") == Sizes()
    assert harness.signals() == ["job-processing", "job-processed"] * 3


def test_repeatedly_released_job_logs_a_warning_at_10_and_100_releases(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    class Full:
        def handle(self, job: Job, call_next: Callable[[], None]) -> None:
            raise ReleaseJob(0, reason="no room")

    harness.register("demo", fail, middleware=lambda self: [Full()])
    harness.store.add("demo")
    caplog.set_level(logging.WARNING, "flask_jobs.lifecycle")

    harness.work(max_jobs=110)

    assert [message.partition(") ")[2] for message in caplog.messages] == [
        f"released, due in 0 s: no room; it was released {times} times without having run" for times in (10, 100)
    ]


def test_each_attempt_reports_its_queue_wait_time(harness: WorkerHarness) -> None:
    harness.register("demo", fail, backoff=30)
    harness.store.add("demo", due=After(60))
    for seconds in (65, 40):
        harness.store.time += seconds
        harness.work()

    waited = [facts["waited"] for name, facts in harness.received if name == "job-processing"]

    assert waited == pytest.approx([5, 10], abs=0.5)


def test_error_is_recorded_and_retried_after_the_backoff(harness: WorkerHarness) -> None:
    harness.register("demo", fail, backoff=30)
    job_id = harness.store.add("demo")

    harness.work()

    stored = harness.store.find(job_id)
    assert stored is not None
    assert stored.due == pytest.approx(NOW + 30, abs=1)
    assert [(entry.event, entry.reason) for entry in stored.history] == [(Event.ERROR, "ValueError: boom")]
    assert harness.signals() == ["job-processing", "job-released"]


def test_job_fails_after_its_last_attempt_with_its_full_history(harness: WorkerHarness) -> None:
    harness.register("demo", fail, max_attempts=3, backoff=[1, 2])
    job_id = harness.store.add("demo")

    for _ in range(3):
        harness.work()
        harness.store.time += 10

    failed = harness.store.find_failed(job_id)
    assert failed is not None
    assert (failed.error.type, failed.error.message, failed.counters.attempts) == ("ValueError", "boom", 3)
    assert len(failed.history) == 3
    assert "fail" in failed.error.traceback


def test_failed_hook_runs_once_after_the_failure_is_stored(harness: WorkerHarness) -> None:
    seen: list[object] = []

    def failed(self: Job, error: BaseException) -> None:
        seen.append((harness.store.find_failed(job_id) is not None, str(error)))

    harness.register("demo", fail, failed=failed, max_attempts=1)
    job_id = harness.store.add("demo")

    harness.work()

    assert seen == [(True, "boom")]
    stored = harness.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.RAN
    assert harness.signals() == ["job-processing", "job-failed"]
    (facts,) = [facts for name, facts in harness.received if name == "job-failed"]
    assert isinstance(facts["error"], ValueError)


def test_job_without_a_failed_hook_is_decoded_only_once(harness: WorkerHarness) -> None:
    harness.register("demo", fail, max_attempts=1)
    job_id = harness.store.add("demo")

    harness.work()

    stored = harness.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.NONE
    assert harness.app.calls.count("decode") == 1


def test_undecodable_job_is_not_decoded_again_for_its_hook(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    def malformed() -> Job:
        raise MalformedEnvelope("It is cut in half.")

    harness.app.jobs["demo"] = malformed
    job_id = harness.store.add("demo")

    harness.work()

    stored = harness.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.NONE
    assert harness.app.calls.count("decode") == 1
    assert len([record for record in caplog.records if record.levelno >= logging.ERROR]) == 1


def test_skipped_job_sends_job_processed_with_the_reason(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: current_job.delete())
    harness.store.add("demo")

    harness.work()

    (facts,) = [facts for name, facts in harness.received if name == "job-processed"]
    assert facts["reason"] == "deleted by the job"


def test_release_counts_as_an_attempt_only_if_handle_started(harness: WorkerHarness) -> None:
    class Full:
        def handle(self, job: Job, call_next: Callable[[], None]) -> None:
            raise ReleaseJob(5)

    harness.register("limited", lambda self: None, middleware=lambda self: [Full()])
    harness.register("patient", lambda self: current_job.release(5))
    limited, patient = harness.store.add("limited"), harness.store.add("patient")

    harness.work()

    counters = [stored.counters for job_id in (limited, patient) if (stored := harness.store.find(job_id))]
    assert [(c.attempts, c.releases) for c in counters] == [(0, 1), (1, 0)]


def test_undecodable_jobs_fail_and_the_worker_continues(harness: WorkerHarness) -> None:
    def malformed() -> Job:
        raise MalformedEnvelope("It is cut in half.")

    ran: list[int] = []
    harness.app.jobs["malformed"] = malformed
    harness.register("good", lambda self: ran.append(1))
    unknown, cut = harness.store.add("unknown"), harness.store.add("malformed")
    harness.store.add("good")

    harness.work()
    assert ran == [1]
    assert [failed.envelope.id for failed in harness.store.failed()] == [cut]
    for pause in UNKNOWN_JOB_DELAYS:
        harness.store.time += pause
        harness.work()

    failed = harness.store.find_failed(unknown)
    assert failed is not None
    assert failed.error.type.endswith("UnknownJob")
    assert failed.envelope.body == "{}.signature"
    assert failed.counters.attempts == 0


def test_a_job_that_keeps_killing_workers_fails_with_the_cause_of_each_attempt(harness: WorkerHarness) -> None:
    ran: list[int] = []
    harness.register("demo", lambda self: ran.append(1), max_attempts=2)
    job_id = harness.store.add("demo")
    for token in ("a", "b"):
        harness.store.pop(["default"], token, Room())
        harness.store.time += 91

    harness.work()

    failed = harness.store.find_failed(job_id)
    assert ran == []
    assert failed is not None
    assert failed.error.type.endswith("MaxAttemptsExceeded")
    assert len(failed.error.causes) == 2
    assert "the lease expired" in failed.error.causes[-1]


def test_reclaimed_job_is_logged_and_signaled(harness: WorkerHarness, caplog: pytest.LogCaptureFixture) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.pop(["default"], "dead", Room())
    harness.store.time += 91

    harness.work()

    assert harness.signals() == ["lease-expired", "job-processing", "job-processed"]
    line = next(message for message in caplog.messages if "reclaimed" in message)
    assert "attempt 1) reclaimed: its lease expired after 90 s (retry_after)" in line
    assert "its worker died" in line
    assert "may still run the job" in line
    assert "raise retry_after" in line


def test_queues_are_served_by_priority(harness: WorkerHarness) -> None:
    ran: list[str] = []
    harness.register("demo", lambda self: ran.append(current_job.queue))
    harness.store.add("demo", queue="low")
    harness.store.add("demo", queue="high")

    harness.work(queues=("high", "low"))

    assert ran == ["high", "low"]


def test_weighted_queues_take_turns_and_unweighted_queues_come_last(harness: WorkerHarness) -> None:
    ran: list[str] = []
    harness.register("demo", lambda self: ran.append(current_job.queue))
    for queue, jobs in {"high": 4, "middle": 6, "low": 1}.items():
        for _ in range(jobs):
            harness.store.add("demo", queue=queue)

    harness.work(queues=("high", "middle", "low"), shares=(3, 1, 0))

    assert ran == ["high", "high", "middle", "high", "high", *["middle"] * 5, "low"]


def test_worker_defaults_apply_to_jobs_without_options(harness: WorkerHarness) -> None:
    harness.register("demo", fail)
    harness.store.add("demo")

    harness.work(defaults=WorkerDefaults(tries=1))

    assert harness.store.count_failed() == 1


def test_worker_wakes_up_for_a_delayed_job(realtime: WorkerHarness) -> None:
    ran: list[float] = []
    realtime.register("demo", lambda self: ran.append(clock.now()))
    realtime.store.retry_after = 90
    due = clock.now() + 0.15
    realtime.store.add("demo", due=After(0.15))

    realtime.work(max_jobs=1, max_time=10, stop_when_empty=False, sleep=60)

    assert 0 <= ran[0] - due < 10
    assert all(seconds <= 0.15 for seconds in realtime.store.waits)


def test_sleep_setting_caps_each_wait(harness: WorkerHarness) -> None:
    harness.work_until(lambda: len(harness.store.waits) > 1, sleep=0.02)

    assert max(harness.store.waits) <= 0.02


def test_the_worker_idle_signal_is_sent_once_per_idle_period(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")

    harness.work_until(lambda: len(harness.store.waits) > 3, sleep=0.01)

    assert [name for name, _ in harness.received if name.startswith("worker")] == [
        "worker-started",
        "worker-idle",
        "worker-stopping",
    ]


@pytest.mark.parametrize("freeze", [freezegun.freeze_time, lambda at: time_machine.travel(at, tick=False)])
def test_worker_does_not_hang_on_a_frozen_clock(
    harness: WorkerHarness, freeze: Callable[[str], contextlib.AbstractContextManager]
) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")

    with freeze("2031-01-01"):
        harness.work()
        reason = harness.work(max_time=0.1, stop_when_empty=False, sleep=0.02)

    assert reason is StopReason.MAX_TIME
    assert harness.store.size("default") == Sizes()


def test_error_in_the_worker_loop_is_logged_and_the_worker_continues(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.after["pop"] = [KeyError("a bug")]

    harness.work()

    assert harness.store.size("default") == Sizes()
    assert "The worker loop failed" in caplog.text


class BrokenOnce(NullWriter):
    """A scoreboard writer that fails the first time it records fetched jobs."""

    is_broken = True

    def fetched(self, token: str, reservations: Sequence[Reservation]) -> None:
        if reservations and self.is_broken:
            self.is_broken = False
            raise ValueError("no room")


def test_jobs_are_returned_immediately_if_the_scoreboard_write_fails(harness: WorkerHarness) -> None:
    ran: list[str] = []
    harness.register("demo", lambda self: ran.append(current_job.id))
    ids = [harness.store.add("demo") for _ in range(2)]
    budget = JobBudget(2)

    reason = harness.worker(context=WorkerContext(BrokenOnce()), budget=budget, max_time=5).run()

    assert reason is StopReason.MAX_TIME
    assert ran == ids
    assert harness.store.calls[:4] == ["pop", "recover", "pop", "exchange"]
    assert harness.store.size("default") == Sizes()
    assert budget.is_spent


def test_a_failed_fetch_does_not_count_towards_the_shared_job_limit(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.after["pop"] = [KeyError("a bug")]
    budget = JobBudget(2)

    reason = harness.worker(budget=budget, max_time=5).run()

    assert reason is StopReason.EMPTY
    assert [budget.take(1), budget.take(1)] == [1, 0]


def test_job_times_out_and_is_retried(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: time.sleep(30), timeout=0.05, backoff=9)
    job_id = harness.store.add("demo")

    harness.work()

    stored = harness.store.find(job_id)
    assert stored is not None
    assert [entry.event for entry in stored.history] == [Event.TIMED_OUT]
    assert harness.signals() == ["job-processing", "job-timed-out", "job-released"]


def test_timeout_is_not_caught_by_except_exception(harness: WorkerHarness) -> None:
    def handle(self: Job) -> None:
        while True:
            with contextlib.suppress(Exception):
                time.sleep(30)

    harness.register("demo", handle, timeout=0.05, fail_on_timeout=True)
    harness.store.add("demo")

    harness.work()

    assert harness.signals() == ["job-processing", "job-timed-out", "job-failed"]


def test_hanging_failed_hook_times_out(harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.execution.executor.GRACE", 0.0)
    harness.register("demo", fail, timeout=0.05, max_attempts=1, failed=lambda self, error: time.sleep(30))
    job_id = harness.store.add("demo")

    harness.work()

    stored = harness.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.RAISED


def test_worker_outside_the_main_thread_warns_that_timeouts_are_not_enforced(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.add("demo")
    thread = threading.Thread(target=harness.work)
    thread.start()
    thread.join()

    assert harness.store.size("default") == Sizes()
    assert caplog.text.count("Time limits cannot be enforced") == 1


def test_no_thread_outlives_the_worker(harness: WorkerHarness) -> None:
    before = threading.active_count()
    harness.register("demo", lambda self: current_job.progress(1))
    harness.store.add("demo")

    harness.work()

    assert threading.active_count() == before


def test_progress_writes_are_throttled_and_the_last_value_is_written(realtime: WorkerHarness) -> None:
    written: list[float] = []
    realtime.store.retry_after = 90
    note = realtime.store.note_progress

    def counted(reservation: object, progress: object) -> bool:
        written.append(progress.done)  # type: ignore[attr-defined]
        return note(reservation, progress)  # type: ignore[arg-type]

    realtime.store.note_progress = counted  # type: ignore[method-assign]

    def handle(self: Job) -> None:
        for done in range(100):
            current_job.progress(done, 100)
        wait_until(lambda: len(written) == 2)

    realtime.register("demo", handle)
    realtime.store.add("demo")

    realtime.work()

    assert written == [0, 99]


def test_progress_write_error_does_not_affect_the_job(harness: WorkerHarness, caplog: pytest.LogCaptureFixture) -> None:
    def refuse(reservation: object, progress: object) -> bool:
        raise connection_lost()

    harness.store.note_progress = refuse  # type: ignore[method-assign]
    harness.register("demo", lambda self: current_job.progress(1))
    harness.store.add("demo")

    harness.work()

    assert harness.signals() == ["job-processing", "job-processed"]
    assert "progress" in caplog.text


def test_worker_does_not_change_the_logging_configuration(harness: WorkerHarness) -> None:
    def state() -> list[object]:
        loggers = [logging.getLogger(), *map(logging.getLogger, sorted(logging.Logger.manager.loggerDict))]
        return [(log.name, log.level, list(log.handlers), list(log.filters), log.disabled) for log in loggers]

    harness.register("demo", fail)
    harness.store.add("demo")
    before = state()

    harness.work()

    assert state() == before


def test_teardown_and_hook_errors_do_not_affect_the_worker(harness: WorkerHarness) -> None:
    harness.register("demo", fail, max_attempts=1, failed=lambda self, error: 1 / 0)
    harness.app.on_teardown = lambda: 1 / 0
    job_id = harness.store.add("demo")
    harness.store.add("demo")

    assert harness.work() is StopReason.EMPTY
    stored = harness.store.find_failed(job_id)
    assert stored is not None
    assert (stored.error.message, stored.hook) == ("boom", Hook.RAISED)
    assert harness.store.count_failed() == 2


def test_zero_backoff_retries_immediately(harness: WorkerHarness) -> None:
    attempts: list[int] = []

    def handle(self: Job) -> None:
        attempts.append(current_job.attempt)
        raise ValueError

    harness.register("demo", handle, backoff=0)
    harness.store.add("demo", due=AT_ONCE)

    harness.work()

    assert attempts == [1, 2, 3]


def test_job_that_closes_stderr_does_not_crash_the_worker(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    closed = (tmp_path / "stderr").open("w")
    closed.close()
    handler = logging.StreamHandler(closed)
    logging.getLogger("flask_jobs").addHandler(handler)
    monkeypatch.setattr("sys.stderr", closed)
    harness.register("demo", fail)
    harness.store.add("demo")

    reason = harness.work()

    logging.getLogger("flask_jobs").removeHandler(handler)
    assert reason is StopReason.EMPTY
    assert harness.signals() == ["job-processing", "job-released"]


@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="without timers there are no limits")
def test_very_large_timeout_is_accepted(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None, timeout=1e11)
    harness.store.add("demo")

    harness.work()

    assert harness.signals() == ["job-processing", "job-processed"]
