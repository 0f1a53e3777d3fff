"""Caches the most recently used connection, because a pool checkout takes as long as a short statement."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any, Protocol

import sqlalchemy as sa
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.pool import ConnectionPoolEntry, Pool, PoolProxiedConnection, QueuePool

from .... import clock

POOL_SIZE, MAX_CONNECTIONS = 5, 15
"""The pool size and the maximum number of connections, per process and server."""

MAX_CONNECTION_AGE = 300.0
"""Maximum connection age in seconds. After a failover, the address may point to a different server."""

SPARE_CONNECTION_IDLE = 5.0
"""Seconds after which a `SharedConnectionCache` closes an unused connection."""

# The longest wait for a shared connection, in seconds. Nobody waits for one that has been in use for longer.
_MAX_WAIT = 0.25

_IS_USABLE = "flask_jobs.is_usable"
_RETURNED_AT = "flask_jobs.returned_at"


class IsUsable(Protocol):
    """A health check, implemented by `OpenFile.is_current`, `_MysqlSession.is_usable` and `_postgresql_session`."""

    def __call__(self) -> bool: ...


class ConnectionOrigin:
    """Records when a connection was detached from its engine, and the engine's pool at that time."""

    def __init__(self, engine: sa.Engine) -> None:
        self._engine = engine
        self._pool = engine.pool
        self._opened_at = clock.monotonic()

    def is_outdated(self) -> bool:
        """Whether the connection is too old or its engine was disposed. Reconnecting might reach a different server."""
        return self._engine.pool is not self._pool or clock.monotonic() - self._opened_at > MAX_CONNECTION_AGE


class ReconnectingWatch:
    """Base class for a `Watch` with a dedicated connection, which it reopens if it is lost or outdated."""

    def __init__(self, engine: sa.Engine) -> None:
        self._engine = engine
        self._origin = ConnectionOrigin(engine)
        self._lock = threading.Lock()
        self._pooled: PoolProxiedConnection | None = None
        self._connection: Any = None
        self._reconnect_at = 0.0

    def is_current(self) -> bool:
        """Always true, because a lost connection is reopened."""
        return True

    def close(self) -> None:
        """Close the connection."""
        with self._lock:
            self._disconnect()

    def _disconnect(self) -> None:
        pooled = self._pooled
        self._pooled = None
        self._connection = None
        if pooled is not None:
            with contextlib.suppress(self._engine.dialect.loaded_dbapi.Error, sa.exc.SQLAlchemyError, OSError):
                pooled.close()


def check_on_checkout(engine: sa.Engine, create_check: Callable[[Any, ConnectionPoolEntry], IsUsable]) -> None:
    """Make the engine replace unusable connections. `create_check` builds the check for each new connection."""

    def opened(connection: DBAPIConnection, entry: ConnectionPoolEntry) -> None:
        entry.info[_IS_USABLE] = create_check(connection, entry)

    sa.event.listen(engine, "connect", opened)
    sa.event.listen(engine, "checkout", _reject_unusable)


class ConnectionCache:
    """Checks out an engine's connections. Caches one connection, provided that its health can be checked."""

    def __init__(self, engine: sa.Engine) -> None:
        self._engine = engine
        self._cached: list[tuple[PoolProxiedConnection, IsUsable, Pool]] = []

    def check_out(self) -> PoolProxiedConnection:
        """Return a connection that appears to be usable."""
        if self._cached and (cached := self._take_cached()) is not None:
            connection, is_usable, pool = cached
            # A disposed engine has a new pool.
            if pool is self._engine.pool and is_usable():
                return connection
            connection.invalidate()
            connection.close()
        return self._engine.raw_connection()

    def check_in(self, connection: PoolProxiedConnection) -> None:
        """Cache the connection for the next call, or return it to the pool."""
        if not self._cached and connection.is_valid and not self._has_waiters():
            is_usable = connection.info.get(_IS_USABLE)
            if is_usable is not None:
                self._cached.append((connection, is_usable, self._engine.pool))
                return
        connection.close()

    def return_idle(self) -> None:
        """Return the cached connection to the pool."""
        while (cached := self._take_cached()) is not None:
            cached[0].close()

    def _has_waiters(self) -> bool:
        """Whether another thread may be waiting for a pooled connection."""
        pool = self._engine.pool
        # Pools for SQLite files have no limit.
        return isinstance(pool, QueuePool) and pool.size() > 0 and pool.checkedout() >= MAX_CONNECTIONS

    def _take_cached(self) -> tuple[PoolProxiedConnection, IsUsable, Pool] | None:
        try:
            return self._cached.pop()
        except IndexError:
            return None


class SharedConnectionCache(ConnectionCache):
    """Serves many mostly idle threads from one connection, and closes additional ones when they are no longer used.

    If the connection is in use, a thread for which `may_wait()` is true waits briefly for it. Any other thread gets an
    additional connection immediately.
    """

    def __init__(self, engine: sa.Engine, may_wait: Callable[[], bool]) -> None:
        super().__init__(engine)
        self._may_wait = may_wait
        self._returned = threading.Condition()
        # Maps each thread that is using a connection to the time of its checkout.
        self._users: dict[int, float] = {}
        # Idle connections stay here, not in the pool. This also closes those of the occasional schema check.
        sa.event.listen(engine, "checkin", lambda _connection, entry: entry.close())

    def check_out(self) -> PoolProxiedConnection:
        """Return a connection that appears to be usable."""
        thread = threading.get_ident()
        with self._returned:
            if thread not in self._users and self._may_wait():
                self._returned.wait_for(lambda: not self._has_recent_user(), _MAX_WAIT)
            self._users[thread] = clock.monotonic()
        try:
            return super().check_out()
        except BaseException:
            self._end_use()
            raise

    def check_in(self, connection: PoolProxiedConnection) -> None:
        """Cache the connection for the next call, and close the spare ones."""
        try:
            if connection.is_valid and _IS_USABLE in connection.info and not self._has_waiters():
                connection.info[_RETURNED_AT] = clock.monotonic()
                self._cached.append((connection, connection.info[_IS_USABLE], self._engine.pool))
            else:
                connection.close()
        finally:
            self._end_use()
        while (spare := self._take_spare()) is not None:
            spare.close()

    def _has_recent_user(self) -> bool:
        return any(clock.monotonic() - since < _MAX_WAIT for since in self._users.values())

    def _end_use(self) -> None:
        with self._returned:
            self._users.pop(threading.get_ident(), None)
            self._returned.notify_all()

    def _take_cached(self) -> tuple[PoolProxiedConnection, IsUsable, Pool] | None:
        with self._returned:
            return super()._take_cached()

    def _take_spare(self) -> PoolProxiedConnection | None:
        with self._returned:
            if not self._cached:
                return None
            oldest = self._cached[0][0]
            if clock.monotonic() - oldest.info[_RETURNED_AT] < SPARE_CONNECTION_IDLE:
                return None
            del self._cached[0]
            return oldest


def _reject_unusable(_connection: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: PoolProxiedConnection) -> None:
    if not entry.info[_IS_USABLE]():
        raise sa.exc.DisconnectionError
