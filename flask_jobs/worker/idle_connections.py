"""Replaces the app's pooled database connections that the server has closed while they were idle."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from .. import clock
from ..app_state import AppState
from ..sessions.internals import has_pre_ping

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.pool import ConnectionPoolEntry

# Seconds without use after which a connection is pinged. A busy worker therefore adds no round trip.
_PING_AFTER = 1.0

_USED_AT = "flask_jobs.used_at"


@contextmanager
def pinging_idle_connections(state: AppState) -> Iterator[None]:
    """Test idle connections when they are taken from the app's pools during the `with` block."""
    with state.job_context():
        engines = {engine.pool: engine for engine in state.sessions.engines()}
    with ExitStack() as stack:
        for pool, engine in engines.items():
            if engine.dialect.name != "sqlite" and not engine.dialect.is_async and not has_pre_ping(pool):
                _listen(engine, stack)
        yield


def _listen(engine: sa.Engine, stack: ExitStack) -> None:
    from sqlalchemy import event, exc  # an app without engines does not load SQLAlchemy

    def mark_used(connection: object, entry: ConnectionPoolEntry) -> None:
        entry.info[_USED_AT] = clock.monotonic()

    def ping_if_idle(connection: Any, entry: ConnectionPoolEntry, proxy: object) -> None:
        if clock.monotonic() - entry.info.get(_USED_AT, -math.inf) < _PING_AFTER:
            return
        try:
            _ping(engine.dialect, connection)
        except (engine.dialect.loaded_dbapi.Error, OSError) as error:
            raise exc.DisconnectionError from error  # the pool then opens a new connection

    for name, listener in (("connect", mark_used), ("checkin", mark_used), ("checkout", ping_if_idle)):
        event.listen(engine.pool, name, listener, insert=True)  # the app's own listeners may use the connection
        stack.callback(event.remove, engine.pool, name, listener)


def _ping(dialect: sa.Dialect, connection: Any) -> None:
    """Test the connection without beginning or ending a transaction. A `StaticPool` hands out one that is in use."""
    if dialect.driver != "pg8000" or connection.autocommit:
        dialect.do_ping(connection)
        return
    # SQLAlchemy's ping would begin a transaction, which then swallows the writes of an autocommit connection.
    connection.autocommit = True
    try:
        dialect.do_ping(connection)
    finally:
        connection.autocommit = False
