"""Controls what Sentry records of the library's own work, if the application has initialized sentry-sdk 2 or later."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any


def find_sdk() -> Any:
    """Return the SDK's module, or None if the application does not use Sentry. Never imports the SDK."""
    sdk = sys.modules.get("sentry_sdk")
    return sdk if sdk is not None and hasattr(sdk, "isolation_scope") and sdk.is_initialized() else None


def start_span(name: str, operation: str, *, only_as_root: bool = False) -> AbstractContextManager[object]:
    """Group the block's queries under one span. Otherwise sentry-sdk 3 queues each one ahead of failure events.

    With `only_as_root`, a span that is already active remains the parent of the queries.
    """
    sdk = find_sdk()
    if sdk is None or sdk.VERSION.startswith("2.") or (only_as_root and sdk.get_current_span() is not None):
        return nullcontext()
    span: AbstractContextManager[object] = sdk.start_span(name=name, attributes={"sentry.op": operation})
    return span


@contextmanager
def hiding_requests() -> Iterator[None]:
    """Keep the block's HTTP requests out of breadcrumbs and spans, which would contain their URLs."""
    sdk = find_sdk()
    if sdk is None:
        yield
        return
    # Breadcrumbs are discarded with these copies of the scopes, and a request is traced only within another span.
    with sdk.isolation_scope() as isolation_scope, sdk.new_scope() as current_scope:
        isolation_scope.span = None
        current_scope.span = None
        yield


def flush() -> None:
    """Send pending events, for a process that will not run the SDK's exit handler. Waits up to `shutdown_timeout`."""
    if (sdk := find_sdk()) is not None:
        sdk.flush()
