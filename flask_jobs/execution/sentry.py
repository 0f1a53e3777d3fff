"""Gives each attempt its own Sentry scope, if the application has initialized sentry-sdk 2 or later."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from .._internal.redaction import HIDDEN, Redactor
from .._internal.sentry_hooks import find_sdk, start_span
from ..driver.envelope import Envelope, Reservation
from ..events import lifecycle, log_fields
from ..resources import AppResources

# The parts of an event that contain application data, apart from exceptions and local variables.
_DATA_KEYS = ("breadcrumbs", "contexts", "extra", "logentry", "message", "request", "spans", "tags", "user")

_MAX_DEPTH = 10

# Seconds that a failure report waits for space in the SDK's queue.
_FLUSH_TIMEOUT = 1.0


def new_scope(reservation: Reservation, resources: AppResources | None = None) -> SentryScope | None:
    """Return a scope for this attempt, or None if the application does not use Sentry. Never imports the SDK."""
    sdk = find_sdk()
    return None if sdk is None else SentryScope(sdk, reservation, resources)


class SentryScope:
    """The isolation scope of one attempt. It is entered again to report the outcome, after the store has replied."""

    def __init__(self, sdk: Any, reservation: Reservation, resources: AppResources | None) -> None:
        self._sdk = sdk
        self._envelope = envelope = reservation.envelope
        self._processor = _EventProcessor(envelope, resources)
        self._scope = scope = sdk.Scope.get_isolation_scope().fork()
        scope.clear_breadcrumbs()
        scope.set_new_propagation_context()
        scope.set_tag("job", envelope.name)
        scope.set_tag("queue", envelope.queue)
        scope.set_context("job", log_fields(reservation))
        scope.add_event_processor(self._processor.process)

    def entered(self) -> AbstractContextManager[object]:
        """Make this the active scope within the block."""
        block: AbstractContextManager[object] = self._sdk.scope.use_isolation_scope(self._scope)
        return block

    def call(self, function: Callable[..., object], *args: object) -> None:
        """Call the function in this scope."""
        with self.entered(), start_span(self._envelope.name, "queue.process"):
            function(*args)

    @contextmanager
    def reporting(self, failure: BaseException, *, is_decoded: bool) -> Iterator[None]:
        """Enter the scope and send exactly one event for the failure, even if other code also captures it."""
        self._processor.failure = failure
        self._processor.hides_variables = not is_decoded  # an undecoded job's sensitive fields may be unknown
        client = self._sdk.get_client()
        is_tracing = client.options.get("traces_sample_rate") or client.options.get("traces_sampler")
        if is_tracing and client.transport is not None and not client.transport.is_healthy():
            client.flush(timeout=_FLUSH_TIMEOUT)  # the SDK drops events while spans fill its queue
        try:
            with self.entered():
                yield
                self._sdk.capture_exception(failure)
        finally:
            self._processor.failure = None  # its frames may refer to the scope


class _EventProcessor:
    """Redacts an attempt's events, and drops repetitions of its failure. It is separate to avoid a reference cycle."""

    def __init__(self, envelope: Envelope, resources: AppResources | None) -> None:
        self.failure: BaseException | None = None
        self.hides_variables = False
        self._envelope = envelope
        self._resources = resources
        self._is_reported = False

    def process(self, event: dict[str, Any], hint: Mapping[str, Any]) -> dict[str, Any] | None:
        if self._is_failure(event, hint):
            if self._is_reported:
                return None
            self._is_reported = True
            event["transaction"] = self._envelope.name  # sentry-sdk 3 would report the name of the latest SQL span
        redactor = None if self._resources is None else self._resources.serializer.redactor(self._envelope)
        errors = event.get("exception", {}).get("values", ())
        for owner in (*errors, *event.get("threads", {}).get("values", ())):
            for frame in (owner.get("stacktrace") or {}).get("frames", ()):
                # The library's own frames may hold the arguments of other jobs.
                if redactor or self.hides_variables or (frame.get("module") or "").startswith("flask_jobs."):
                    frame.pop("vars", None)
        if redactor is not None:
            # With `attach_stacktrace`, the SDK would add this key afterwards, including local variables.
            event.setdefault("threads", {"values": []})
            for error in errors:
                error["value"] = _redact(error.get("value"), redactor)
            event.update({key: _redact(event[key], redactor) for key in _DATA_KEYS if key in event})
        return event

    def _is_failure(self, event: Mapping[str, Any], hint: Mapping[str, Any]) -> bool:
        if self.failure is None:
            return False
        if event.get("logger") == lifecycle.name:  # the log record's error is already redacted or absent
            return getattr(hint.get("log_record"), "job_id", None) == self._envelope.id
        return any(part is self.failure for part in hint.get("exc_info") or ())


def _redact(value: object, redactor: Redactor, depth: int = 0) -> object:
    """Return a redacted copy of the value. It may be any object, because the SDK has not serialized the event yet."""
    if value is None or isinstance(value, bool | dt.datetime):
        return value
    if isinstance(value, str):
        return redactor(value)
    try:
        if isinstance(value, Mapping) and depth < _MAX_DEPTH:
            # Do not redact the outer keys, which are part of Sentry's protocol.
            return {
                redactor(str(key)) if depth else key: _redact(item, redactor, depth + 1) for key, item in value.items()
            }
        if isinstance(value, list | tuple) and depth < _MAX_DEPTH:
            return [_redact(item, redactor, depth + 1) for item in value]
        text = repr(value)
        return value if redactor(text) == text else redactor(text)
    except Exception:  # `__repr__` may raise anything, and the SDK would then send the event unredacted
        return HIDDEN
