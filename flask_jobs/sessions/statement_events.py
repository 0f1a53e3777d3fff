"""Updates a connection's commit queues when a statement writes or an error rolls writes back."""

from __future__ import annotations

import re
import sqlite3
import weakref
from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from flask import g, has_app_context
from sqlalchemy import event
from sqlalchemy.engine.interfaces import ExceptionContext, ExecutionContext

from . import statements
from .commit_queue import QUEUE, CommitQueue
from .loaded_rows import marked_states
from .row_refresh import refresh_loaded_rows
from .write_tracker import rolled_back

_UPDATED_TABLE = re.compile(r"""^\s*UPDATE\s+(?:\S+\.)?["`]?(\w+)""", re.IGNORECASE)

# An attribute of a connection that has the listener `_after_execute`, and of a statement for which it has work.
_AFTER_LOCK = "_flask_jobs_after_lock"


def queues_on(connection: sa.Connection) -> tuple[CommitQueue, ...]:
    """Return the queues of the sessions that use this connection."""
    queues: tuple[CommitQueue, ...] = connection.get_execution_options().get(QUEUE, ())
    return queues


def context_id() -> int | None:
    """Identify the current app context, if there is one."""
    return id(vars(g)) if has_app_context() else None


def on_execute(cursor: object, sql: object, *arguments: Any) -> None:
    """Classify a statement that is about to run."""
    context: ExecutionContext | None = arguments[-1]  # a statement may have no parameters before it
    if context is None:
        return
    connection = context.root_connection
    queues = [queue for queue in queues_on(connection) if queue.frames]
    if not queues:
        return
    if len(queues) > 1:
        # The originating session is unknown, so count the statement for every session joined in this context.
        queues = [queue for queue in queues if queue.context == context_id()] or queues
    statement = statements.text_of(sql, context)
    effect, options = statements.effect_of(statement, context), context.execution_options
    is_streamed = options.get("stream_results") or options.get("yield_per")
    if not is_streamed and statements.takes_lock(statement, effect):  # a stream locks its rows as they are fetched
        _refresh_after_lock(queues, context, statement)
    for queue in queues:
        if effect.defers:
            queue.frames[-1].written.add(connection.engine)
        # Ignore statements run while the session connects. They come from listeners that run for every transaction.
        if queue.frames[0].transaction.is_active:
            queue.statements.add(effect)
        if effect.writes:
            if queue.tracker is not None and queue.tracker.reject_commit is not None:
                begin_on_sqlite(cursor)  # sqlite3 would commit DDL and WITH … INSERT immediately
            _count_write(queue, context, statement)
        elif is_streamed:
            queue.streams = [*(stream for stream in queue.streams if stream()), weakref.ref(context)]


def _refresh_after_lock(queues: Sequence[CommitQueue], context: ExecutionContext, statement: str) -> None:
    """Arrange for the rows that the library has loaded to be refreshed as soon as this statement has its lock."""
    # A session cannot run a query while it connects or flushes. The library's own reads also count as flushing.
    transactions = [queue.frames[0].transaction for queue in queues]
    sessions = [each.session for each in transactions if each.is_active and not each.session._flushing]
    if not (sessions := list(filter(marked_states, sessions))):
        return
    element = context.compiled.statement if context.compiled is not None else None
    loads_instances = any(isinstance(each["type"], type) for each in getattr(element, "column_descriptions", ()))
    connection = context.root_connection
    if _AFTER_LOCK not in vars(connection):  # any listener slows a connection down, so add it only when it is needed
        event.listen(connection, "after_cursor_execute", _after_execute)
        setattr(connection, _AFTER_LOCK, True)
    setattr(context, _AFTER_LOCK, (sessions, statement, loads_instances))


def _after_execute(
    connection: sa.Connection, cursor: object, sql: object, parameters: object, context: object, executemany: bool
) -> None:
    sessions, statement, loads_instances = getattr(context, _AFTER_LOCK, ((), "", False))
    for session in sessions:
        before, session._flushing = session._flushing, True
        try:
            refresh_loaded_rows(session, statement, loads_instances=loads_instances)
        finally:
            session._flushing = before


def _count_write(queue: CommitQueue, context: ExecutionContext, statement: str) -> None:
    connection, root = context.root_connection, queue.frames[0]
    queue.check_last_write()
    if statements.first_word(statement) == "ROLLBACK":
        _lose_writes(queue, connection, None)
        return
    if queue.tracker is not None and queue.tracker.has_detached_rows and not root.transaction.session._flushing:
        queue.tracker.updated_tables.update(_UPDATED_TABLE.findall(statement[:200]))
    queue.frames[-1].changed[connection.engine] += 1
    queue.frames[-1].write_statements.add((connection.engine, statements.describe_write(statement[:200])))
    if statements.commits_itself(statement, connection):
        for frame in queue.frames:
            frame.changed[connection.engine] = 0
            frame.write_statements = {each for each in frame.write_statements if each[0] is not connection.engine}
    elif not context.executemany and statements.reports_row_count(statement):
        queue.last_write = connection.engine, context


def on_error(failure: ExceptionContext) -> None:
    """Remove a failed write from the write count, and detect whether the database rolled back earlier writes too."""
    connection, context = failure.connection, failure.execution_context
    if connection is None:
        return
    for queue in queues_on(connection):
        if not queue.frames:
            continue
        frame = queue.frames[-1]
        queue.error = error = failure.sqlalchemy_exception or failure.original_exception
        if context is None or failure.is_disconnect or not isinstance(error, sa.exc.DBAPIError):
            continue
        if queue.last_write is not None and queue.last_write[1] is context:
            queue.last_write = None
        # Keep counting a failed bulk write: the job sees the error, but may not realise that the other rows were lost.
        statement = statements.text_of(failure.statement, context)
        is_single = statements.effect_of(statement, context).writes and not statements.is_bulk(statement, context)
        if is_single and frame.changed[connection.engine]:
            frame.changed[connection.engine] -= 1
        if queue.writes and statements.has_rolled_back(connection, failure.original_exception):
            _lose_writes(queue, connection, error)


def _lose_writes(queue: CommitQueue, connection: sa.Connection, error: BaseException | None) -> None:
    """Record a rollback that SQLAlchemy is unaware of."""
    if not sum(frame.changed.pop(connection.engine, 0) for frame in queue.frames):
        return
    if queue.queued():
        queue.aborted_by = error
    if queue.tracker is not None:
        queue.tracker.add(rolled_back(error, by_app=error is None))


def begin_on_sqlite(cursor: object) -> None:
    """Send the BEGIN that sqlite3 postpones until the first INSERT, UPDATE or DELETE."""
    if not isinstance(cursor, sqlite3.Cursor):
        return
    connection = cursor.connection
    legacy = getattr(connection, "autocommit", -1) == -1  # sqlite3.LEGACY_TRANSACTION_CONTROL, from Python 3.12 on
    if legacy and connection.isolation_level is not None and not connection.in_transaction:
        connection.execute(f"BEGIN {connection.isolation_level}")
