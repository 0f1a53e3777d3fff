"""Growing pauses between the tries while a broker is away."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from ... import clock
from ..._internal import log

logger = logging.getLogger(__name__)

_SHORTEST = 0.1

RECEIVE_BACKOFF = 5.0
"""The longest pause between two attempts to receive, in seconds."""


class BrokerOutage:
    """Says when to try again after an error: after a tenth of a second, then after twice as many, up to `longest`.

    Logs the first error and the end. `what` says what cannot be done meanwhile, and `subject` what is unavailable.
    """

    def __init__(self, what: str, *, longest: float, subject: str = "The broker") -> None:
        self._subject = subject
        self._what = what
        self._longest = longest
        self._pause = _SHORTEST
        self._until = 0.0
        self._began: float | None = None

    @property
    def is_on(self) -> bool:
        """Whether the last try has failed."""
        return self._began is not None

    @property
    def seconds_left(self) -> float:
        """In how many seconds the next try may follow."""
        return 0.0 if self._began is None else max(0.0, self._until - clock.monotonic())

    @property
    def must_pause(self) -> bool:
        """Whether it is too early for another try."""
        return self.seconds_left > 0

    def note_failure(self, error: Exception) -> None:
        """A try has failed with this error."""
        if self._began is None:
            self._began = clock.monotonic()
            log.write(logger, logging.WARNING, "%s; trying again: %s", self._what, error)
        self._until = clock.monotonic() + self._pause
        self._pause = min(self._longest, 2 * self._pause)

    def note_answer(self) -> None:
        """A try has succeeded."""
        if self._began is not None:
            log.write(
                logger,
                logging.WARNING,
                "%s is available again after %.1f s.",
                self._subject,
                clock.monotonic() - self._began,
            )
        self.reset()

    def reset(self) -> None:
        """Forget earlier failures."""
        self._pause, self._began = _SHORTEST, None


class QueueOutages:
    """A separate backoff for each queue, so that an unavailable queue does not hold up the others."""

    def __init__(self, broker: str) -> None:
        self._broker = broker
        self._outages: dict[str, BrokerOutage] = {}

    def of(self, queue: str) -> BrokerOutage:
        """Return the backoff of this queue."""
        if queue not in self._outages:
            subject = f"{self._broker} queue {queue!r}"
            outage = BrokerOutage(f"Cannot receive from {subject}", longest=RECEIVE_BACKOFF, subject=subject)
            self._outages.setdefault(queue, outage)
        return self._outages[queue]

    def due(self, queues: Sequence[str]) -> list[str]:
        """Return the queues that may be tried now."""
        return [queue for queue in queues if not self.of(queue).must_pause]
