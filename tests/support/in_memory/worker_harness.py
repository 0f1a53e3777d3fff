"""A harness for worker tests: an app, an in-memory store and a worker factory."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

from blinker import NamedSignal

from flask_jobs import events
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Envelope, Exchange, Popped, Reservation, Room, Settled, Settlement
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost
from flask_jobs.job import Job
from flask_jobs.worker.context import JobBudget, WorkerContext
from flask_jobs.worker.fetcher import Fetcher
from flask_jobs.worker.settings import WorkerSettings
from flask_jobs.worker.stopping import StopReason
from flask_jobs.worker.worker import Worker
from tests.support.processes import wait_until

from .app import App, job
from .values import NOW


class Store(MemoryDriver):
    """A memory driver with a settable clock, a call log and injectable failures.

    `before[call]` holds errors to raise instead of the call, simulating a request that never arrived. `after[call]`
    holds errors to raise after it, simulating a lost reply.
    """

    def __init__(self, *, retry_after: float = 90.0, now: Callable[[], float] | None = None) -> None:
        self.time = NOW
        super().__init__(retry_after=retry_after, now=now or (lambda: self.time))
        self.calls: list[str] = []
        self.before: dict[str, list[Exception]] = {}
        self.after: dict[str, list[Exception]] = {}
        self.waits: list[float] = []

    def add(self, name: str, *, queue: str = "default", **options: Any) -> str:
        """Push a job of this name and return its id."""
        job_id = new_id()
        self.push([Push(Envelope(job_id, name, queue, "{}.signature"), **options)])
        return job_id

    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        return self._called("pop", lambda: super(Store, self).pop(queues, token, room))

    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        return self._called("settle", lambda: super(Store, self).settle(settlements))

    def exchange(self, settlements: Sequence[Settlement], queues: Sequence[str], token: str, room: Room) -> Exchange:
        def both() -> Exchange:
            settled = super(Store, self).settle(settlements)
            return Exchange(settled, super(Store, self).pop(queues, token, room))

        return self._called("exchange", both)

    def recover(self, token: str, keep: Any = ()) -> int:
        return self._called("recover", lambda: super(Store, self).recover(token, keep))

    def held(self, token: str) -> list[Reservation]:
        return self._called("held", lambda: super(Store, self).held(token))

    def renew(self, reservations: Any) -> Any:
        return self._called("renew", lambda: super(Store, self).renew(reservations))

    def wait(self, queues: Sequence[str], *, timeout: float, stopping: Callable[[], bool]) -> None:
        self.waits.append(timeout)
        self._called("wait", lambda: super(Store, self).wait(queues, timeout=timeout, stopping=stopping))

    def _called(self, name: str, call: Callable[[], Any]) -> Any:
        self.calls.append(name)
        self._fail(self.before, name)
        result = call()
        self._fail(self.after, name)
        return result

    def _fail(self, planned: dict[str, list[Exception]], name: str) -> None:
        if planned.get(name):
            raise planned[name].pop(0)


def connection_lost() -> ConnectionLost:
    return ConnectionLost("The store did not answer.")


class WorkerHarness:
    """An app and a store for worker tests. Records the signals sent as pairs of name and keyword arguments."""

    def __init__(self, **options: Any) -> None:
        self.app = App()
        self.store = Store(**options)
        self.received: list[tuple[str, dict[str, Any]]] = []
        self._listening = ExitStack()

    def __enter__(self) -> WorkerHarness:
        for signal in vars(events).values():
            if isinstance(signal, NamedSignal):
                self._listening.enter_context(signal.connected_to(self._receiver(signal.name), sender=self.app))
        return self

    def __exit__(self, *exception: object) -> None:
        self._listening.close()

    def register(self, name: str, handle: Callable[..., object], **members: Any) -> Job:
        """Register a job whose body is `handle`."""
        instance = job(handle, **members)
        self.app.jobs[name] = lambda: instance
        return instance

    def worker(
        self,
        *,
        context: WorkerContext | None = None,
        budget: JobBudget | None = None,
        fetcher: Fetcher | None = None,
        **settings: Any,
    ) -> Worker:
        """Create a worker that by default stops when no job is due."""
        settings = {"queues": ("default",), "stop_when_empty": True, **settings}
        return Worker(
            self.store,
            self.app.executor,
            settings=WorkerSettings(**settings),
            jitter=lambda: 1.0,
            context=context,
            budget=budget,
            fetcher=fetcher,
        )

    def work(self, **settings: Any) -> StopReason:
        """Create a worker and run it until it stops."""
        return self.worker(**settings).run()

    def work_until(self, condition: Callable[[], object], **settings: Any) -> None:
        """Run a worker until the condition holds, and check that it has not stopped by itself."""
        thread, _, stop = start_in_thread(self, **settings)
        try:
            wait_until(condition, what="the worker to meet the condition")
            assert thread.is_alive()
        finally:
            stop()
            thread.join()

    def signals(self) -> list[str]:
        """The names of the job signals received, in order."""
        return [name for name, _ in self.received if not name.startswith("worker")]

    def _receiver(self, name: str) -> Callable[..., None]:
        def receive(sender: object, **facts: Any) -> None:
            self.received.append((name, facts))

        return receive


def fail(self: Job) -> None:
    raise ValueError("boom")


def start_in_thread(
    harness: WorkerHarness, **settings: object
) -> tuple[threading.Thread, list[StopReason], Callable[[], None]]:
    """Start a worker in a thread. Return the thread, a list that receives its stop reason, and a stop function."""
    worker = harness.worker(stop_when_empty=False, **settings)
    stop_reasons: list[StopReason] = []
    thread = threading.Thread(target=lambda: stop_reasons.append(worker.run()))
    thread.start()
    return thread, stop_reasons, worker.stop
