"""Decides how many jobs a process takes from its broker, and when."""

from __future__ import annotations

from collections.abc import Sequence

from ... import clock
from ...driver.envelope import Reservation
from .receiver import SMALLEST

LARGEST = 500
"""How many messages are taken in at most in one portion."""

# A portion is made larger if the workers have used it up sooner, and smaller if they have needed longer, in seconds.
_SOON, _LATE = 0.5, 2.0

# Portions of this size are used up so quickly that the next one is taken in before the store runs dry.
_QUICK = 4 * SMALLEST

# How often to look for jobs of a queue that comes before the one that has jobs in the store, in seconds.
_LOOK_AHEAD_EVERY = 1.0

# How often to look while the broker is empty and the store is not, in seconds.
_LOOK_AGAIN_AFTER = 0.05


class Supply:
    """Keeps a little more in the store than the workers of this process work off; the rest stays in the broker.

    There metrics and scaling rules see it. `total` is how many jobs were ever taken in.
    Threads may share one object: its numbers need not be exact.
    """

    def __init__(self) -> None:
        self.portion = SMALLEST
        self.total = 0
        self._left = 0
        self._taken_at = self._look_at = self._refill_at = self._looked_ahead_at = float("-inf")
        self._earlier: Sequence[str] = ()

    def next_look(self, queues: Sequence[str], wanted: int) -> tuple[Sequence[str], int]:
        """Return the queues to look at before a pop of up to `wanted` jobs, and for how many jobs.

        No queue: the store has enough.
        """
        now = clock.monotonic()
        if self._left < wanted and now >= self._look_at:
            return queues, max(self.portion, wanted)
        if self._earlier and now >= self._looked_ahead_at + _LOOK_AHEAD_EVERY:
            self._looked_ahead_at = now
            return self._earlier, SMALLEST
        return (), 0

    def must_refill(self) -> bool:
        """Whether to take in the next portion while the workers work off the last one."""
        now = clock.monotonic()
        if self.portion < _QUICK or self._left > self.portion // 2 or now < max(self._look_at, self._refill_at):
            return False
        self._refill_at = now + _LOOK_AGAIN_AFTER
        return True

    def note_taken(self, amount: int, *, is_whole: bool) -> None:
        """So many jobs were taken in. `is_whole`: as many as were asked for, so that the broker may have more."""
        now = clock.monotonic()
        seconds = now - self._taken_at
        if not is_whole or seconds > _LATE:
            self.portion = max(SMALLEST, self.portion // 2)
        elif seconds < _SOON:
            self.portion = min(LARGEST, 4 * self.portion)
        self.total += amount
        self._left = max(0, self._left) + amount
        self._taken_at = now
        self._look_at = now if is_whole else now + _LOOK_AGAIN_AFTER

    def note_sent(self) -> None:
        """This process has sent jobs, so the broker is not empty."""
        self._look_at = float("-inf")

    def note_popped(self, queues: Sequence[str], reservations: Sequence[Reservation]) -> None:
        """A pop from these queues has reserved these jobs."""
        self._left = self._left - len(reservations) if reservations else 0
        self._earlier = queues[: queues.index(reservations[0].envelope.queue)] if reservations else ()
