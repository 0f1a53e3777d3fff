"""Limits how often jobs start."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from ..control import LockBackend, PauseKind, Run, current_job
from ..driver.holds import rate_limit_reason
from ..driver.locks import Granted, Turn
from ..errors import InvalidArgument
from ..job import Duration
from ..registry.limits import Limit
from .base import ReleasingMiddleware

# Added to the delay, in seconds, because a clock with millisecond resolution may wake the job early.
_CLOCK_MARGIN = 0.002


class RateLimited(ReleasingMiddleware):
    """Limits how often jobs start, using a named limiter (`Jobs.limiter`).

    A job that exceeds the limit reserves the next free slot and is released until then. With `release_after`, the job
    reserves no slot, and is checked again after that many seconds. With `drop`, it finishes without an error. A job
    that resumes after yielding is not counted again.

    Each wake of a waiting job is counted. With `count_checks=False`, a wake that only checks its wait is refunded. Pass
    True if the check calls the limited service. If the option is unset, the first such wake logs a warning.
    """

    _counts_checks: bool | None = None

    def __init__(
        self,
        limiter: str,
        *,
        release_after: Duration | None = None,
        drop: bool = False,
        spend_attempt: bool | None = None,
        store: str | None = None,
        count_checks: bool | None = None,
    ) -> None:
        super().__init__(release_after=release_after, drop=drop, spend_attempt=spend_attempt, store=store)
        if not isinstance(limiter, str):
            raise InvalidArgument(f"RateLimited takes the name of a limiter, not {type(limiter).__name__}.")
        self.limiter = limiter
        self._counts_checks = count_checks

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Run the job if all its rate limits allow it. Otherwise, release or drop the job."""
        run = current_job.run
        limits = () if run.has_yielded() else run.services.limits(self.limiter, job)
        if not limits:
            call_next()
            return
        backend = run.services.lock_backend(self._store)
        result = self._book(run, backend, limits)
        if isinstance(result, Turn):
            limit = str(limits[result.blocker])
            reason = rate_limit_reason(self.limiter, limit, result, is_booked=self._books_ahead())
            self._release_or_drop(result.wait + _CLOCK_MARGIN, reason)
        places = result.places
        run.cleanups.append(lambda: self._has_used_turn(run) or backend.store.give_back(None, places))
        try:
            call_next()
        finally:
            if run.pause is PauseKind.CHECK and self._counts_checks is None:
                run.warn(
                    "checks-counted",
                    f"Each check of the job's wait counts against the rate limit {self.limiter!r}. Pass "
                    "count_checks=False to RateLimited, or count_checks=True if the check calls the limited service.",
                )

    def _has_used_turn(self, run: Run) -> bool:
        return run.has_started and not (run.pause is PauseKind.CHECK and self._counts_checks is False)

    def _book(self, run: Run, backend: LockBackend, limits: Sequence[Limit]) -> Granted | Turn:
        can_book = self._books_ahead()
        owner = run.reservation.envelope.id
        quotas = [limit.quota(self.limiter) for limit in limits]
        result = backend.store.book(quotas, owner=owner, name=self.limiter, ahead=can_book)
        if can_book and isinstance(result, Turn):
            run.undo.append(lambda: backend.store.give_back(owner))
        return result

    def _books_ahead(self) -> bool:
        """Whether a job that exceeds the limit reserves the next free slot."""
        return self._release_after is None and not self._may_drop()
