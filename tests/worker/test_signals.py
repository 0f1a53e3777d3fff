"""How a worker handles OS signals, including when a job changes their handlers."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable

import pytest

from flask_jobs import clock
from flask_jobs.control import current_job
from flask_jobs.driver.stored import Sizes
from flask_jobs.job import Job
from flask_jobs.worker.stopping import StopReason
from tests.support.in_memory.worker_harness import WorkerHarness


def sending(signal_number: int) -> Callable[[Job], None]:
    return lambda self: os.kill(os.getpid(), signal_number)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGQUIT])
def test_signal_stops_the_worker_after_its_current_job(harness: WorkerHarness, number: int) -> None:
    finished: list[int] = []

    def handle(self: Job) -> None:
        os.kill(os.getpid(), number)
        finished.append(1)
        assert current_job.stopping

    harness.register("demo", handle)
    harness.store.add("demo")
    harness.store.add("demo")

    reason = harness.work()

    assert reason is StopReason.SIGNAL
    assert reason.exit_code == 0
    assert finished == [1]
    assert harness.store.size("default") == Sizes(ready=1)


def test_second_signal_interrupts_and_requeues_the_job_without_using_an_attempt(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_jobs.worker.signals.SAME_REQUEST_SECONDS", 0)

    ended: list[str] = []

    def handle(self: Job) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(30)
        finally:
            ended.append("finally")

    harness.register("demo", handle)
    job_id = harness.store.add("demo")
    began = clock.monotonic()

    reason = harness.work()

    assert reason is StopReason.INTERRUPTED
    assert reason.exit_code != 0
    assert ended == ["finally"]
    assert clock.monotonic() - began < 30
    stored = harness.store.find(job_id)
    assert stored is not None
    assert (stored.counters.attempts, stored.counters.interruptions) == (0, 1)
    assert harness.store.size("default") == Sizes(ready=1)
    assert harness.signals() == ["job-processing", "job-interrupted", "job-released"]


def test_previous_signal_handlers_are_restored(harness: WorkerHarness) -> None:
    numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGALRM)
    before = [signal.getsignal(number) for number in numbers]
    harness.register("demo", lambda self: None)
    harness.store.add("demo")

    harness.work()

    assert [signal.getsignal(number) for number in numbers] == before


def test_process_forked_by_a_job_has_default_signal_handling(harness: WorkerHarness) -> None:
    statuses: list[int] = []

    def handle(self: Job) -> None:
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:  # pragma: no cover - in the child
            os.write(writer, b"!")
            time.sleep(10)
            os._exit(0)
        os.read(reader, 1)
        os.kill(child, signal.SIGTERM)
        statuses.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

    harness.register("demo", handle)
    harness.store.add("demo")

    harness.work()

    assert statuses == [-signal.SIGTERM]


def ignoring(self: Job) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)


def blocking(self: Job) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


@pytest.mark.parametrize("deafen", [ignoring, blocking])
def test_job_that_ignores_or_blocks_signals_does_not_prevent_shutdown(
    harness: WorkerHarness, deafen: Callable[[Job], None]
) -> None:
    harness.register("deafen", deafen)
    harness.register("stop", sending(signal.SIGTERM))
    for name in ("deafen", "stop", "stop"):
        harness.store.add(name)

    reason = harness.work()

    assert reason is StopReason.SIGNAL
    assert harness.store.size("default") == Sizes(ready=1)
