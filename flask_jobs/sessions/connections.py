"""Asks a database connection about the state of its transaction. Each client library reports that differently."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.engine.interfaces import ExecutionContext

# Errors on which InnoDB rolls back the transaction: a snapshot conflict, a full lock table, a deadlock.
_MYSQL_ROLLBACKS = (1020, 1206, 1213)
_MYSQL_LOCK_TIMEOUT = 1205

_POSTGRESQL_IN_ERROR = 3


def is_in_transaction(connection: sa.Connection) -> bool:
    """Whether the connection is in a transaction. Used to detect an outer transaction after the session's has ended."""
    return not connection.closed and connection.in_transaction()


def autocommits(connection: sa.Connection) -> bool:
    """Whether the DBAPI connection is in autocommit mode, which `connect_args` or a listener may have enabled."""
    raw: Any = connection.connection.dbapi_connection
    is_on = raw.get_autocommit() if hasattr(raw, "get_autocommit") else getattr(raw, "autocommit", None) is True
    if connection.dialect.name == "sqlite":  # many apps turn off sqlite3's own BEGIN and emit it in a listener
        return bool(is_on or raw.isolation_level is None) and not raw.in_transaction
    return bool(is_on)


def is_aborted(connection: sa.Connection) -> bool:
    """Whether PostgreSQL has aborted the transaction. A COMMIT would then roll back without raising an error."""
    if connection.closed or connection.invalidated:
        return False
    info = getattr(connection.connection.dbapi_connection, "info", None)
    return getattr(info, "transaction_status", None) == _POSTGRESQL_IN_ERROR


def has_rolled_back(connection: sa.Connection, error: BaseException) -> bool:
    """Whether this error made the database roll back, so that the next statement begins a new transaction."""
    raw: Any = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite":
        return not getattr(raw, "in_transaction", True)
    code = error.args[0] if error.args and connection.dialect.name in ("mysql", "mariadb") else None
    if code != _MYSQL_LOCK_TIMEOUT:
        return code in _MYSQL_ROLLBACKS
    with raw.cursor() as cursor:
        return bool(cursor.execute("SELECT 1 FROM DUAL WHERE @@innodb_rollback_on_timeout"))


def has_hidden_write(connection: sa.Connection) -> bool:
    """Ask PostgreSQL whether an apparently read-only transaction has written through a function call."""
    if connection.dialect.name != "postgresql" or connection.closed or connection.invalidated or is_aborted(connection):
        return False
    from sqlalchemy.exc import DBAPIError  # an app without sessions never imports SQLAlchemy

    with suppress(DBAPIError):  # the connection is lost, or the server lacks the function
        return connection.exec_driver_sql("SELECT txid_current_if_assigned()").scalar() is not None
    return False


def locks_bypass_snapshot(connection: sa.Connection) -> bool:
    """Whether a locking query sees later commits than a plain one, as it does on MySQL under REPEATABLE READ."""
    if connection.dialect.name not in ("mysql", "mariadb"):
        return False
    level = connection.get_execution_options().get("isolation_level", connection.default_isolation_level)
    return str(level).upper().replace("_", " ") == "REPEATABLE READ"


def is_stream_open(context: ExecutionContext | None) -> bool:
    """Whether the cursor of a streamed query is open. On SQLite, this check consumes one of its rows."""
    cursor: Any = None if context is None else context.cursor
    if isinstance(cursor, sqlite3.Cursor):
        try:
            cursor.fetchone()
        except sqlite3.ProgrammingError:
            return False
    return cursor is not None and not getattr(cursor, "closed", False) and bool(getattr(cursor, "connection", True))


def begin_on_sqlite(cursor: object) -> bool:
    """Send the BEGIN that sqlite3 postpones until the first INSERT, UPDATE or DELETE. Return whether it was sent."""
    if not isinstance(cursor, sqlite3.Cursor):
        return False
    connection = cursor.connection
    legacy = getattr(connection, "autocommit", -1) == -1  # sqlite3.LEGACY_TRANSACTION_CONTROL, from Python 3.12 on
    if legacy and connection.isolation_level is not None and not connection.in_transaction:
        connection.execute(f"BEGIN {connection.isolation_level}")
        return True
    return False


@contextmanager
def without_preparing(raw: Any) -> Iterator[None]:
    """Keep psycopg from preparing queries. After a migration, a stale one would abort the app's transaction."""
    threshold = getattr(raw, "prepare_threshold", None)
    if threshold is None:
        yield
        return
    raw.prepare_threshold = None
    try:
        yield
    finally:
        raw.prepare_threshold = threshold
