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
from tests.support.processes import wait_until
from tests.unit.support.worker_harness import Bench, fail, lost


def test_what_ended_well_is_settled_with_the_next_pop(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.add("demo")

    bench.work()

    assert bench.store.calls == ["pop", "exchange", "exchange"]


def test_everything_else_is_settled_at_once(bench: Bench) -> None:
    bench.knows("demo", fail)
    bench.store.add("demo")

    bench.work()

    assert bench.store.calls == ["pop", "settle", "pop"]
    assert bench.store.size("default") == Sizes(delayed=1)


def test_the_context_is_torn_down_before_anything_is_settled(bench: Bench) -> None:
    bench.knows("demo", lambda self: bench.store.calls.append("handle"))
    bench.app.on_cleanup = lambda: bench.store.calls.append("cleanup")
    bench.app.on_teardown = lambda: bench.store.calls.append("teardown")
    bench.store.add("demo")

    bench.work()

    assert bench.store.calls == ["pop", "handle", "cleanup", "teardown", "exchange"]


@pytest.mark.parametrize("ends_well", [True, False])
def test_a_stale_settlement_is_one_warning_and_changes_nothing(
    bench: Bench, ends_well: bool, caplog: pytest.LogCaptureFixture
) -> None:
    hooks: list[int] = []

    def handle(self: Job) -> None:
        bench.store.time += 91
        assert bench.store.pop(["default"], "successor", Room()).reservations
        if not ends_well:
            raise ValueError

    bench.knows("demo", handle, max_attempts=1, failed=lambda self, error: hooks.append(1))
    bench.store.add("demo")

    bench.work(renew=False)

    assert bench.signals() == ["job-processing", "settlement-lost"]
    (line,) = caplog.records
    facts = dict(bench.heard)["settlement-lost"]
    if ends_well:
        told = "settlement lost (ack): its lease had passed to another worker"
        assert (facts["operation"], facts["error"], line.exc_info) == ("ack", None, None)
    else:
        told = "settlement lost (fail): its lease had passed to another worker; the attempt had raised ValueError: "
        assert (facts["operation"], type(facts["error"])) == ("fail", ValueError)
        assert line.exc_info is not None
    assert line.levelno == logging.WARNING
    assert line.getMessage().endswith(told)
    assert hooks == []
    assert bench.store.count_failed() == 0
    assert bench.store.size("default") == Sizes(reserved=1)


def test_a_lost_reply_of_an_exchange_settles_once_and_runs_nothing_twice(bench: Bench) -> None:
    ran: list[str] = []
    bench.knows("demo", lambda self: ran.append(current_job.id))
    ids = [bench.store.add("demo"), bench.store.add("demo")]
    bench.store.after["exchange"] = [lost()]

    bench.work()

    assert ran == ids
    assert bench.signals() == ["job-processing", "job-processed"] * 2
    assert bench.store.size("default") == Sizes()


@pytest.mark.parametrize("error", [lost(), StoreRefused("disk full"), KeyError("a bug")])
def test_a_settlement_is_tried_again_with_its_outcome_kept(bench: Bench, error: Exception) -> None:
    ran: list[int] = []

    def handle(self: Job) -> None:
        ran.append(1)
        raise ValueError("boom")

    bench.knows("demo", handle, max_attempts=1)
    job_id = bench.store.add("demo")
    bench.store.before["settle"] = [error, error]

    bench.work()

    assert ran == [1]
    failed = bench.store.find_failed(job_id)
    assert failed is not None
    assert failed.error.message == "boom"
    assert bench.signals() == ["job-processing", "job-failed"]


def test_a_settlement_is_given_up_when_its_lease_is_over_and_the_worker_goes_on(
    live: Bench, caplog: pytest.LogCaptureFixture
) -> None:
    hooks: list[int] = []
    live.knows("demo", fail, max_attempts=1, failed=lambda self, error: hooks.append(1))
    live.store.add("demo")
    live.store.before["settle"] = [lost()] * 50

    reason = live.work(max_jobs=1)

    assert reason is StopReason.MAX_JOBS
    assert live.signals() == ["job-processing", "settlement-lost"]
    assert [record.levelno for record in caplog.records if "settlement lost" in record.getMessage()] == [logging.ERROR]
    assert hooks == []


def test_a_store_that_has_no_room_for_a_pop_is_told_alone_of_what_has_ended(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.before["exchange"] = [StoreRefused("disk full")]

    bench.work()

    assert bench.store.calls == ["pop", "exchange", "settle", "pop"]
    assert bench.signals() == ["job-processing", "job-processed"]
    assert bench.store.size("default") == Sizes()


def test_what_such_a_store_cannot_be_told_either_is_kept(bench: Bench) -> None:
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")
    bench.store.before["exchange"] = [StoreRefused("disk full")] * 2
    bench.store.before["settle"] = [StoreRefused("disk full"), lost()]

    bench.work()

    assert bench.store.calls == ["pop", "exchange", "settle", "exchange", "settle", "exchange"]
    assert bench.signals() == ["job-processing", "job-processed"]


def test_a_second_signal_gives_up_a_settlement_that_the_store_does_not_take(bench: Bench) -> None:
    def handle(self: Job) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        second.start()
        raise ValueError

    def signal_again() -> None:
        wait_until(lambda: "settle" in bench.store.calls)
        os.kill(os.getpid(), signal.SIGTERM)

    bench.knows("demo", handle)
    bench.store.add("demo")
    bench.store.before["settle"] = [lost()] * 1_000
    second = threading.Thread(target=signal_again)

    reason = bench.work()
    second.join()

    assert reason is StopReason.INTERRUPTED
    assert bench.signals() == ["job-processing", "settlement-lost"]
