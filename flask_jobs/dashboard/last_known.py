"""Caches each connection's last known state in this process, for when its store is unavailable or too slow."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from flask import Response

from .. import clock
from ..errors import ConnectionLost, StoreError
from ..operations.findings import Finding
from ..operations.queues import QueueStatus

RETRY_AFTER = 5
"""The number of seconds that a client should wait before retrying."""

# After a failed read, pages back off from the store for the read's duration times this factor. Otherwise slow dashboard
# requests could starve the application's other requests.
_BACKOFF_FACTOR = 2.0

_MAX_QUEUES = 200

# Seconds for which the header reuses a connection's number of findings.
_FINDINGS_MAX_AGE = 15.0


@dataclass(slots=True)
class LastKnown:
    """Caches when a store last responded and its most recent queue sizes. Timestamps are None before the first read."""

    responded_at: float | None = None
    queues: Sequence[QueueStatus] = ()
    queues_read: float | None = None
    _error: ConnectionLost | None = None
    _backoff_until: float = 0.0
    _finding_count: int = 0
    _findings_due: float = float("-inf")

    def count_findings(self, read: Callable[[], Sequence[Finding]]) -> int:
        """Return the number of findings, calling `read` only if the cached number is too old."""
        if clock.monotonic() >= self._findings_due:
            # Set first, so that concurrent requests do not all wait for a slow store.
            self._findings_due = clock.monotonic() + _FINDINGS_MAX_AGE
            self._finding_count = sum(not finding.is_repeat for finding in read())
        return self._finding_count

    def keep(self, queues: Sequence[QueueStatus]) -> None:
        """Cache the status of the queues. If there are too many, keep the queues with the highest latency."""
        latest = sorted(queues, key=lambda queue: -queue.waiting)[:_MAX_QUEUES]
        self.queues = sorted(latest, key=lambda queue: queue.name)
        self.queues_read = clock.now()

    def fetch(self, read: Callable[[], Response]) -> Response | StoreError:
        """Call `read` and return its response or the `StoreError` it raised. Back off after a lost connection."""
        began = clock.monotonic()
        if self._error is not None and began < self._backoff_until:
            return self._error
        try:
            response = read()
        except StoreError as error:
            self._error = error if isinstance(error, ConnectionLost) else None
            now = clock.monotonic()
            self._backoff_until = now + _BACKOFF_FACTOR * (now - began)
            return error
        self.responded_at = clock.now()
        self._error = None
        return response
