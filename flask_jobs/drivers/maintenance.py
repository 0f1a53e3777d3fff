"""Runs the cleanups and scans that accompany a driver's calls, so that their failure cannot block jobs."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TypeVarTuple

from .. import clock
from .._internal import log
from ..errors import ConnectionLost

logger = logging.getLogger(__name__)

Arguments = TypeVarTuple("Arguments")

# Seconds. This exceeds a worker's longest delay during an outage, so that its next fetch skips the task.
_FIRST_PAUSE = 10.0

# Seconds after a repeated failure. A task that times out must leave most of the time for jobs.
_LATER_PAUSE = 60.0

# Seconds between warnings about one task.
_LOG_INTERVAL = 600.0


class Maintenance:
    """Pauses a task after it fails. Threads need no lock, because a race only repeats a task or a warning."""

    def __init__(self) -> None:
        self._paused_until: dict[str, float] = {}
        self._quiet_until: dict[str, float] = {}

    def run(self, what: str, task: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Run the task unless it has failed recently. `what` identifies it, and completes "Could not ...".

        Only `ConnectionLost` is raised, so that the caller does not wait for an unavailable store a second time.
        """
        if what in self._paused_until and clock.monotonic() < self._paused_until[what]:
            return
        try:
            task(*arguments)
        except ConnectionLost:
            self._paused_until[what] = clock.monotonic() + _FIRST_PAUSE
            raise
        except Exception as error:  # corrupt data or an unknown server error must not block jobs either
            self._record_failure(what, error)

    def _record_failure(self, what: str, error: Exception) -> None:
        now = clock.monotonic()
        if now < self._quiet_until.get(what, now):
            self._paused_until[what] = now + _LATER_PAUSE
            return
        self._paused_until[what], self._quiet_until[what] = now + _FIRST_PAUSE, now + _LOG_INTERVAL
        message = "Could not %s; fetching continues, and this is retried later. %s: %s"
        log.write(logger, logging.WARNING, message, what, type(error).__name__, error)
