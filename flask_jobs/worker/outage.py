"""Retrying while the store is unavailable, with exponential backoff and rate-limited logging."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from .. import clock
from .._internal import log
from .._internal.outage import OutageTracker

logger = logging.getLogger(__name__)

# How often `sleep` checks its `until` condition, in seconds.
_POLL_INTERVAL = 0.05

# How often an ongoing outage is logged, in seconds.
_LOG_INTERVAL = 60.0


def sleep(seconds: float, *, until: Callable[[], bool] = lambda: False) -> None:
    """Sleep for `seconds`, or until `until()` returns true."""
    ends = clock.monotonic() + seconds
    while not until() and (left := ends - clock.monotonic()) > 0:
        time.sleep(min(left, _POLL_INTERVAL))


class Outage(OutageTracker):
    """Tracks outages of the store for a worker or supervisor."""

    def __init__(self) -> None:
        warning = "The store is unavailable; retrying until it recovers"
        super().__init__(logger, subject="The store", warning=warning, max_delay=5.0, log_interval=_LOG_INTERVAL)

    def has_lasted(self, limit: float | None) -> bool:
        """Whether the store has been unavailable for `limit` seconds. None means no limit."""
        return limit is not None and self.seconds >= limit

    def log_giving_up(self) -> None:
        """Log that the worker is stopping because of the outage."""
        log.write(logger, logging.ERROR, "Giving up: the store has been unavailable for %.1f s.", self.seconds)
