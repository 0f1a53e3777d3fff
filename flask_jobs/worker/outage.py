"""Retrying while the store is unavailable, with exponential backoff and rate-limited logging."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from .. import clock
from .._internal import log

logger = logging.getLogger(__name__)

_SHORTEST, _LONGEST = 0.1, 5.0

# How often `sleep` checks its `until` condition, in seconds.
_CHECK_EVERY = 0.05

# How often an ongoing outage is logged, in seconds.
_LOG_EVERY = 60.0


def sleep(seconds: float, *, until: Callable[[], bool] = lambda: False) -> None:
    """Sleep for `seconds`, or until `until()` returns true."""
    ends = clock.monotonic() + seconds
    while not until() and (left := ends - clock.monotonic()) > 0:
        time.sleep(min(left, _CHECK_EVERY))


class Outage:
    """Counts how long a store has been unavailable. Logs the start, each further minute, and the end."""

    def __init__(self) -> None:
        self._pause = _SHORTEST
        self._began: float | None = None
        self._logged_at = 0.0

    @property
    def seconds(self) -> float:
        """How long the store has been unavailable; 0 if it is available."""
        return 0.0 if self._began is None else clock.monotonic() - self._began

    def has_lasted(self, limit: float | None) -> bool:
        """Whether the store has been unavailable for `limit` seconds. None is no limit."""
        return limit is not None and self.seconds >= limit

    def next_pause(self) -> float:
        """Return the seconds to wait before the next try: 0.1, doubled each time, up to 5."""
        self._pause, seconds = min(_LONGEST, self._pause * 2), self._pause
        return seconds

    def note_failure(self, error: Exception) -> None:
        """Note that the store has failed with this error."""
        now = clock.monotonic()
        if self._began is None:
            self._began = self._logged_at = now
            log.write(logger, logging.WARNING, "The store is unavailable; retrying until it recovers: %s", error)
        elif now - self._logged_at >= _LOG_EVERY:
            self._logged_at = now
            log.write(logger, logging.WARNING, "The store has been unavailable for %.0f s: %s", self.seconds, error)

    def log_giving_up(self) -> None:
        """Log that the worker stops because of the outage."""
        log.write(logger, logging.ERROR, "Giving up: the store has been unavailable for %.1f s.", self.seconds)

    def note_answer(self) -> None:
        """Note that the store has answered, which ends an outage."""
        self._pause = _SHORTEST
        if self._began is not None:
            log.write(logger, logging.WARNING, "The store is available again after %.1f s.", self.seconds)
            self._began = None
