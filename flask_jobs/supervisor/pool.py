"""A pool: the worker processes of a supervisor that have the same settings."""

from __future__ import annotations

import os
import socket
from collections import deque

from ..driver import Driver
from ..operations.notes.heartbeats import WorkerDeath, supervisor_key
from ..worker.settings import WorkSettings
from .autoscaler import Autoscaler
from .slots import ProcessSlot
from .worker_process import WorkerProcess


class Pool:
    """A pool's slots, numbered from `first_slot`, and its autoscaler. `position` is its index in the supervisor."""

    def __init__(self, settings: WorkSettings, driver: Driver, *, position: int, first_slot: int) -> None:
        self.settings = settings
        self.position = position
        self.slots = [ProcessSlot(first_slot + offset, settings=settings) for offset in range(settings.processes)]
        self.deaths: deque[tuple[float, WorkerDeath]] = deque(maxlen=10)
        """The most recent unexpected worker deaths, each with its monotonic time."""
        self.last_load: tuple[float, str] | None = None
        """When a worker last tried to load the app, and its error, which is empty if it succeeded."""
        self.may_have_jobs = False
        """Whether another pool has run a job, which may have dispatched jobs to this one."""
        self.autoscaler = None
        if settings.pool is not None:
            key = supervisor_key(socket.gethostname(), os.getpid(), position)
            self.autoscaler = Autoscaler(settings, settings.pool, driver, self.slots, key=key)

    @property
    def processes(self) -> list[WorkerProcess]:
        """The pool's worker processes, including those that are draining."""
        return [process for slot in self.slots for process in slot.processes]

    @property
    def desired_processes(self) -> int:
        """The target number of worker processes."""
        return sum(slot.needs_worker for slot in self.slots)

    @property
    def is_finished(self) -> bool:
        """Whether a worker has exited permanently, and no slot needs another one."""
        return any(slot.is_closed for slot in self.slots) and not self.desired_processes

    def reopen_if_needed(self) -> None:
        """With `--stop-when-empty`, start another worker if jobs may have arrived after the pool found none."""
        worker = self.settings.worker
        if self.may_have_jobs and self.is_finished and worker.stop_when_empty and not (worker.once or worker.max_jobs):
            slot = next(slot for slot in self.slots if slot.is_closed)
            self.may_have_jobs = slot.is_closed = slot.is_inactive = False
