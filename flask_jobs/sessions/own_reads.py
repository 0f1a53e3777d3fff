"""Runs the queries with which the library reads the app's rows on PostgreSQL.

**Autocommit.** BEGIN and COMMIT would each cost a round trip. Only the query itself runs in autocommit mode, and only
if no transaction has begun. A statement that the app sends before or after it, such as a SET LOCAL, therefore begins a
transaction as usual.

**Migrations.** psycopg prepares the queries that it runs often, and the server rejects them once a column has changed
its type. Outside a transaction, such a query is repeated. Inside one, the error would abort the transaction, so the
query is not prepared. A job's own query is repeated too if it begins a transaction, because the job may only have read
an attribute of its row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy.engine.default import DefaultExecutionContext

from .connections import without_preparing
from .internals import has_listeners
from .write_tracker import current_tracker

AUTOCOMMIT = "flask_jobs_autocommit"
"""The execution option of a query of the library's that needs no transaction."""

_IDLE = 0
"""libpq's status of a connection without a transaction."""

# The SQLSTATEs of a prepared statement whose result has changed, that is gone, or whose parameter no longer fits.
_STALE = ("0A000", "26000", "42883")

_is_reading: ContextVar[bool] = ContextVar("flask_jobs.is_reading", default=False)


@contextmanager
def own_reads() -> Iterator[None]:
    """Treat the block's queries as the library's. An execution option would not reach `refresh()` or lazy loads."""
    token = _is_reading.set(True)
    try:
        yield
    finally:
        _is_reading.reset(token)


def execute_own_read(cursor: Any, statement: str, parameters: Any, context: DefaultExecutionContext) -> bool:
    """A `do_execute` listener that runs the queries in `own_reads`, with the option `AUTOCOMMIT`, or of a job."""
    if context is None or context.is_crud or context.is_text:
        return False
    is_own = AUTOCOMMIT in context.execution_options or _is_reading.get()
    if not is_own and current_tracker.get() is None:
        return False
    dialect = context.dialect
    if dialect.driver not in ("psycopg", "psycopg2") or dialect.is_async:
        return False
    if has_listeners(dialect, "do_execute"):  # SQLAlchemy would skip them
        return False
    raw: Any = context.root_connection.connection.dbapi_connection
    execute = partial(dialect.do_execute, cursor, statement, parameters, context)
    is_idle = (raw.pgconn if dialect.driver == "psycopg" else raw.info).transaction_status == _IDLE
    if not (is_own or is_idle):
        return False
    if dialect.driver == "psycopg":
        execute = partial(_repeat_if_stale if is_idle else _execute_unprepared, execute, raw)
    if is_idle and _can_autocommit(context, raw):
        _execute_in_autocommit(execute, raw, context)
    else:
        execute()
    return True


def has_autocommitted(result: sa.CursorResult[Any]) -> bool:
    """Whether the query ran without a transaction."""
    return hasattr(result.context, AUTOCOMMIT)


def _repeat_if_stale(execute: Callable[[], None], raw: Any) -> None:
    try:
        execute()
    except raw.DatabaseError as error:
        if error.sqlstate not in _STALE:
            raise
        raw.rollback()
        # psycopg discards its prepared statements only when it rolls back a transaction, and autocommit begins none.
        with raw.transaction(force_rollback=True):
            pass
        execute()


def _execute_unprepared(execute: Callable[[], None], raw: Any) -> None:
    with without_preparing(raw):
        execute()


def _can_autocommit(context: DefaultExecutionContext, raw: Any) -> bool:
    """Whether the query may run without a transaction, and would have the same result."""
    if AUTOCOMMIT not in context.execution_options or raw.autocommit:
        return False
    if context.dialect.driver == "psycopg2" and (raw.isolation_level, raw.readonly, raw.deferrable) != (None,) * 3:
        return False  # it would apply these settings to the server's session, and reset them afterwards
    if context.dialect.default_isolation_level != "READ COMMITTED":
        return False
    return {"isolation_level", "stream_results", "yield_per"}.isdisjoint(context.execution_options)


def _execute_in_autocommit(execute: Callable[[], None], raw: Any, context: DefaultExecutionContext) -> None:
    # SQLAlchemy's `isolation_level` option would afterwards reset settings that the app has made on the connection.
    try:
        raw.autocommit = True
        execute()
    finally:
        try:
            raw.autocommit = False
        except Exception:  # whatever the client raises, no job may get a connection that autocommits
            if not raw.closed:  # SQLAlchemy can only report a lost connection that it invalidates itself
                context.root_connection.invalidate()
    setattr(context, AUTOCOMMIT, True)
