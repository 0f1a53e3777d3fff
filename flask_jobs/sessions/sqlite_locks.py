"""Tracks which transaction holds SQLite's write lock, in a form that other threads can read."""

from __future__ import annotations

import sqlite3
import weakref
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.pool import ConnectionPoolEntry

# A connection's latest transaction that tried to write, and how many rows the connection had changed before that.
_FIRST_WRITE = "flask_jobs.first_write"


def record_sqlite_write(connection: sa.Connection, cursor: object) -> None:
    """Record that the connection is about to write. Does nothing on other databases."""
    if not isinstance(cursor, sqlite3.Cursor) or (transaction := connection.get_transaction()) is None:
        return
    info = connection.info
    if _FIRST_WRITE not in info or info[_FIRST_WRITE][0]() is not transaction:
        info[_FIRST_WRITE] = weakref.ref(transaction), cursor.connection.total_changes


def find_write_transaction(entry: ConnectionPoolEntry) -> object | None:
    """Return a hashable identity of the connection's transaction if it has changed rows, and so holds the lock."""
    raw: Any = entry.dbapi_connection
    if raw is None or (first_write := entry.info.get(_FIRST_WRITE)) is None:
        return None
    transaction = first_write[0]()
    with suppress(sqlite3.ProgrammingError):  # the connection has just been closed
        if transaction and transaction.is_active and raw.in_transaction and raw.total_changes > first_write[1]:
            return weakref.ref(transaction)
    return None


def is_caused_by_sqlite_lock(error: BaseException) -> bool:
    """Whether a store error was raised because another transaction held SQLite's write lock."""
    cause = getattr(error.__cause__, "orig", error.__cause__)
    return int(getattr(cause, "sqlite_errorcode", 0)) & 0xFF == sqlite3.SQLITE_BUSY
