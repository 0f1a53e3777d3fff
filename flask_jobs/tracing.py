"""OpenTelemetry spans: one for each dispatch, and one for each attempt.

This module is imported only if the application uses OpenTelemetry. It follows the semantic conventions for messaging,
which are not stable yet, except that span names contain the job name instead of the queue. Otherwise every row in a
list of traces would have the same name.
"""

from __future__ import annotations

import traceback
from collections.abc import Mapping
from contextvars import Token
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode

from ._internal.redaction import redact_error
from .driver.envelope import Envelope, Reservation
from .driver.history import unwrap_group

# The latest conventions use `messaging.system.name`, but most trace viewers expect the older attribute.
_SYSTEM = {"messaging.system": "flask_jobs", "messaging.system.name": "flask_jobs"}
_DISPATCH = {**_SYSTEM, "messaging.operation.name": "dispatch", "messaging.operation.type": "create"}
_RUN = {**_SYSTEM, "messaging.operation.name": "run", "messaging.operation.type": "process"}
_QUEUE = "messaging.destination.name"
_ID = "messaging.message.id"
_ERROR = "error.type"

# Attributes specific to this library.
_JOB = "flask_jobs.job.name"
_ATTEMPT = "flask_jobs.job.attempt"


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

    def start_attempt(
        self, reservation: Reservation, metadata: Mapping[str, Any]
    ) -> tuple[Span, Token[context.Context]]:
        """Start an attempt's span, and make it current until `detach` gets the returned token."""
        origin = propagate.extract(_carried(metadata))
        dispatched = trace.get_current_span(origin).get_span_context()
        span = self._tracer.start_span(
            f"run {reservation.envelope.name}",
            context=origin if self._joins else context.Context(),
            kind=SpanKind.CONSUMER,
            attributes=_attributes(reservation),
            links=[Link(dispatched)] if dispatched.is_valid and not self._joins else [],
        )
        return span, context.attach(trace.set_span_in_context(span, origin))

    detach = staticmethod(context.detach)

    def record_error(self, span: Span, error: BaseException) -> None:
        """Record the error of an attempt on its span.

        A built-in exception group gets the type and message of the error inside. Its stack trace shows the whole group.
        """
        inner = redact_error(unwrap_group(error))
        stack_trace = "".join(traceback.format_exception(redact_error(error)))
        span.record_exception(inner, {"exception.stacktrace": stack_trace})
        span.set_attribute(_ERROR, type(inner).__qualname__)
        span.set_status(Status(StatusCode.ERROR, f"{type(inner).__name__}: {inner}"))

    def record_failure(
        self, operation: str, envelope: Envelope, error: BaseException | str, *, metadata: Mapping[str, Any]
    ) -> None:
        """Record that a job or its result was not stored. `operation` is "send", "ack", "release" or "fail".

        This needs a separate child span of the dispatch, because the job's other spans end before the store is called.
        """
        is_send = operation == "send"
        names = {"messaging.operation.name": operation, "messaging.operation.type": "send" if is_send else "settle"}
        span = self._tracer.start_span(
            f"{operation} {envelope.name}",
            context=propagate.extract(_carried(metadata)),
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
