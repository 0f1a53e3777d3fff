"""The CPU time that the library needs for each job without a store, on one core: `python -m benchmarks.executor`.

An empty job is run by the executor alone (verify, decode, app context, handle, decide), and by a whole worker on the
memory driver, which also reserves and settles the job. The job is dispatched to a driver that stores nothing, alone and
with `dispatch_many`. All measurements are repeated without signatures.
"""

from __future__ import annotations

import argparse
import os
import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from tempfile import TemporaryDirectory

from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import EXTENSION, AppState
from flask_jobs.driver.envelope import Counters, Envelope, Reservation
from flask_jobs.driver.pushes import Push, Pushed
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.execution.attempt_log import AttemptLog
from flask_jobs.execution.processor import HeldJob, ReservationProcessor
from flask_jobs.execution.runtime import WorkerRuntime
from flask_jobs.execution.timeouts import SignalTimer
from flask_jobs.scoreboard.scoreboard import RING_SIZE, MessageRing, Scoreboard
from flask_jobs.scoreboard.writer import ScoreboardWriter
from flask_jobs.worker.context import WorkerContext
from flask_jobs.worker.settings import WorkerSettings
from flask_jobs.worker.worker import Worker

from .app import create_app, nothing
from .app import jobs as queue
from .report import format_table

JOBS = 5_000
REPEATS = 5
QUEUE = "default"
RETRY_AFTER = 90.0

Measure = Callable[[AppState, int], float]
"""A function that runs a number of jobs, and returns the CPU time in seconds."""


def executor_alone(state: AppState, jobs: int) -> float:
    """Run each job with its time limit and its scoreboard entries, and decide its settlement."""
    held_jobs = [_held_job(envelope) for envelope in _envelopes(state, jobs)]
    with _scoreboard_writer() as scoreboard, SignalTimer() as timer:
        executor = state.executor(state.config.default)
        runner = ReservationProcessor(
            WorkerRuntime(MemoryDriver(), timer=timer, scoreboard=scoreboard), executor, jitter=random.random
        )
        began = time.process_time()
        for held_job in held_jobs:
            runner.run(held_job)
        return time.process_time() - began


def memory_driver(state: AppState, jobs: int) -> float:
    """Let a worker fetch, run and settle all jobs."""
    name = state.config.default
    driver = MemoryDriver(retry_after=RETRY_AFTER)
    driver.push([Push(envelope) for envelope in _envelopes(state, jobs)])
    with _scoreboard_writer() as writer:
        ring = MessageRing(bytearray(RING_SIZE))
        attempt_log = AttemptLog(lambda message: ring.write(message) or bool(ring.read()))
        context = WorkerContext(writer, attempt_log=attempt_log)
        settings = WorkerSettings(queues=(QUEUE,), stop_when_empty=True)
        executor = state.executor(name)
        worker = Worker(driver, executor, settings=settings, context=context)
        began = time.process_time()
        worker.run()
        return time.process_time() - began


def dispatch(state: AppState, jobs: int) -> float:
    """Dispatch the jobs one by one."""
    with _null_driver(state):
        began = time.process_time()
        for number in range(jobs):
            queue.dispatch(nothing(number, 0.0))
        return time.process_time() - began


def dispatch_many(state: AppState, jobs: int) -> float:
    """Dispatch all jobs in one call."""
    with _null_driver(state):
        began = time.process_time()
        queue.dispatch_many(nothing(number, 0.0) for number in range(jobs))
        return time.process_time() - began


MEASURES: dict[str, Measure] = {
    "executor alone": executor_alone,
    "worker on the memory driver": memory_driver,
    "dispatch": dispatch,
    "dispatch_many": dispatch_many,
}


def measured(jobs: int, repeats: int) -> dict[str, list[float]]:
    """The minimum of all repeats in µs of CPU time per job, for each measurement, with and without signatures."""
    with TemporaryDirectory(prefix="bench-") as folder:
        states = {"signed": _state(folder, sign=True), "JOBS_SIGN off": _state(folder, sign=False)}
        samples = {(kind, name): [0.0] * 0 for kind in states for name in MEASURES}
        for _ in range(repeats):  # interleaved, so that other load on the machine affects all measurements equally
            for kind, name in samples:
                samples[kind, name].append(1e6 * MEASURES[name](states[kind], jobs) / jobs)
    return {kind: [min(samples[kind, name]) for name in MEASURES] for kind in states}


def section(jobs: int = JOBS, repeats: int = REPEATS) -> str:
    """The results as a Markdown table."""
    cells = [[kind, *(f"{value:.1f}" for value in values)] for kind, values in measured(jobs, repeats).items()]
    return format_table([["µs of CPU for each job, without a store", *MEASURES], *cells])


def _state(folder: str, *, sign: bool) -> AppState:
    os.environ["BENCH_FOLDER"] = folder
    app = create_app(JOBS_SIGN=sign)
    state: AppState = app.extensions[EXTENSION]
    return state


def _envelopes(state: AppState, jobs: int) -> Iterator[Envelope]:
    for number in range(jobs):
        name, body = state.serializer.encode(nothing(number, 0.0))
        yield Envelope(new_id(), name, QUEUE, body)


def _held_job(envelope: Envelope) -> HeldJob:
    now = time.time()
    reservation = Reservation(envelope, Counters(attempts=1), new_id(), now, now)
    return HeldJob(reservation, time.monotonic() + RETRY_AFTER)


class _NullDriver(MemoryDriver):
    """Stores nothing."""

    def push(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Report the jobs as stored."""
        return [Pushed(push.envelope.id) for push in pushes]


@contextmanager
def _null_driver(state: AppState) -> Iterator[None]:
    """Within the block, dispatch to a driver that stores nothing."""
    driver = _NullDriver()
    with state.app.app_context(), state.connections.diverted(lambda settings, subject: driver):
        yield


@contextmanager
def _scoreboard_writer() -> Iterator[ScoreboardWriter]:
    """A scoreboard entry like that of a worker with a supervisor."""
    scoreboard, descriptor = Scoreboard.create(1)
    os.close(descriptor)
    try:
        yield scoreboard.writer(0)
    finally:
        scoreboard.close()


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=JOBS, help=f"how many jobs a repeat has (default {JOBS:,})")
    parser.add_argument("--repeats", type=int, default=REPEATS, help=f"number of repeats (default {REPEATS})")
    arguments = parser.parse_args()
    print(section(arguments.jobs, arguments.repeats))


if __name__ == "__main__":
    main()
