"""When the results of jobs reach the store, and what happens if they do not."""

from __future__ import annotations

import logging
import os
import signal
import threading

import pytest

from flask_jobs.control import current_job
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import StoreRefused
from flask_jobs.job import Job
from flask_jobs.worker.stopping import StopReason
from tests.support.in_memory.worker_harness import WorkerHarness, connection_lost, fail
from tests.support.processes import wait_until


def test_success_is_settled_with_the_next_pop(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.add("demo")

    harness.work()

    assert harness.store.calls == ["pop", "exchange", "exchange"]


def test_error_is_settled_immediately(harness: WorkerHarness) -> None:
    harness.register("demo", fail)
    harness.store.add("demo")

    harness.work()

    assert harness.store.calls == ["pop", "settle", "pop"]
    assert harness.store.size("default") == Sizes(delayed=1)


def test_the_context_is_torn_down_before_anything_is_settled(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: harness.store.calls.append("handle"))
    harness.app.on_cleanup = lambda: harness.store.calls.append("cleanup")
    harness.app.on_teardown = lambda: harness.store.calls.append("teardown")
    harness.store.add("demo")

    harness.work()

    assert harness.store.calls == ["pop", "handle", "cleanup", "teardown", "exchange"]


@pytest.mark.parametrize("succeeds", [True, False])
def test_stale_settlement_logs_one_warning_and_has_no_effect(
    harness: WorkerHarness, succeeds: bool, caplog: pytest.LogCaptureFixture
) -> None:
    hooks: list[int] = []

    def handle(self: Job) -> None:
        harness.store.time += 91
        assert harness.store.pop(["default"], "successor", Room()).reservations
        if not succeeds:
            raise ValueError

    harness.register("demo", handle, max_attempts=1, failed=lambda self, error: hooks.append(1))
    harness.store.add("demo")

    harness.work(renew=False)

    assert harness.signals() == ["job-processing", "settlement-lost"]
    (line,) = caplog.records
    facts = dict(harness.received)["settlement-lost"]
    if succeeds:
        message = "settlement lost (ack): its lease had passed to another worker"
        assert (facts["operation"], facts["error"], line.exc_info) == ("ack", None, None)
    else:
        message = "settlement lost (fail): its lease had passed to another worker; the attempt had raised ValueError: "
        assert (facts["operation"], type(facts["error"])) == ("fail", ValueError)
        assert line.exc_info is not None
    assert line.levelno == logging.WARNING
    assert line.getMessage().endswith(message)
    assert hooks == []
    assert harness.store.count_failed() == 0
    assert harness.store.size("default") == Sizes(reserved=1)


def test_lost_exchange_reply_settles_once_and_runs_nothing_twice(harness: WorkerHarness) -> None:
    ran: list[str] = []
    harness.register("demo", lambda self: ran.append(current_job.id))
    ids = [harness.store.add("demo"), harness.store.add("demo")]
    harness.store.after["exchange"] = [connection_lost()]

    harness.work()

    assert ran == ids
    assert harness.signals() == ["job-processing", "job-processed"] * 2
    assert harness.store.size("default") == Sizes()


@pytest.mark.parametrize("error", [connection_lost(), StoreRefused("disk full"), KeyError("a bug")])
def test_settlement_is_retried_with_the_same_outcome(harness: WorkerHarness, error: Exception) -> None:
    ran: list[int] = []

    def handle(self: Job) -> None:
        ran.append(1)
        raise ValueError("boom")

    harness.register("demo", handle, max_attempts=1)
    job_id = harness.store.add("demo")
    harness.store.before["settle"] = [error, error]

    harness.work()

    assert ran == [1]
    failed = harness.store.find_failed(job_id)
    assert failed is not None
    assert failed.error.message == "boom"
    assert harness.signals() == ["job-processing", "job-failed"]


def test_settlement_is_abandoned_when_the_lease_expires(
    realtime: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    hooks: list[int] = []
    realtime.register("demo", fail, max_attempts=1, failed=lambda self, error: hooks.append(1))
    realtime.store.add("demo")
    realtime.store.before["settle"] = [connection_lost()] * 50

    reason = realtime.work(max_jobs=1)

    assert reason is StopReason.MAX_JOBS
    assert realtime.signals() == ["job-processing", "settlement-lost"]
    assert [record.levelno for record in caplog.records if "settlement lost" in record.getMessage()] == [logging.ERROR]
    assert hooks == []


def test_rejected_exchange_falls_back_to_a_separate_settle(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.before["exchange"] = [StoreRefused("disk full")]

    harness.work()

    assert harness.store.calls == ["pop", "exchange", "settle", "pop"]
    assert harness.signals() == ["job-processing", "job-processed"]
    assert harness.store.size("default") == Sizes()


def test_results_are_kept_when_the_fallback_settle_also_fails(harness: WorkerHarness) -> None:
    harness.register("demo", lambda self: None)
    harness.store.add("demo")
    harness.store.before["exchange"] = [StoreRefused("disk full")] * 2
    harness.store.before["settle"] = [StoreRefused("disk full"), connection_lost()]

    harness.work()

    assert harness.store.calls == ["pop", "exchange", "settle", "exchange", "settle", "exchange"]
    assert harness.signals() == ["job-processing", "job-processed"]


def test_second_signal_abandons_a_failing_settlement(harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.worker.signals.SAME_REQUEST_SECONDS", 0)

    def handle(self: Job) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        second.start()
        raise ValueError

    def signal_again() -> None:
        wait_until(lambda: "settle" in harness.store.calls)
        os.kill(os.getpid(), signal.SIGTERM)

    harness.register("demo", handle)
    harness.store.add("demo")
    harness.store.before["settle"] = [connection_lost()] * 1_000
    second = threading.Thread(target=signal_again)

    reason = harness.work()
    second.join()

    assert reason is StopReason.INTERRUPTED
    assert harness.signals() == ["job-processing", "settlement-lost"]
