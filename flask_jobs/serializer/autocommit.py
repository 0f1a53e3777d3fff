"""Reads rows from PostgreSQL without BEGIN and COMMIT, each of which would cost a round trip."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import Mapper, Session

_IDLE = 0
"""libpq's status of a connection without a transaction."""


@contextmanager
def autocommitting(session: Session, mapper: Mapper[Any], select: sa.Select[Any]) -> Iterator[None]:
    """Within the block, run the session's queries for this model in autocommit mode, if that changes no result."""
    if _has_listeners(session, "do_orm_execute"):
        yield
        return
    connection = session.connection(bind_arguments={"mapper": mapper, "clause": select})
    raw: Any = connection.connection.dbapi_connection
    if not _can_autocommit(connection, raw):
        yield
        return
    # SQLAlchemy's `isolation_level` option would afterwards reset settings that the app has made on the connection.
    try:
        raw.autocommit = True
        yield
    finally:
        try:
            raw.autocommit = False
        except Exception:  # whatever the client raises, no job may get a connection that autocommits
            connection.invalidate()


def _can_autocommit(connection: sa.Connection, raw: Any) -> bool:
    if connection.dialect.driver not in ("psycopg", "psycopg2") or connection.dialect.is_async or raw.autocommit:
        return False
    if connection.dialect.driver == "psycopg2" and (raw.isolation_level, raw.readonly, raw.deferrable) != (None,) * 3:
        return False  # it would apply these settings to the server's session, and reset them afterwards
    # A listener that runs at the start of a transaction, for example to SET LOCAL a tenant, has begun it by now.
    if raw.info.transaction_status != _IDLE or connection.default_isolation_level != "READ COMMITTED":
        return False
    needs_transaction = not {"isolation_level", "stream_results", "yield_per"}.isdisjoint(
        connection.get_execution_options()
    )
    has_listeners = _has_listeners(connection, "before_execute", "before_cursor_execute")
    return not (needs_transaction or has_listeners or _has_listeners(connection.dialect, "do_execute"))


def _has_listeners(target: Any, *events: str) -> bool:
    """Whether the app listens for any of these events, and so may send a SET LOCAL before each query."""
    try:
        listeners = [listener for name in events for listener in getattr(target.dispatch, name)]
    except (AttributeError, TypeError):  # `dispatch` is not a public API
        return True
    return any(not getattr(listener, "__module__", "").startswith("flask_jobs.") for listener in listeners)
