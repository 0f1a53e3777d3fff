"""A worker while the store is away."""

from __future__ import annotations

import logging
import time

import pytest

from flask_jobs.control import JobInterrupted, current_job
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import StoreRefused
from flask_jobs.job import Job
from flask_jobs.worker.stopping import StopReason
from tests.support.processes import wait_until
from tests.unit.support.worker_harness import Bench, aside, lost


def test_a_pop_that_fails_is_tried_again_and_logged_once(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.before["pop"] = [lost(), lost(), StoreRefused("locked")]

    reason = bench.work()

    assert reason is StopReason.EMPTY
    assert bench.store.size("default") == Sizes()
    lines = [record.getMessage() for record in caplog.records if record.name == "flask_jobs.worker.outage"]
    assert [" ".join(line.split()[:4]).rstrip(";,.") for line in lines] == [
        "The store is unavailable",
        "The store is available",
    ]


def test_a_lost_reply_is_recovered_before_the_next_pop_and_charges_nothing(bench: Bench) -> None:
    attempts: list[int] = []
    bench.knows("demo", lambda self: attempts.append(current_job.attempt))
    bench.store.add("demo")
    bench.store.after["pop"] = [lost()]

    bench.work()

    assert bench.store.calls == ["pop", "recover", "pop", "exchange"]
    assert attempts == [1]


def test_a_recovery_that_fails_is_tried_again(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.after["pop"] = [lost()]
    bench.store.before["recover"] = [lost()]

    bench.work()

    assert bench.store.calls == ["pop", "recover", "recover", "pop", "exchange"]


def test_a_stop_ends_the_pauses_of_an_outage(bench: Bench) -> None:
    bench.store.before["pop"] = [lost()] * 1_000
    thread, ends, stop = aside(bench)
    wait_until(lambda: len(bench.store.calls) >= 4)

    stop()
    thread.join(timeout=30)

    assert ends == [StopReason.SIGNAL]


def test_a_store_that_stays_away_ends_the_worker_after_the_limit_with_a_code_of_its_own(
    bench: Bench, caplog: pytest.LogCaptureFixture
) -> None:
    bench.store.before["pop"] = [lost()] * 1_000

    began = time.monotonic()
    reason = bench.work(give_up_after=0.5)

    assert reason is StopReason.STORE_AWAY
    assert reason.exit_code == 3
    assert time.monotonic() - began >= 0.5
    assert [record.getMessage()[:9] for record in caplog.records if record.levelno == logging.ERROR] == ["Giving up"]
    assert dict(bench.heard[-1][1])["reason"] == StopReason.STORE_AWAY.value


def test_outages_that_are_shorter_than_the_limit_do_not_add_up(bench: Bench) -> None:
    def handle(self: Job) -> None:
        bench.store.before["exchange"] = [lost(), lost()]  # answered after 0.3 s

    bench.knows("demo", handle)
    for _ in range(6):
        bench.store.add("demo")

    assert bench.work(give_up_after=1.5) is StopReason.EMPTY
    assert bench.store.size("default") == Sizes()


def test_a_finished_job_is_settled_when_the_store_comes_back_after_the_limit(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.before["exchange"] = [lost()] * 1_000
    bench.store.before["settle"] = [lost()]

    reason = bench.work(give_up_after=0.2)

    assert reason is StopReason.STORE_AWAY
    assert bench.signals() == ["job-processing", "job-processed"]
    assert bench.store.size("default") == Sizes()


def test_a_wait_that_fails_does_not_end_the_worker(bench: Bench) -> None:
    bench.store.before["wait"] = [lost()]

    assert bench.work(max_time=0.3, stop_when_empty=False, sleep=0.05) is StopReason.MAX_TIME
    assert bench.store.calls.count("wait") > 1


def test_a_logging_of_the_app_that_raises_changes_nothing_in_an_outage(
    bench: Bench, capfd: pytest.CaptureFixture[str]
) -> None:
    def cannot(record: logging.LogRecord) -> bool:
        raise KeyError("a bug of the application")

    ran: list[str] = []
    bench.knows("demo", lambda self: ran.append(current_job.id))
    ids = [bench.store.add("demo") for _ in range(2)]
    bench.store.before["pop"] = [lost(), lost()]
    logger = logging.getLogger("flask_jobs.worker.outage")
    logger.addFilter(cannot)

    try:
        reason = bench.work()
    finally:
        logger.removeFilter(cannot)

    assert reason is StopReason.EMPTY
    assert ran == ids
    assert bench.store.size("default") == Sizes()
    assert bench.store.calls.count("recover") == 2  # after the two that failed, and none after the one that did not
    assert "a bug of the application" in capfd.readouterr().err


def test_a_job_that_an_outage_interrupts_does_not_change_the_exit_code(bench: Bench) -> None:
    errors = [JobInterrupted("its record is unavailable")]

    def handle(self: Job) -> None:
        if errors:
            raise errors.pop()

    bench.knows("demo", handle)
    bench.store.add("demo")

    assert bench.work().exit_code == 0
    assert "job-interrupted" in bench.signals()
