"""OpenTelemetry spans: one for each dispatch, and one for each attempt.

This module is imported only if the application uses OpenTelemetry. It follows the semantic conventions for messaging,
which are not stable yet, except that span names contain the job name instead of the queue. Otherwise every row in a
list of traces would have the same name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode

from ._internal.redaction import redact_error
from .control import JobStopped
from .driver.envelope import Envelope, Reservation
from .driver.stop_requests import read_cancel_request
from .errors import ConnectionLost, MaxAttemptsExceeded
from .execution.outcome import Cancelled, Done, Interrupted, Outcome, Released, Skipped
from .serializer.metadata import read_metadata

if TYPE_CHECKING:
    from .execution.executor import AttemptCall
    from .execution.pipeline import JobRun

# The latest conventions use `messaging.system.name`, but most trace viewers expect the older attribute.
_SYSTEM = {"messaging.system": "flask_jobs", "messaging.system.name": "flask_jobs"}
_DISPATCH = {**_SYSTEM, "messaging.operation.name": "dispatch", "messaging.operation.type": "create"}
_RUN = {**_SYSTEM, "messaging.operation.name": "run", "messaging.operation.type": "process"}
_QUEUE, _ID = "messaging.destination.name", "messaging.message.id"
_ERROR = "error.type"

# Attributes specific to this library.
_JOB, _ATTEMPT, _OUTCOME = "flask_jobs.job.name", "flask_jobs.job.attempt", "flask_jobs.outcome"
_RELEASED, _REASON, _DELAY = "put back", "flask_jobs.reason", "flask_jobs.delay"


def is_set_up() -> bool:
    """Whether the application has configured a tracer provider. Importing the API is not enough."""
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


class Tracing:
    """Records the spans of one app.

    Jobs outlive requests, so each attempt starts a new trace that links to the dispatch. If `joins` is true, the
    attempt is part of the dispatch's trace instead.
    """

    def __init__(self, *, joins: bool) -> None:
        self._joins = joins
        self._tracer = trace.get_tracer("flask_jobs")

    def dispatch(self, name: str, queue: str, job_id: str) -> Mapping[str, str]:
        """Record a dispatch span, and return the trace context to store with the job."""
        attributes = {**_DISPATCH, _QUEUE: queue, _ID: job_id, _JOB: name}
        span = self._tracer.start_span(f"dispatch {name}", kind=SpanKind.PRODUCER, attributes=attributes)
        span.end()
        carried: dict[str, str] = {}
        propagate.inject(carried, trace.set_span_in_context(span))
        return carried

    def run(
        self, metadata: Callable[[Envelope], Mapping[str, Any]], run: JobRun, attempt: AttemptCall
    ) -> BaseException | None:
        """Run the attempt within a span. `metadata` verifies a job's signature and returns its metadata."""
        origin = propagate.extract(_carried(metadata(run.reservation.envelope)))
        dispatched = trace.get_current_span(origin).get_span_context()
        span = self._tracer.start_span(
            f"run {run.reservation.envelope.name}",
            context=origin if self._joins else context.Context(),
            kind=SpanKind.CONSUMER,
            attributes=_attributes(run.reservation),
            links=[Link(dispatched)] if dispatched.is_valid and not self._joins else [],
        )
        token = context.attach(trace.set_span_in_context(span, origin))
        try:
            return attempt()
        finally:
            context.detach(token)
            _record_outcome(span, _find_outcome(run))
            span.end()

    def record_failure(self, operation: str, envelope: Envelope, error: BaseException | str) -> None:
        """Record that a job or its result was not stored. `operation` is "send", "ack", "release" or "fail".

        This needs a separate child span of the dispatch, because the job's other spans end before the store is called.
        """
        is_send = operation == "send"
        names = {"messaging.operation.name": operation, "messaging.operation.type": "send" if is_send else "settle"}
        span = self._tracer.start_span(
            f"{operation} {envelope.name}",
            context=propagate.extract(_carried(read_metadata(envelope.body))),
            kind=SpanKind.CLIENT,
            attributes={**_SYSTEM, **names, _QUEUE: envelope.queue, _ID: envelope.id, _JOB: envelope.name},
        )
        # Record only the exception type, because a database error may quote the job's arguments.
        kind = "settlement_lost" if isinstance(error, str) else type(error).__qualname__
        span.set_attribute(_ERROR, kind)
        span.set_status(Status(StatusCode.ERROR, error if isinstance(error, str) else kind))
        span.end()


def _attributes(reservation: Reservation) -> dict[str, str | int]:
    envelope = reservation.envelope
    return {**_RUN, _QUEUE: envelope.queue, _ID: envelope.id, _JOB: envelope.name, _ATTEMPT: reservation.attempt}


def _carried(metadata: Mapping[str, Any]) -> Mapping[str, str]:
    carried = metadata.get("trace")
    return carried if isinstance(carried, dict) else {}


def _find_outcome(run: JobRun) -> Outcome | None:
    """Return the attempt's outcome. The span ends before the worker distinguishes a cancellation from a stop."""
    # A job that its first worker could not cancel may have no attempt left.
    if run.outcome is not None and isinstance(getattr(run.outcome, "error", None), JobStopped | MaxAttemptsExceeded):
        with suppress(ConnectionLost):
            if read_cancel_request(run.driver, run.reservation):
                return Cancelled(run.outcome)
    return run.outcome


def _record_outcome(span: Span, outcome: object) -> None:
    """Record the attempt's outcome on the span: whether the job was released, or which error it raised."""
    if outcome is not None:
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
            error = getattr(outcome, "error", None)
            if isinstance(error, BaseException):
                error = redact_error(error)
                span.record_exception(error)
                span.set_attribute(_ERROR, type(error).__qualname__)
                span.set_status(Status(StatusCode.ERROR, f"{type(error).__name__}: {error}"))
