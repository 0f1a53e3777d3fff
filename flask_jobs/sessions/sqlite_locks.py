"""Tracks which transaction holds SQLite's write lock, in a form that other threads can read.

Only the thread that uses a connection may call into it. In recent versions of SQLite, even `in_transaction` waits for
the running statement, and Python holds the GIL meanwhile.
"""

from __future__ import annotations

import sqlite3
import weakref
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.pool import ConnectionPoolEntry

_LATEST_WRITE = "flask_jobs.latest_write"

# Inside a transaction, these statements take the write lock even if they match no row. DDL may have nothing to do.
_LOCKING_VERBS = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "WITH"})


class _Write(NamedTuple):
    """A connection's latest write, which may still be waiting for the lock.

    `had_lock` and `total_changes` describe the connection before it. `cursor` is a weak proxy, because whichever thread
    drops a cursor last resets its statement. It is None if the write has failed, or may not take the lock.
    """

    transaction: weakref.ref[sa.RootTransaction]
    had_lock: bool
    total_changes: int
    cursor: sqlite3.Cursor | None


def record_sqlite_write(connection: sa.Connection, cursor: object, verb: str) -> None:
    """Record that the connection is about to write in a transaction. Does nothing on other databases."""
    if not isinstance(cursor, sqlite3.Cursor) or (transaction := connection.get_transaction()) is None:
        return
    info = connection.info
    raw = cursor.connection
    previous: _Write | None = info.get(_LATEST_WRITE)
    had_lock = previous is not None and previous.transaction() is transaction and _has_lock_after(previous, raw)
    watched: Any = weakref.proxy(cursor) if verb in _LOCKING_VERBS else None
    info[_LATEST_WRITE] = _Write(weakref.ref(transaction), had_lock, raw.total_changes, watched)


def has_sqlite_write(connection: sa.Connection) -> bool:
    """Whether a write is recorded for the connection. Always false on other databases."""
    return not connection.closed and not connection.invalidated and _LATEST_WRITE in connection.info


def recheck_sqlite_write(connection: sa.Connection) -> None:
    """Ask SQLite whether the lock is held, after a statement that has failed or may have ended the transaction."""
    if has_sqlite_write(connection):
        write: _Write = connection.info[_LATEST_WRITE]
        raw: Any = connection.connection.dbapi_connection
        had_lock = _has_lock_after(write, raw)
        connection.info[_LATEST_WRITE] = _Write(write.transaction, had_lock, raw.total_changes, cursor=None)


def forget_sqlite_write(connection: sa.Connection) -> None:
    """Record that the statement that is about to run leaves no transaction open."""
    connection.info.pop(_LATEST_WRITE, None)


def _has_lock_after(write: _Write, raw: sqlite3.Connection) -> bool:
    return raw.in_transaction and (write.had_lock or raw.total_changes > write.total_changes)


def find_write_transaction(entry: ConnectionPoolEntry) -> object | None:
    """Return a hashable identity of the connection's transaction if it holds the lock. Safe to call from any thread."""
    write: _Write | None = entry.info.get(_LATEST_WRITE)
    if write is None or (transaction := write.transaction()) is None or not transaction.is_active:
        return None
    return write.transaction if write.had_lock or _has_written(write.cursor) else None


def _has_written(cursor: sqlite3.Cursor | None) -> bool:
    """Whether the cursor's statement is past its wait for the lock. Neither attribute calls into SQLite."""
    try:
        # `execute` sets `lastrowid` when any statement succeeds. `executemany` counts its rows as it proceeds.
        return cursor is not None and (cursor.lastrowid is not None or cursor.rowcount > 0)
    except ReferenceError:  # the statement has ended, and not with an error
        return True


def is_caused_by_sqlite_lock(error: BaseException) -> bool:
    """Whether a store error was raised because another transaction held SQLite's write lock."""
    cause = getattr(error.__cause__, "orig", error.__cause__)
    return int(getattr(cause, "sqlite_errorcode", 0)) & 0xFF == sqlite3.SQLITE_BUSY
