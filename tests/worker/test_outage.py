"""Worker behavior during a store outage."""

from __future__ import annotations

import logging
import time

import pytest

from flask_jobs.control import JobInterrupted, current_job
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import StoreRefused
from flask_jobs.job import Job
from flask_jobs.worker.stopping import StopReason
from tests.support.in_memory.worker_harness import WorkerHarness, connection_lost, start_in_thread
from tests.support.processes import wait_until


def test_failed_pop_is_retried_and_logged_once(harness: WorkerHarness, caplog: pytest.LogCaptureFixture) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.before["pop"] = [connection_lost(), connection_lost(), StoreRefused("locked")]

    reason = harness.work()

    assert reason is StopReason.EMPTY
    assert harness.store.size("default") == Sizes()
    lines = [record.getMessage() for record in caplog.records if record.name == "flask_jobs.worker.outage"]
    assert [" ".join(line.split()[:4]).rstrip(";,.") for line in lines] == [
        "The store is unavailable",
        "The store is available",
    ]


def test_lost_pop_reply_is_recovered_without_using_an_attempt(harness: WorkerHarness) -> None:
    attempts: list[int] = []
    harness.register("demo", lambda self: attempts.append(current_job.attempt))
    harness.store.add("demo")
    harness.store.after["pop"] = [connection_lost()]

    harness.work()

    assert harness.store.calls == ["pop", "recover", "pop", "exchange"]
    assert attempts == [1]


def test_failed_recovery_is_retried(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.after["pop"] = [connection_lost()]
    harness.store.before["recover"] = [connection_lost()]

    harness.work()

    assert harness.store.calls == ["pop", "recover", "recover", "pop", "exchange"]


def test_stop_interrupts_the_outage_backoff(harness: WorkerHarness) -> None:
    harness.store.before["pop"] = [connection_lost()] * 1_000
    thread, stop_reasons, stop = start_in_thread(harness)
    wait_until(lambda: len(harness.store.calls) >= 4)

    stop()
    thread.join(timeout=30)

    assert stop_reasons == [StopReason.SIGNAL]


def test_a_worker_exits_with_code_3_if_an_outage_exceeds_give_up_after(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.store.before["pop"] = [connection_lost()] * 1_000

    began = time.monotonic()
    reason = harness.work(give_up_after=0.5)

    assert reason is StopReason.STORE_UNAVAILABLE
    assert reason.exit_code == 3
    assert time.monotonic() - began >= 0.5
    assert [record.getMessage()[:9] for record in caplog.records if record.levelno == logging.ERROR] == ["Giving up"]
    assert dict(harness.received[-1][1])["reason"] == StopReason.STORE_UNAVAILABLE.value


def test_separate_short_outages_do_not_add_up_towards_give_up_after(harness: WorkerHarness) -> None:
    def handle(self: Job) -> None:
        harness.store.before["exchange"] = [connection_lost(), connection_lost()]  # the store responds after 0.3 s

    harness.register("demo", handle)
    for _ in range(6):
        harness.store.add("demo")

    assert harness.work(give_up_after=1.5) is StopReason.EMPTY
    assert harness.store.size("default") == Sizes()


def test_a_finished_job_is_settled_if_the_store_recovers_while_the_worker_is_giving_up(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.before["exchange"] = [connection_lost()] * 1_000
    harness.store.before["settle"] = [connection_lost()]

    reason = harness.work(give_up_after=0.2)

    assert reason is StopReason.STORE_UNAVAILABLE
    assert harness.signals() == ["job-processing", "job-processed"]
    assert harness.store.size("default") == Sizes()


def test_failed_wait_does_not_stop_the_worker(harness: WorkerHarness) -> None:
    harness.store.before["wait"] = [connection_lost()]

    harness.work_until(lambda: harness.store.calls.count("wait") > 1, sleep=0.05)

    assert harness.store.before["wait"] == []


def test_logging_errors_do_not_affect_outage_handling(
    harness: WorkerHarness, capfd: pytest.CaptureFixture[str]
) -> None:
    def broken_filter(record: logging.LogRecord) -> bool:
        raise KeyError("a bug of the application")

    ran: list[str] = []
    harness.register("demo", lambda self: ran.append(current_job.id))
    ids = [harness.store.add("demo") for _ in range(2)]
    harness.store.before["pop"] = [connection_lost(), connection_lost()]
    logger = logging.getLogger("flask_jobs.worker.outage")
    logger.addFilter(broken_filter)

    try:
        reason = harness.work()
    finally:
        logger.removeFilter(broken_filter)

    assert reason is StopReason.EMPTY
    assert ran == ids
    assert harness.store.size("default") == Sizes()
    assert harness.store.calls.count("recover") == 2  # once after each failed pop, and not after the successful one
    assert "a bug of the application" in capfd.readouterr().err


def test_job_interrupted_by_an_outage_does_not_change_the_exit_code(harness: WorkerHarness) -> None:
    errors = [JobInterrupted("its record is unavailable")]

    def handle(self: Job) -> None:
        if errors:
            raise errors.pop()

    harness.register("demo", handle)
    harness.store.add("demo")

    assert harness.work().exit_code == 0
    assert "job-interrupted" in harness.signals()
