"""What signals do to a worker, and what a job can do to its signals."""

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
from tests.unit.support.worker_harness import Bench


def told(signal_number: int) -> Callable[[Job], None]:
    return lambda self: os.kill(os.getpid(), signal_number)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGQUIT])
def test_a_signal_ends_it_after_its_current_job(bench: Bench, number: int) -> None:
    finished: list[int] = []

    def handle(self: Job) -> None:
        os.kill(os.getpid(), number)
        finished.append(1)
        assert current_job.stopping

    bench.knows("demo", handle)
    bench.store.add("demo")
    bench.store.add("demo")

    reason = bench.work()

    assert reason is StopReason.SIGNAL
    assert reason.exit_code == 0
    assert finished == [1]
    assert bench.store.size("default") == Sizes(ready=1)


def test_a_second_signal_cuts_the_job_short_uncharged_and_at_once_available(bench: Bench) -> None:
    ended: list[str] = []

    def handle(self: Job) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(30)
        finally:
            ended.append("finally")

    bench.knows("demo", handle)
    job_id = bench.store.add("demo")
    began = clock.monotonic()

    reason = bench.work()

    assert reason is StopReason.INTERRUPTED
    assert reason.exit_code != 0
    assert ended == ["finally"]
    assert clock.monotonic() - began < 30
    stored = bench.store.find(job_id)
    assert stored is not None
    assert (stored.counters.attempts, stored.counters.interruptions) == (0, 1)
    assert bench.store.size("default") == Sizes(ready=1)
    assert bench.signals() == ["job-processing", "job-interrupted", "job-released"]


def test_the_handlers_from_before_are_given_back(bench: Bench) -> None:
    numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGALRM)
    before = [signal.getsignal(number) for number in numbers]
    bench.knows("demo", lambda self: None)
    bench.store.add("demo")

    bench.work()

    assert [signal.getsignal(number) for number in numbers] == before


def test_a_process_forked_by_a_job_dies_of_a_signal_as_usual(bench: Bench) -> None:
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

    bench.knows("demo", handle)
    bench.store.add("demo")

    bench.work()

    assert statuses == [-signal.SIGTERM]


def ignoring(self: Job) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)


def blocking(self: Job) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


@pytest.mark.parametrize("deafen", [ignoring, blocking])
def test_a_job_that_shuts_signals_out_does_not_keep_the_worker_from_stopping(
    bench: Bench, deafen: Callable[[Job], None]
) -> None:
    bench.knows("deafen", deafen)
    bench.knows("stop", told(signal.SIGTERM))
    for name in ("deafen", "stop", "stop"):
        bench.store.add(name)

    reason = bench.work()

    assert reason is StopReason.SIGNAL
    assert bench.store.size("default") == Sizes(ready=1)
