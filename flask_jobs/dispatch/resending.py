"""Retries a request once if the connection was lost, for example while idle or during a failover."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from .. import clock
from ..driver.pushes import Push, Pushed
from ..errors import ConnectionLost, Stored, StoreError
from .builder import NamedConnection

T = TypeVar("T")

# If connecting takes longer than this many seconds to fail, it has timed out, and a retry would time out too.
_CONNECT_FAILS_WITHIN = 1.0

# A silently dropped connection fails within this many seconds. A slower failure means an unresponsive server or pooler.
_REPLY_FAILS_WITHIN = 11.0

# The longest a resend can take, including reconnecting. The store's deduplication window must be at least this long.
_MAX_RESEND_SECONDS = 30.0


def send(
    connection: NamedConnection, push: Callable[[Sequence[Push]], list[Pushed]], pushes: Sequence[Push]
) -> list[Pushed]:
    """Call `push`, and retry after a lost connection. This is idempotent because the store deduplicates by id."""
    if connection.driver.runs_inline or connection.settings.remember_ids < _MAX_RESEND_SECONDS:
        return push(pushes)
    results, was_repeated = retry_once(partial(push, pushes))
    if not was_repeated:
        return results
    # A newly generated id can only be a duplicate because the first attempt succeeded, so report the job as stored.
    return [
        Pushed(result.id) if each.has_new_id and result.holder is None else result
        for each, result in zip(pushes, results, strict=False)
    ]


def retry_once(request: Callable[[], T]) -> tuple[T, bool]:
    """Retry an idempotent request once if the connection is lost. Return its result and whether it was retried."""
    started = clock.monotonic()
    try:
        return request(), False
    except ConnectionLost as error:
        may_have_run = error.stored is Stored.UNKNOWN
        if clock.monotonic() - started > (_REPLY_FAILS_WITHIN if may_have_run else _CONNECT_FAILS_WITHIN):
            raise
        try:
            return request(), True
        except StoreError:
            if not may_have_run:
                raise
        raise  # the second error might wrongly imply that nothing was stored
