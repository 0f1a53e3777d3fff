"""Nests SQLite's savepoints in a transaction, and warns if the app relied on a savepoint to commit."""

from __future__ import annotations

import logging

from sqlalchemy.engine.interfaces import ExecutionContext

from .._internal.app_warnings import warn
from .commit_queue import CommitQueue, Reason
from .connections import begin_on_sqlite, is_in_transaction
from .statement_events import queues_on

logger = logging.getLogger(__name__)


def begin_if_savepoint(cursor: object, statement: object, parameters: object, context: ExecutionContext) -> None:
    """Send BEGIN if the statement creates a savepoint outside a transaction."""
    if isinstance(statement, str) and statement.startswith("SAVEPOINT") and begin_on_sqlite(cursor):
        for queue in queues_on(context.root_connection):
            queue.state.record_begin_for_savepoint(context.root_connection)


def warn_of_lost_savepoint(queue: CommitQueue) -> None:
    """Warn if the transaction of a released savepoint has ended without a commit, a rollback or an error."""
    state = queue.state
    connection = queue.state.begun_for_savepoint
    if state.is_committing or queue.reason_to_discard() is not Reason.CLOSED:
        return
    if connection is not None and is_in_transaction(connection):  # the owner of an outer transaction may still commit
        return
    message = (
        "The changes made in begin_nested() were not saved (%s), because the session was closed without a commit. In a "
        "SQLite database that can store jobs, releasing a savepoint does not commit. Call commit() after the block."
    )
    warn(logger, "sqlite-savepoint", message, ", ".join(sorted(state.released_writes)), once=state.released_writes)
