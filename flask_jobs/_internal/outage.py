"""Exponential backoff and rate-limited logging while a service is unavailable."""

from __future__ import annotations

import logging
import math

from .. import clock
from . import log

_MIN_DELAY = 0.1


class OutageTracker:
    """Tracks a service's outages. Logs the first failure, a reminder every `log_interval` seconds, and the recovery.

    `subject` names the service, and `warning` precedes the first error in the log.
    """

    def __init__(
        self, logger: logging.Logger, *, subject: str, warning: str, max_delay: float, log_interval: float = math.inf
    ) -> None:
        self._logger = logger
        self._subject = subject
        self._warning = warning
        self._max_delay = max_delay
        self._log_interval = log_interval
        self._delay = _MIN_DELAY
        self._began: float | None = None
        self._logged_at = self._retry_at = 0.0

    @property
    def is_ongoing(self) -> bool:
        """Whether the last attempt failed."""
        return self._began is not None

    @property
    def seconds(self) -> float:
        """How long the service has been unavailable, or 0 if it is available."""
        return 0.0 if self._began is None else clock.monotonic() - self._began

    @property
    def seconds_left(self) -> float:
        """The number of seconds until the retry scheduled by `back_off`."""
        return 0.0 if self._began is None else max(0.0, self._retry_at - clock.monotonic())

    @property
    def is_backing_off(self) -> bool:
        """Whether it is too early to retry."""
        return self.seconds_left > 0

    def next_delay(self) -> float:
        """Return the seconds to wait before retrying. The delay starts at 0.1 and doubles up to `max_delay`."""
        self._delay, seconds = min(self._max_delay, self._delay * 2), self._delay
        return seconds

    def record_failure(self, error: Exception) -> None:
        """Record a failed attempt."""
        now = clock.monotonic()
        if self._began is None:
            self._began = self._logged_at = now
            log.write(self._logger, logging.WARNING, "%s: %s", self._warning, error)
        elif now - self._logged_at >= self._log_interval:
            self._logged_at = now
            template = "%s has been unavailable for %.0f s: %s"
            log.write(self._logger, logging.WARNING, template, self._subject, self.seconds, error)

    def back_off(self, error: Exception) -> None:
        """Record a failed attempt and schedule the retry, for callers that do not sleep."""
        self.record_failure(error)
        self._retry_at = clock.monotonic() + self.next_delay()

    def record_success(self) -> None:
        """Record a successful attempt, which ends the outage."""
        if self._began is not None:
            template = "%s is available again after %.1f s."
            log.write(self._logger, logging.WARNING, template, self._subject, self.seconds)
        self.reset()

    def reset(self) -> None:
        """Clear the recorded failures without logging."""
        self._delay = _MIN_DELAY
        self._began = None
