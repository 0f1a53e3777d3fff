"""Records the outcome of an attempt on its OpenTelemetry span."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from ..control import JobStopped
from ..driver.stop_requests import read_cancel_request
from ..errors import ConnectionLost, MaxAttemptsExceeded
from .attempt import Attempt
from .outcome import Cancelled, Done, Interrupted, Outcome, Released, Skipped

if TYPE_CHECKING:
    from opentelemetry.trace import Span

    from ..tracing import Tracing

_RELEASED = "put back"
_OUTCOME = "flask_jobs.outcome"
_REASON = "flask_jobs.reason"
_DELAY = "flask_jobs.delay"


def _find_outcome(attempt: Attempt) -> Outcome | None:
    """Return the attempt's outcome. The span ends before the worker distinguishes a cancellation from a stop."""
    # A job that its first worker could not cancel may have no attempt left.
    if attempt.outcome is not None and isinstance(attempt.outcome.error, JobStopped | MaxAttemptsExceeded):
        with suppress(ConnectionLost):
            if read_cancel_request(attempt.driver, attempt.reservation):
                return Cancelled(attempt.outcome)
    return attempt.outcome


def record_outcome(tracing: Tracing, span: Span, attempt: Attempt) -> None:
    """Record the attempt's outcome on the span: whether the job was released, or which error it raised."""
    if (outcome := _find_outcome(attempt)) is not None:
        span.set_attribute(_OUTCOME, type(outcome).__name__.lower())
    match outcome:
        case None | Done() | Cancelled():
            pass
        case Skipped(reason):
            span.set_attribute(_REASON, reason)
        case Released(delay, reason):
            span.add_event(_RELEASED, {_REASON: reason, _DELAY: delay})
        case Interrupted(reason):
            span.add_event(_RELEASED, {_REASON: reason})
        case _:
            if outcome.error is not None:
                tracing.record_error(span, outcome.error)
