"""Middleware that needs no store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..control import DiscardJob, FailJob, Only, running
from ..errors import InvalidArgument
from .predicates import ErrorCondition, is_error_condition, is_true, matches_error

Condition = bool | Callable[[Any], bool]


class Skip:
    """Skips a job when a condition is true, unless the job has passed a checkpoint other than a `wait`."""

    def __init__(self, condition: Condition, reason: str = "") -> None:
        self._condition = condition
        self._reason = reason

    @classmethod
    def when(cls, condition: Condition, reason: str = "") -> Skip:
        """Skip the job if the condition is true. It may be a value, or a function that takes the job."""
        return cls(condition, reason)

    @classmethod
    def unless(cls, condition: Condition, reason: str = "") -> Skip:
        """Skip the job if the condition is false. It may be a value, or a function that takes the job."""
        if callable(condition):
            return cls(lambda job: not is_true(condition, job), reason)
        return cls(not is_true(condition, None), reason)

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Check the condition, and run the job or skip it."""
        if self._applies_to(job):
            raise DiscardJob(f"skipped: {self._reason}" if self._reason else "skipped by its middleware")
        call_next()

    def _applies_to(self, job: Any) -> bool:
        # Evaluate the condition first, because checking for a checkpoint takes a round trip.
        try:
            is_met = is_true(self._condition, job)
        except Exception:  # the app's condition may read a row that a step has deleted
            if _has_checkpoint(surely=False):
                return False
            raise
        if not is_met or not _has_checkpoint(surely=True):
            return is_met
        attempt = running.get()
        if attempt.has_only() == Only.WAITED:
            attempt.warn(
                "skip",
                "Skip does not end it after wait_until(), because the condition may be the awaited event. To end it, "
                "test the condition in the job and call current_job.delete().",
            )
        return attempt.has_only() == Only.SLEPT


def _has_checkpoint(*, surely: bool) -> bool:
    attempt = running.get(None)
    return attempt is not None and attempt.has_checkpoint(surely=surely)


class FailOnException:
    """Fails a job permanently on certain exceptions, even if it has attempts left.

    Each argument is an exception class, or a predicate that takes the exception.
    """

    def __init__(self, *errors: ErrorCondition) -> None:
        if not errors or not is_error_condition(errors):
            raise InvalidArgument("FailOnException takes exception classes, or predicates that take an exception.")
        self._errors = errors

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Run the job, and fail it permanently if it raises a matching exception."""
        try:
            call_next()
        except Exception as error:
            if matches_error(self._errors, error):
                raise FailJob(error) from error
            raise
