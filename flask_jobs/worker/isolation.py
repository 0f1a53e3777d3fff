"""Runs a job alone in its process if its worker died, so that a second death identifies the job that causes it.

Such a job is a suspect: see `policy.is_suspect`. Two suspects never run concurrently in one process.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from enum import Enum, auto

from .. import clock

MAX_WAIT = 30.0
"""Once a job has run for this many seconds, the other threads no longer wait for it."""

# How often a waiting suspect checks whether it may start, in seconds.
_CHECK_EVERY = 0.02


class SuspectTurn(Enum):
    """How a suspect's wait ended. It is postponed if another suspect is taking too long."""

    GRANTED = auto()
    POSTPONED = auto()
    CANCELLED = auto()


class SuspectGate:
    """Decides when the workers of one process may start the jobs that they have fetched.

    A worker calls `enter` or `enter_alone`, and then `leave` whatever the result.
    """

    def __init__(self, max_wait: float = MAX_WAIT) -> None:
        self.max_wait = max_wait
        self._changed = threading.Condition()
        # When each worker started its current jobs.
        self._started_at: dict[object, float] = {}
        # The workers that hold a suspect, in order of arrival. Only the first may run it.
        self._suspects: list[object] = []

    def is_closed(self) -> bool:
        """Whether ordinary jobs must not start, because a suspect is running alone or is about to."""
        if not self._suspects:
            return False
        with self._changed:
            return bool(self._suspects) and not self._is_long_running(self._suspects[0])

    def enter(self, worker: object) -> bool:
        """Return whether the worker may start ordinary jobs."""
        # Each side registers before it checks for the other, so ordinary jobs need no lock.
        self._started_at[worker] = clock.monotonic()
        return not self.is_closed()

    def enter_alone(self, worker: object, *, is_cancelled: Callable[[], bool]) -> SuspectTurn:
        """Close the gate, and wait for the jobs of the other workers to end."""
        with self._changed:
            self._suspects.append(worker)
        while not is_cancelled():
            with self._changed:
                first = self._suspects[0]
                if first is worker and all(map(self._is_long_running, self._started_at.copy())):
                    self._started_at[worker] = clock.monotonic()
                    return SuspectTurn.GRANTED
                if self._is_long_running(first):
                    return SuspectTurn.POSTPONED
                self._changed.wait(_CHECK_EVERY)
        return SuspectTurn.CANCELLED

    def leave(self, worker: object) -> None:
        """Record that the worker is neither running jobs nor waiting to."""
        self._started_at.pop(worker, None)
        if self._suspects:
            with self._changed:
                if worker in self._suspects:
                    self._suspects.remove(worker)
                self._changed.notify_all()

    def _is_long_running(self, worker: object) -> bool:
        started_at = self._started_at.get(worker)
        return started_at is not None and clock.monotonic() - started_at >= self.max_wait
