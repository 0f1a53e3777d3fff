"""A worker runs jobs, waits for more, and survives what jobs, drivers and the application do."""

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
from tests.support.processes import wait_until
from tests.unit.support.worker_harness import Bench, fail, lost

from ..support.values import NOW


def test_jobs_run_in_order_and_leave_the_store(bench: Bench) -> None:
    ran: list[str] = []
    bench.knows("demo", lambda self: ran.append(current_job.id))
    ids = [bench.store.add("demo") for _ in range(3)]

    reason = bench.work()

    assert reason is StopReason.EMPTY
    assert ran == ids
    assert bench.store.size("default") == Sizes()
    assert bench.signals() == ["job-processing", "job-processed"] * 3


def test_a_job_that_circles_is_warned_of_at_the_10th_and_100th_time(
    bench: Bench, caplog: pytest.LogCaptureFixture
) -> None:
    class Full:
        def handle(self, job: Job, call_next: Callable[[], None]) -> None:
            raise ReleaseJob(0, reason="no room")

    bench.knows("demo", fail, middleware=lambda self: [Full()])
    bench.store.add("demo")
    caplog.set_level(logging.WARNING, "flask_jobs.lifecycle")

    bench.work(max_jobs=110)

    assert [message.partition(") ")[2] for message in caplog.messages] == [
        f"released, due in 0 s: no room; it was released {times} times without having run" for times in (10, 100)
    ]


def test_each_attempt_says_how_long_the_job_was_due(bench: Bench) -> None:
    bench.knows("demo", fail, backoff=30)
    bench.store.add("demo", due=After(60))
    for seconds in (65, 40):
        bench.store.time += seconds
        bench.work()

    waited = [facts["waited"] for name, facts in bench.heard if name == "job-processing"]

    assert waited == pytest.approx([5, 10], abs=0.5)


def test_an_error_is_recorded_and_tried_again_after_its_backoff(bench: Bench) -> None:
    bench.knows("demo", fail, backoff=30)
    job_id = bench.store.add("demo")

    bench.work()

    stored = bench.store.find(job_id)
    assert stored is not None
    assert stored.due == pytest.approx(NOW + 30, abs=1)
    assert [(entry.event, entry.reason) for entry in stored.history] == [(Event.ERROR, "ValueError: boom")]
    assert bench.signals() == ["job-processing", "job-released"]


def test_a_job_fails_after_its_last_attempt_with_the_whole_story(bench: Bench) -> None:
    bench.knows("demo", fail, max_attempts=3, backoff=[1, 2])
    job_id = bench.store.add("demo")

    for _ in range(3):
        bench.work()
        bench.store.time += 10

    failed = bench.store.find_failed(job_id)
    assert failed is not None
    assert (failed.error.type, failed.error.message, failed.counters.attempts) == ("ValueError", "boom", 3)
    assert len(failed.history) == 3
    assert "fail" in failed.error.traceback


def test_the_hook_runs_once_after_the_record_and_the_record_says_so(bench: Bench) -> None:
    seen: list[object] = []

    def failed(self: Job, error: BaseException) -> None:
        seen.append((bench.store.find_failed(job_id) is not None, str(error)))

    bench.knows("demo", fail, failed=failed, max_attempts=1)
    job_id = bench.store.add("demo")

    bench.work()

    assert seen == [(True, "boom")]
    stored = bench.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.RAN
    assert bench.signals() == ["job-processing", "job-failed"]
    (facts,) = [facts for name, facts in bench.heard if name == "job-failed"]
    assert isinstance(facts["error"], ValueError)


def test_a_job_without_a_hook_is_not_rebuilt_for_it(bench: Bench) -> None:
    bench.knows("demo", fail, max_attempts=1)
    job_id = bench.store.add("demo")

    bench.work()

    stored = bench.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.NONE
    assert bench.app.calls.count("decode") == 1


def test_a_job_that_cannot_be_rebuilt_is_not_tried_again_for_its_hook(
    bench: Bench, caplog: pytest.LogCaptureFixture
) -> None:
    def rubbish() -> Job:
        raise MalformedEnvelope("It is cut in half.")

    bench.app.jobs["demo"] = rubbish
    job_id = bench.store.add("demo")

    bench.work()

    stored = bench.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.NONE
    assert bench.app.calls.count("decode") == 1
    assert len([record for record in caplog.records if record.levelno >= logging.ERROR]) == 1


