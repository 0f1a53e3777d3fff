"""Backoff while a broker or one of its queues is unavailable."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from ..._internal.outage import OutageTracker

logger = logging.getLogger(__name__)

RECEIVE_BACKOFF = 5.0
"""The maximum delay between attempts to receive, in seconds."""


def track_outages(what: str, *, max_delay: float, subject: str = "The broker") -> OutageTracker:
    """Return a tracker for outages of `subject`. `what` describes the effect of an outage in the log."""
    return OutageTracker(logger, subject=subject, warning=f"{what}; trying again", max_delay=max_delay)


class QueueOutages:
    """A separate backoff for each queue, so that an unavailable queue does not hold up the others."""

    def __init__(self, broker: str) -> None:
        self._broker = broker
        self._outages: dict[str, OutageTracker] = {}

    def of(self, queue: str) -> OutageTracker:
        """Return the backoff of this queue."""
        if queue not in self._outages:
            subject = f"{self._broker} queue {queue!r}"
            outage = track_outages(f"Cannot receive from {subject}", max_delay=RECEIVE_BACKOFF, subject=subject)
            self._outages.setdefault(queue, outage)
        return self._outages[queue]

    def due(self, queues: Sequence[str]) -> list[str]:
        """Return the queues that are not currently backing off."""
        return [queue for queue in queues if not self.of(queue).is_backing_off]
