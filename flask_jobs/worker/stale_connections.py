"""Replaces the app's pooled database connections that the server has closed, or that lead to a demoted primary."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from .. import clock
from ..app_state import AppState
from ..sessions.database_errors import READ_ONLY, find_code
from ..sessions.internals import has_pre_ping

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.pool import ConnectionPoolEntry

# Seconds without use after which a connection is pinged. A busy worker therefore adds no round trip.
_PING_AFTER = 1.0

_USED_AT = "flask_jobs.used_at"
_IS_NEW = "flask_jobs.is_new"
_KNOWN_REFUSALS = "flask_jobs.known_refusals"

# Each query returns a row if the connection cannot write. MySQL and MariaDB have different names for the last setting.
_POSTGRESQL_READ_ONLY = "SELECT 1 WHERE current_setting('transaction_read_only') = 'on'"
_MYSQL_READ_ONLY = (
    "SHOW VARIABLES WHERE Value <> 'OFF' "
    "AND Variable_name IN ('read_only', 'innodb_read_only', 'transaction_read_only', 'tx_read_only')"
)


@contextmanager
def replacing_stale_connections(state: AppState) -> Iterator[None]:
    """Test suspect connections when they are taken from the app's pools during the `with` block."""
    with state.job_context():
        engines = {engine.pool: engine for engine in state.sessions.engines()}
    with ExitStack() as stack:
        for engine in engines.values():
            if engine.dialect.name != "sqlite" and not engine.dialect.is_async:
                stack.enter_context(_ConnectionTester(engine).listening())
        yield


class _ConnectionTester:
    """Tests a connection of one engine if it has been idle, or if a write has been refused since its last test."""

    def __init__(self, engine: sa.Engine) -> None:
        self._engine = engine
        self._dialect = engine.dialect
        self._pings = not has_pre_ping(engine.pool)
        self._refusals = 0

    @contextmanager
    def listening(self) -> Iterator[None]:
        from sqlalchemy import event  # an app without engines does not load SQLAlchemy

        pool = self._engine.pool
        listeners: list[tuple[object, str, Callable[..., None]]] = [
            (pool, "connect", self._on_connect),
            (pool, "checkout", self._on_checkout),
            (self._dialect, "handle_error", self._on_error),
        ]
        if self._pings:
            listeners.append((pool, "checkin", _mark_used))
        with ExitStack() as stack:
            for target, name, listener in listeners:
                event.listen(target, name, listener, insert=True)  # the app's own listeners may use the connection
                stack.callback(event.remove, target, name, listener)
            yield

    def _on_error(self, failure: sa.engine.ExceptionContext) -> None:
        if find_code(failure.original_exception) in READ_ONLY:
            self._refusals += 1

    def _on_connect(self, connection: object, entry: ConnectionPoolEntry) -> None:
        entry.info[_IS_NEW] = True
        entry.info[_KNOWN_REFUSALS] = self._refusals

    def _on_checkout(self, connection: Any, entry: ConnectionPoolEntry, proxy: object) -> None:
        info = entry.info
        if info.pop(_IS_NEW, False):  # if a replacement were rejected too, the pool would give up and raise
            _mark_used(connection, entry)
            return
        may_be_demoted = info.get(_KNOWN_REFUSALS, 0) != self._refusals
        may_be_closed = self._pings and clock.monotonic() - info.get(_USED_AT, -math.inf) >= _PING_AFTER
        if (may_be_demoted or may_be_closed) and not _is_in_use(self._engine.pool, connection):
            info[_KNOWN_REFUSALS] = self._refusals
            self._replace_unless(_is_writable if may_be_demoted else _ping, connection)

    def _replace_unless(self, test: Callable[[sa.Dialect, Any], bool], connection: Any) -> None:
        """Make the pool open a new connection, unless this one passes the test."""
        from sqlalchemy.exc import DisconnectionError

        try:
            has_passed = test(self._dialect, connection)
        except (self._dialect.loaded_dbapi.Error, OSError) as error:
            raise DisconnectionError from error
        if not has_passed:
            raise DisconnectionError("The server is read-only, and its address may lead to a new primary by now.")


def _mark_used(connection: object, entry: ConnectionPoolEntry) -> None:
    entry.info[_USED_AT] = clock.monotonic()


def _is_in_use(pool: sa.Pool, connection: object) -> bool:
    """Whether psycopg's connection is shared and in a transaction, where it would fail any test.

    In other pools, such a transaction was left over, for example by a listener, so the connection may be replaced.
    """
    from sqlalchemy.pool import SingletonThreadPool, StaticPool

    is_shared = isinstance(pool, StaticPool | SingletonThreadPool)
    return is_shared and bool(getattr(getattr(connection, "info", None), "transaction_status", 0))


def _ping(dialect: sa.Dialect, connection: Any) -> bool:
    # On pg8000, SQLAlchemy's ping begins a transaction, which would swallow the writes of an autocommit connection.
    with _autocommitting(connection) if dialect.driver == "pg8000" else nullcontext():
        dialect.do_ping(connection)
    return True


def _is_writable(dialect: sa.Dialect, connection: Any) -> bool:
    """Ask the server, because the refused write may have been in a transaction that the app had made read-only."""
    if dialect.name == "postgresql":
        with _autocommitting(connection):
            return not _has_rows(connection, _POSTGRESQL_READ_ONLY)
    return dialect.name not in ("mysql", "mariadb") or not _has_rows(connection, _MYSQL_READ_ONLY)


def _has_rows(connection: Any, query: str) -> bool:
    with closing(connection.cursor()) as cursor:
        cursor.execute(query)
        return bool(cursor.fetchall())


@contextmanager
def _autocommitting(connection: Any) -> Iterator[None]:
    """Begin no transaction on PostgreSQL. A rollback could end the app's, because a `StaticPool` shares connections."""
    before = connection.autocommit
    connection.autocommit = True
    yield
    connection.autocommit = before  # after an error, the connection is discarded
