"""Decides how many jobs a process prefetches from its broker, and when."""

from __future__ import annotations

from collections.abc import Sequence

from ... import clock
from ...driver.envelope import Reservation
from .receiver import MIN_CHUNK_SIZE

MAX_CHUNK_SIZE = 500
"""The maximum number of messages in one chunk."""

# Thresholds in seconds. The chunk size grows if workers consume a chunk in less than `_GROW_BELOW`, and shrinks if they
# take longer than `_SHRINK_ABOVE`.
_GROW_BELOW, _SHRINK_ABOVE = 0.5, 2.0

# From this chunk size up, workers are fast enough that the next chunk is prefetched before the store runs empty.
_REFILL_THRESHOLD = 4 * MIN_CHUNK_SIZE

# How often to poll queues with a higher priority than the one being worked on, in seconds.
_PRIORITY_POLL_INTERVAL = 1.0

# How often to poll while the broker is empty and the store is not, in seconds.
_EMPTY_POLL_INTERVAL = 0.05


class Prefetcher:
    """Keeps slightly more jobs in the store than this process's workers consume.

    The remaining jobs stay in the broker, where metrics and autoscalers can see them. `total` counts all prefetched
    jobs. Threads may share an instance, because its counts need not be exact.
    """

    def __init__(self) -> None:
        self.chunk_size = MIN_CHUNK_SIZE
        self.total = 0
        self._left = 0
        self._taken_at = self._poll_at = self._refill_at = self._priority_polled_at = float("-inf")
        self._higher_priority: Sequence[str] = ()

    def next_poll(self, queues: Sequence[str], limit: int) -> tuple[Sequence[str], int]:
        """Return the broker queues to poll before a pop of up to `limit` jobs, and how many jobs to request.

        Returns no queues if the store already has enough jobs.
        """
        now = clock.monotonic()
        if self._left < limit and now >= self._poll_at:
            return queues, max(self.chunk_size, limit)
        if self._higher_priority and now >= self._priority_polled_at + _PRIORITY_POLL_INTERVAL:
            self._priority_polled_at = now
            return self._higher_priority, MIN_CHUNK_SIZE
        return (), 0

    def must_refill(self) -> bool:
        """Whether to prefetch the next chunk while the workers consume the current one."""
        now = clock.monotonic()
        if (
            self.chunk_size < _REFILL_THRESHOLD
            or self._left > self.chunk_size // 2
            or now < max(self._poll_at, self._refill_at)
        ):
            return False
        self._refill_at = now + _EMPTY_POLL_INTERVAL
        return True

    def record_fetched(self, count: int, *, is_full: bool) -> None:
        """Record prefetched jobs. `is_full` means the request reached its limit, so the broker may have more."""
        now = clock.monotonic()
        seconds = now - self._taken_at
        if not is_full or seconds > _SHRINK_ABOVE:
            self.chunk_size = max(MIN_CHUNK_SIZE, self.chunk_size // 2)
        elif seconds < _GROW_BELOW:
            self.chunk_size = min(MAX_CHUNK_SIZE, 4 * self.chunk_size)
        self.total += count
        self._left = max(0, self._left) + count
        self._taken_at = now
        self._poll_at = now if is_full else now + _EMPTY_POLL_INTERVAL

    def record_sent(self) -> None:
        """Record that this process has sent jobs, so the broker is not empty."""
        self._poll_at = float("-inf")

    def record_popped(self, queues: Sequence[str], reservations: Sequence[Reservation]) -> None:
        """Record the jobs that a pop from these queues has reserved."""
        self._left = self._left - len(reservations) if reservations else 0
        self._higher_priority = queues[: queues.index(reservations[0].envelope.queue)] if reservations else ()
