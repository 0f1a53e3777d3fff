"""A job whose worker died runs alone, without blocking the other threads for long."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from flask_jobs.control import current_job
from flask_jobs.driver.envelope import NOW, Counters, Entry, Event, Release, Room
from flask_jobs.execution.timeouts import ThreadTimer
from flask_jobs.worker.isolation import SuspectGate
from flask_jobs.worker.settings import WorkerSettings
from flask_jobs.worker.worker import Worker
from tests.support.in_memory.worker_harness import WorkerHarness
from tests.support.processes import wait_until


class GatedWorkers:
    """Workers that share a gate. Each has one job, which runs until the test ends it."""

    def __init__(self, harness: WorkerHarness) -> None:
        self.gate = SuspectGate(max_wait=600)
        self.started: list[str] = []
        self.may_end: dict[str, threading.Event] = {}
        self.workers: dict[str, Worker] = {}
        self._threads: list[threading.Thread] = []
        self._harness = harness
        harness.register("demo", lambda job: self._handle())

    def add(self, *, is_suspect: bool) -> str:
        store, app, queue = self._harness.store, self._harness.app, f"queue-{len(self.workers)}"
        job_id = store.add("demo", queue=queue)
        if is_suspect:
            (held,) = store.pop([queue], job_id, Room()).reservations
            store.settle([Release(held, NOW, Counters(interruptions=1), Entry(Event.WORKER_DIED, held.now, 1, "died"))])
        self.may_end[job_id] = threading.Event()
        settings = WorkerSettings(queues=(queue,), stop_when_empty=True)
        worker = Worker(store, app.executor, settings=settings, timer=ThreadTimer(), gate=self.gate)
        self.workers[job_id] = worker
        self._threads.append(threading.Thread(target=worker.run))
        self._threads[-1].start()
        return job_id

    def start(self, *, is_suspect: bool) -> str:
        job_id = self.add(is_suspect=is_suspect)
        wait_until(lambda: job_id in self.started)
        return job_id

    def close(self) -> None:
        for may_end in self.may_end.values():
            may_end.set()
        for thread in self._threads:
            thread.join()

    def _handle(self) -> None:
        self.started.append(current_job.id)
        self.may_end[current_job.id].wait()


@pytest.fixture
def process(harness: WorkerHarness) -> Iterator[GatedWorkers]:
    workers = GatedWorkers(harness)
    yield workers
    workers.close()


def test_a_suspect_runs_after_the_running_jobs_and_before_new_ones(process: GatedWorkers) -> None:
    running = process.start(is_suspect=False)
    suspect = process.add(is_suspect=True)
    wait_until(process.gate.is_closed)
    new = process.add(is_suspect=False)
    assert process.started == [running]

    process.may_end[running].set()
    wait_until(lambda: suspect in process.started)
    assert process.started == [running, suspect]

    process.may_end[suspect].set()
    assert wait_until(lambda: new in process.started)


def test_a_waiting_suspect_is_returned_on_shutdown(process: GatedWorkers, harness: WorkerHarness) -> None:
    running = process.start(is_suspect=False)
    suspect = process.add(is_suspect=True)
    wait_until(process.gate.is_closed)

    process.workers[suspect].stop()

    assert wait_until(lambda: harness.store.size("queue-1").ready)
    assert process.started == [running]
    assert not process.gate.is_closed()


@pytest.mark.parametrize("is_suspect", [False, True])
def test_no_thread_waits_for_a_long_job(process: GatedWorkers, is_suspect: bool) -> None:
    process.gate.max_wait = 0.05
    process.start(is_suspect=is_suspect)

    other = process.add(is_suspect=not is_suspect)

    assert wait_until(lambda: other in process.started)


def test_a_suspect_behind_a_long_suspect_is_postponed_at_no_cost(process: GatedWorkers, harness: WorkerHarness) -> None:
    process.gate.max_wait = 0.05
    first = process.start(is_suspect=True)

    second = process.add(is_suspect=True)
    wait_until(lambda: harness.store.size("queue-1").delayed)

    stored = harness.store.find(second)
    assert stored is not None
    assert stored.counters == Counters(interruptions=1)
    assert process.started == [first]