def test_a_job_that_was_skipped_is_processed_and_says_why(bench: Bench) -> None:
    bench.knows("demo", lambda self: current_job.delete())
    bench.store.add("demo")

    bench.work()

    (facts,) = [facts for name, facts in bench.heard if name == "job-processed"]
    assert facts["reason"] == "deleted by the job"


def test_a_release_is_put_back_uncharged_before_the_body_and_charged_after(bench: Bench) -> None:
    class Full:
        def handle(self, job: Job, call_next: Callable[[], None]) -> None:
            raise ReleaseJob(5)

    bench.knows("limited", lambda self: None, middleware=lambda self: [Full()])
    bench.knows("patient", lambda self: current_job.release(5))
    limited, patient = bench.store.add("limited"), bench.store.add("patient")

    bench.work()

    counters = [stored.counters for job_id in (limited, patient) if (stored := bench.store.find(job_id))]
    assert [(c.attempts, c.releases) for c in counters] == [(0, 1), (1, 0)]


def test_what_cannot_be_built_ends_in_the_failed_store_and_the_worker_goes_on(bench: Bench) -> None:
    def malformed() -> Job:
        raise MalformedEnvelope("It is cut in half.")

    ran: list[int] = []
    bench.app.jobs["malformed"] = malformed
    bench.knows("good", lambda self: ran.append(1))
    unknown, cut = bench.store.add("unknown"), bench.store.add("malformed")
    bench.store.add("good")

    bench.work()
    assert ran == [1]
    assert [failed.envelope.id for failed in bench.store.failed()] == [cut]
    for pause in UNKNOWN_JOB_DELAYS:
        bench.store.time += pause
        bench.work()

    failed = bench.store.find_failed(unknown)
    assert failed is not None
    assert failed.error.type.endswith("UnknownJob")
    assert failed.envelope.body == "{}.signature"
    assert failed.counters.attempts == 0


def test_a_job_that_kept_killing_its_workers_is_refused_with_the_causes(bench: Bench) -> None:
    ran: list[int] = []
    bench.knows("demo", lambda self: ran.append(1), max_attempts=2)
    job_id = bench.store.add("demo")
    for token in ("a", "b"):
        bench.store.pop(["default"], token, Room())
        bench.store.time += 91

    bench.work()

    failed = bench.store.find_failed(job_id)
    assert ran == []
    assert failed is not None
    assert failed.error.type.endswith("MaxAttemptsExceeded")
    assert len(failed.error.causes) == 2
    assert "the lease expired" in failed.error.causes[-1]


