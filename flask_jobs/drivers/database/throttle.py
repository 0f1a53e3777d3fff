"""Keeps idle workers from all checking the queues after every notification."""

from __future__ import annotations

import random
from collections.abc import Callable

from ... import clock
from .pop import QueueSummary

# The range of seconds between throttled checks. The interval is random, so that workers check at different times.
_INTERVAL = (0.1, 0.15)

# How many seconds' worth of checks a worker may make at once, so that light traffic is not throttled.
_BURST = 0.5


class CheckThrottle:
    """Rate-limits a process's checks for work, from when it loses a job to another process until it reserves one.

    An empty check alone does not start the throttle. A lone worker has those too, after a delayed job is dispatched.
    Threads need no lock, because a race only moves a check.
    """

    def __init__(self) -> None:
        self._successful_pops = 0
        # The value of `_successful_pops` when a check last found work. If it has changed, this process got the job.
        self._pops_when_found: int | None = None
        self._is_throttled = False
        self._next_check_at = 0.0

    def delay(self) -> float:
        """Return the seconds until the next check is allowed, or 0."""
        return max(0.0, self._next_check_at - clock.monotonic()) if self._is_throttled else 0.0

    def check(self, summarize: Callable[[], QueueSummary]) -> QueueSummary:
        """Check for work by calling `summarize`, and count the check towards the limit."""
        pops = self._successful_pops  # read first, because another thread may reserve the job during the check
        now = clock.monotonic()
        self._next_check_at = min(max(self._next_check_at, now - _BURST), now) + random.uniform(*_INTERVAL)
        summary = summarize()
        if summary.has_work:
            self._pops_when_found = pops
        return summary

    def record_pop(self, *, is_empty: bool) -> None:
        """Start throttling if the work that a check found is gone, and stop if the pop reserved a job."""
        if not is_empty:
            self._successful_pops += 1
        self._is_throttled = self._pops_when_found == self._successful_pops
