"""Marks in the store which queues have a living worker. The marks of a killed worker expire within a minute."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from .. import clock
from ..background import PeriodicThread, RunsPeriodically
from ..errors import ConnectionLost, StoreRefused
from ..store import Store, Tally

MARK_SECONDS = 60.0
"""How long a queue counts as served, at most, after its last worker was killed."""

# Seconds between two marks, and how long the end of the block waits until the marks are removed.
_MARK_EVERY = MARK_SECONDS / 4

# Two counts of one key end at least `MARK_SECONDS` apart. A store may compute the end of a count again at each call.
_SAME_END = 1.0


class Marks:
    """The marks of one command. Each is an addition to a count, so that they can be taken back without those of others.

    Workers of earlier releases mark the same counts, and do not take their marks back.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        # By key: when the count ends, and how much of it was added here.
        self._added: dict[str, tuple[float, int]] = {}

    def add(self, queue: str) -> None:
        """Mark the queue as served by a living worker."""
        first, second = _keys(queue)
        # The end of a count in the store cannot be postponed, so a second count begins halfway through the first.
        if self._add(first).left < MARK_SECONDS / 2:
            self._add(second)

    def remove(self) -> None:
        """Take the marks back, because the workers have stopped."""
        while self._added:
            key, (ends, added) = self._added.popitem()
            if abs(self._store.tally(key, 0, seconds=MARK_SECONDS).ends - ends) > _SAME_END:
                continue  # the count has expired, and the present one is that of others
            if self._store.tally(key, -added, seconds=MARK_SECONDS).count < 0:
                self._store.clear(key)  # the count has expired between the two calls

    def _add(self, key: str) -> Tally:
        tally = self._store.tally(key, seconds=MARK_SECONDS)
        ends, added = self._added.get(key, (0.0, 0))
        self._added[key] = tally.ends, added + 1 if abs(tally.ends - ends) <= _SAME_END else 1
        return tally


def is_served(store: Store, queue: str) -> bool:
    """Whether a living worker serves the queue, or one was killed within the last minute."""
    return queue in served(store, [queue])


def served(store: Store, queues: Collection[str]) -> set[str]:
    """Return those queues that a living worker serves, or whose last one was killed within the last minute."""
    counts = store.counts([key for queue in queues for key in _keys(queue)])
    return {queue for queue in queues if any(counts[key] > 0 for key in _keys(queue))}


class Presence(RunsPeriodically):
    """Within the block, marks the queues as served, in a thread of its own because the store may answer slowly.

    The marks are removed as soon as `is_serving` returns false.
    """

    def __init__(self, store: Store, queues: Sequence[str], is_serving: Callable[[], bool] = lambda: True) -> None:
        self._is_serving = is_serving
        self._marks = Marks(store)
        self._queues = queues
        self._mark_at = float("-inf")
        self._thread = PeriodicThread(
            self._update,
            every=1.0,
            name="presence",
            problem="Could not mark queues as served",
            at_once=True,
            at_end=self._unmark,
        )

    def _update(self) -> None:
        if not self._is_serving():
            self._mark_at = float("-inf")
            self._unmark()
        elif clock.monotonic() >= self._mark_at:
            self._mark_at = clock.monotonic() + _MARK_EVERY
            self._mark()

    def _mark(self) -> None:
        with suppress(ConnectionLost, StoreRefused):  # the workers log that the store is away
            for queue in self._queues:
                self._marks.add(queue)

    def _unmark(self) -> None:
        with suppress(ConnectionLost, StoreRefused):
            self._marks.remove()


def _keys(queue: str) -> tuple[str, str]:
    return f"workers/serve/1/{queue}", f"workers/serve/2/{queue}"
