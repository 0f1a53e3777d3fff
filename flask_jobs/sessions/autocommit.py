"""Reads rows from PostgreSQL without BEGIN and COMMIT, each of which would cost a round trip.

Only the query itself runs in autocommit mode, and only if no transaction has begun. A statement that the app sends
before or after it, such as a SET LOCAL, therefore begins a transaction as usual.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy.engine.default import DefaultExecutionContext

from .internals import has_listeners

AUTOCOMMIT = "flask_jobs_autocommit"
"""The execution option of a query that needs no transaction."""

_IDLE = 0
"""libpq's status of a connection without a transaction."""


def execute_in_autocommit(cursor: Any, statement: str, parameters: Any, context: DefaultExecutionContext) -> bool:
    """A `do_execute` listener that runs a query with the option `AUTOCOMMIT`, if that changes no result."""
    if context is None or AUTOCOMMIT not in context.execution_options:
        return False
    connection = context.root_connection
    raw: Any = connection.connection.dbapi_connection
    if not _can_autocommit(context, raw):
        return False
    # SQLAlchemy's `isolation_level` option would afterwards reset settings that the app has made on the connection.
    try:
        raw.autocommit = True
        context.dialect.do_execute(cursor, statement, parameters, context)
    finally:
        try:
            raw.autocommit = False
        except Exception:  # whatever the client raises, no job may get a connection that autocommits
            connection.invalidate()
    setattr(context, AUTOCOMMIT, True)
    return True


def has_autocommitted(result: sa.CursorResult[Any]) -> bool:
    """Whether the query ran without a transaction."""
    return hasattr(result.context, AUTOCOMMIT)


def _can_autocommit(context: DefaultExecutionContext, raw: Any) -> bool:
    if context.dialect.driver not in ("psycopg", "psycopg2") or context.dialect.is_async or raw.autocommit:
        return False
    if context.dialect.driver == "psycopg2" and (raw.isolation_level, raw.readonly, raw.deferrable) != (None,) * 3:
        return False  # it would apply these settings to the server's session, and reset them afterwards
    libpq = raw.pgconn if context.dialect.driver == "psycopg" else raw.info
    if libpq.transaction_status != _IDLE or context.dialect.default_isolation_level != "READ COMMITTED":
        return False
    needs_transaction = not {"isolation_level", "stream_results", "yield_per"}.isdisjoint(context.execution_options)
    return not (needs_transaction or has_listeners(context.dialect, "do_execute"))  # SQLAlchemy would skip them