def test_a_job_taken_in_again_is_told_of(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.pop(["default"], "dead", Room())
    bench.store.time += 91

    bench.work()

    assert bench.signals() == ["lease-expired", "job-processing", "job-processed"]
    line = next(message for message in caplog.messages if "reclaimed" in message)
    assert "attempt 1) reclaimed: its lease expired after 90 s (retry_after)" in line
    assert "its worker died" in line
    assert "may still run the job" in line
    assert "raise retry_after" in line


def test_queues_are_served_by_priority(bench: Bench) -> None:
    ran: list[str] = []
    bench.knows("demo", lambda self: ran.append(current_job.queue))
    bench.store.add("demo", queue="low")
    bench.store.add("demo", queue="high")

    bench.work(queues=("high", "low"))

    assert ran == ["high", "low"]


def test_queues_with_shares_take_turns_at_being_first_and_the_others_keep_their_order(bench: Bench) -> None:
    ran: list[str] = []
    bench.knows("demo", lambda self: ran.append(current_job.queue))
    for queue, jobs in {"high": 4, "middle": 6, "low": 1}.items():
        for _ in range(jobs):
            bench.store.add("demo", queue=queue)

    bench.work(queues=("high", "middle", "low"), shares=(3, 1, 0))

    assert ran == ["high", "high", "middle", "high", "high", *["middle"] * 5, "low"]


def test_the_workers_defaults_stand_in(bench: Bench) -> None:
    bench.knows("demo", fail)
    bench.store.add("demo")

    bench.work(defaults=WorkerDefaults(tries=1))

    assert bench.store.count_failed() == 1


def test_it_wakes_for_a_delayed_job(live: Bench) -> None:
    ran: list[float] = []
    live.knows("demo", lambda self: ran.append(clock.now()))
    live.store.retry_after = 90
    due = clock.now() + 0.15
    live.store.add("demo", due=After(0.15))

    live.work(max_jobs=1, max_time=10, stop_when_empty=False, sleep=60)

    assert 0 <= ran[0] - due < 10
    assert all(seconds <= 0.15 for seconds in live.store.waits)


def test_sleep_is_the_longest_wait(bench: Bench) -> None:
    bench.work(max_time=0.1, stop_when_empty=False, sleep=0.02)

    assert len(bench.store.waits) > 1
    assert max(bench.store.waits) <= 0.02


def test_idle_is_told_when_it_begins(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")

    bench.work(max_time=0.1, stop_when_empty=False, sleep=0.01)

    assert [name for name, _ in bench.heard if name.startswith("worker")] == [
        "worker-started",
        "worker-idle",
        "worker-stopping",
    ]


@pytest.mark.parametrize("freeze", [freezegun.freeze_time, lambda at: time_machine.travel(at, tick=False)])
def test_no_wait_hangs_on_a_frozen_clock(
    bench: Bench, freeze: Callable[[str], contextlib.AbstractContextManager]
) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")

    with freeze("2031-01-01"):
        reason = bench.work(max_time=0.1, stop_when_empty=False, sleep=0.02)

    assert reason is StopReason.MAX_TIME
    assert bench.store.size("default") == Sizes()


def test_a_bug_in_a_turn_is_logged_and_the_worker_goes_on(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.after["pop"] = [KeyError("a bug")]

    bench.work()

    assert bench.store.size("default") == Sizes()
    assert "The worker loop failed" in caplog.text


class BrokenOnce(NullWriter):
    """A scoreboard entry that cannot take its first note of jobs."""

    is_broken = True

    def fetched(self, token: str, reservations: Sequence[Reservation]) -> None:
        if reservations and self.is_broken:
            self.is_broken = False
            raise ValueError("no room")


def test_what_was_taken_and_could_not_be_noted_goes_back_at_once(bench: Bench) -> None:
    ran: list[str] = []
    bench.knows("demo", lambda self: ran.append(current_job.id))
    ids = [bench.store.add("demo") for _ in range(2)]
    budget = JobBudget(2)

    reason = bench.worker(context=WorkerContext(BrokenOnce()), budget=budget, max_time=5).run()

    assert reason is StopReason.MAX_TIME
    assert ran == ids
    assert bench.store.calls[:4] == ["pop", "recover", "pop", "exchange"]
    assert bench.store.size("default") == Sizes()
    assert budget.is_spent


def test_a_turn_that_brings_no_job_is_not_at_the_expense_of_the_workers_beside_it(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.after["pop"] = [KeyError("a bug")]
    budget = JobBudget(2)

    reason = bench.worker(budget=budget, max_time=5).run()

    assert reason is StopReason.EMPTY
    assert [budget.take(1), budget.take(1)] == [1, 0]


def test_a_job_is_cut_short_at_its_limit_and_tried_again(bench: Bench) -> None:
    bench.knows("demo", lambda self: time.sleep(30), timeout=0.05, backoff=9)
    job_id = bench.store.add("demo")

    bench.work()

    stored = bench.store.find(job_id)
    assert stored is not None
    assert [entry.event for entry in stored.history] == [Event.TIMED_OUT]
    assert bench.signals() == ["job-processing", "job-timed-out", "job-released"]


def test_a_timeout_strikes_through_except_exception(bench: Bench) -> None:
    def handle(self: Job) -> None:
        while True:
            with contextlib.suppress(Exception):
                time.sleep(30)

    bench.knows("demo", handle, timeout=0.05, fail_on_timeout=True)
    bench.store.add("demo")

    bench.work()

    assert bench.signals() == ["job-processing", "job-timed-out", "job-failed"]


def test_a_hook_that_hangs_is_cut_short_as_well(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.execution.executor.GRACE", 0.0)
    bench.knows("demo", fail, timeout=0.05, max_attempts=1, failed=lambda self, error: time.sleep(30))
    job_id = bench.store.add("demo")

    bench.work()

    stored = bench.store.find_failed(job_id)
    assert stored is not None
    assert stored.hook is Hook.RAISED


def test_off_the_main_thread_a_worker_says_that_it_enforces_no_limit(
    bench: Bench, caplog: pytest.LogCaptureFixture
) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.add("demo")
    thread = threading.Thread(target=bench.work)
    thread.start()
    thread.join()

    assert bench.store.size("default") == Sizes()
    assert caplog.text.count("Time limits cannot be enforced") == 1


def test_no_thread_outlives_the_worker(bench: Bench) -> None:
    before = threading.active_count()
    bench.knows("demo", lambda self: current_job.progress(1))
    bench.store.add("demo")

    bench.work()

    assert threading.active_count() == before


def test_progress_is_written_at_most_twice_a_second_and_the_last_word_follows(live: Bench) -> None:
    written: list[float] = []
    live.store.retry_after = 90
    note = live.store.note_progress

    def counted(reservation: object, progress: object) -> bool:
        written.append(progress.done)  # type: ignore[attr-defined]
        return note(reservation, progress)  # type: ignore[arg-type]

    live.store.note_progress = counted  # type: ignore[method-assign]

    def handle(self: Job) -> None:
        for done in range(100):
            current_job.progress(done, 100)
        wait_until(lambda: len(written) == 2)

    live.knows("demo", handle)
    live.store.add("demo")

    live.work()

    assert written == [0, 99]


def test_progress_that_cannot_be_written_costs_the_job_nothing(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    def refuse(reservation: object, progress: object) -> bool:
        raise lost()

    bench.store.note_progress = refuse  # type: ignore[method-assign]
    bench.knows("demo", lambda self: current_job.progress(1))
    bench.store.add("demo")

    bench.work()

    assert bench.signals() == ["job-processing", "job-processed"]
    assert "progress" in caplog.text


def test_the_workers_leaves_logging_as_it_is(bench: Bench) -> None:
    def state() -> list[object]:
        loggers = [logging.getLogger(), *map(logging.getLogger, sorted(logging.Logger.manager.loggerDict))]
        return [(log.name, log.level, list(log.handlers), list(log.filters), log.disabled) for log in loggers]

    bench.knows("demo", fail)
    bench.store.add("demo")
    before = state()

    bench.work()

    assert state() == before


def test_a_receiver_and_a_hook_that_raise_change_nothing(bench: Bench) -> None:
    bench.knows("demo", fail, max_attempts=1, failed=lambda self, error: 1 / 0)
    bench.app.on_teardown = lambda: 1 / 0
    job_id = bench.store.add("demo")
    bench.store.add("demo")

    assert bench.work() is StopReason.EMPTY
    stored = bench.store.find_failed(job_id)
    assert stored is not None
    assert (stored.error.message, stored.hook) == ("boom", Hook.RAISED)
    assert bench.store.count_failed() == 2


def test_an_attempt_may_be_due_at_once(bench: Bench) -> None:
    attempts: list[int] = []

    def handle(self: Job) -> None:
        attempts.append(current_job.attempt)
        raise ValueError

    bench.knows("demo", handle, backoff=0)
    bench.store.add("demo", due=AT_ONCE)

    bench.work()

    assert attempts == [1, 2, 3]


def test_a_job_that_closes_stderr_does_not_end_the_worker(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    closed = (tmp_path / "stderr").open("w")
    closed.close()
    handler = logging.StreamHandler(closed)
    logging.getLogger("flask_jobs").addHandler(handler)
    monkeypatch.setattr("sys.stderr", closed)
    bench.knows("demo", fail)
    bench.store.add("demo")

    reason = bench.work()

    logging.getLogger("flask_jobs").removeHandler(handler)
    assert reason is StopReason.EMPTY
    assert bench.signals() == ["job-processing", "job-released"]


@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="without timers there are no limits")
def test_a_time_limit_of_centuries_is_one(bench: Bench) -> None:
    bench.knows("demo", lambda self: None, timeout=1e11)
    bench.store.add("demo")

    bench.work()

    assert bench.signals() == ["job-processing", "job-processed"]
