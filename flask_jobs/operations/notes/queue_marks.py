"""Expiring marks on the queues being served, which cover the queues that no heartbeat lists."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from ... import clock
from ..._internal.threads import PeriodicThread, RunsPeriodically
from ...driver.locks import Store, Tally
from ...errors import ConnectionLost, StoreRefused

MARK_SECONDS = 60.0
"""The maximum time, in seconds, that a queue still counts as served after its last worker is killed."""

# Seconds between marks.
_MARK_INTERVAL = MARK_SECONDS / 4

# Tolerance for a counter's expiry, which a backend may recompute. Successive counters are `MARK_SECONDS` apart.
_EXPIRY_TOLERANCE = 1.0


class Marks:
    """Marks queues as served by one command. Each mark increments a shared counter, so it can be removed separately.

    Workers of earlier releases increment the same counters but never decrement them.
    """

    def __init__(self, backend: Store) -> None:
        self._backend = backend
        # Maps each key to the counter's expiry and the amount that this command has added.
        self._added: dict[str, tuple[float, int]] = {}

    def add(self, queue: str) -> None:
        """Mark the queue as served by a live worker."""
        first, second = _keys(queue)
        # A counter's expiry cannot be extended, so a second counter starts halfway through the first.
        if self._add(first).left < MARK_SECONDS / 2:
            self._add(second)

    def remove(self) -> None:
        """Remove this command's marks."""
        while self._added:
            key, (ends, added) = self._added.popitem()
            if abs(self._backend.tally(key, 0, seconds=MARK_SECONDS).ends - ends) > _EXPIRY_TOLERANCE:
                continue  # our counter has expired; the current one belongs to other commands
            if self._backend.tally(key, -added, seconds=MARK_SECONDS).count < 0:
                self._backend.clear(key)  # the counter expired between the two calls

    def _add(self, key: str) -> Tally:
        tally = self._backend.tally(key, seconds=MARK_SECONDS)
        ends, added = self._added.get(key, (0.0, 0))
        self._added[key] = tally.ends, added + 1 if abs(tally.ends - ends) <= _EXPIRY_TOLERANCE else 1
        return tally


def is_served(backend: Store, queue: str) -> bool:
    """Whether a live worker serves the queue, or its last worker was killed within the past minute."""
    return queue in served(backend, [queue])


def served(backend: Store, queues: Collection[str]) -> set[str]:
    """Return the queues that a live worker serves, or whose last worker was killed within the last minute."""
    counts = backend.counts([key for queue in queues for key in _keys(queue)])
    return {queue for queue in queues if any(counts[key] > 0 for key in _keys(queue))}


class QueueHeartbeat(RunsPeriodically):
    """Marks queues as served while `is_serving()` is true. Uses a thread, because the backend may be slow."""

    def __init__(
        self, backend: Store, queues: Callable[[], Sequence[str]], is_serving: Callable[[], bool] = lambda: True
    ) -> None:
        self._is_serving = is_serving
        self._marks = Marks(backend)
        self._queues = queues
        self._marked: set[str] = set()
        self._mark_at = float("-inf")
        self._thread = PeriodicThread(
            self._update,
            every=1.0,
            name="queue-heartbeat",
            problem="Could not mark queues as served",
            at_once=True,
            at_end=self._unmark,
        )

    def _update(self) -> None:
        if not self._is_serving():
            self._mark_at = float("-inf")
            self._unmark()
            return
        if clock.monotonic() >= self._mark_at:
            self._mark_at = clock.monotonic() + _MARK_INTERVAL
            self._marked.clear()
        self._mark()

    def _mark(self) -> None:
        unmarked = [queue for queue in self._queues() if queue not in self._marked]
        self._marked.update(unmarked)  # a failed mark is retried at the normal interval
        with suppress(ConnectionLost, StoreRefused):  # the workers log outages
            for queue in unmarked:
                self._marks.add(queue)

    def _unmark(self) -> None:
        with suppress(ConnectionLost, StoreRefused):
            self._marks.remove()


def _keys(queue: str) -> tuple[str, str]:
    return f"workers/serve/1/{queue}", f"workers/serve/2/{queue}"
