"""Caches the most recently used connection, because a pool checkout takes as long as a short statement."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any

import sqlalchemy as sa
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.pool import ConnectionPoolEntry, Pool, PoolProxiedConnection, QueuePool

from .... import clock

POOL_SIZE, MAX_CONNECTIONS = 5, 15
"""The pool size and the maximum number of connections, per process and server."""

MAX_CONNECTION_AGE = 300.0
"""Maximum connection age in seconds. After a failover, the address may point to a different server."""

IsUsable = Callable[[], bool]
"""Checks whether a connection is still usable."""

_IS_USABLE = "flask_jobs.is_usable"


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
        pooled, self._pooled, self._connection = self._pooled, None, None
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


def _reject_unusable(_connection: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: PoolProxiedConnection) -> None:
    if not entry.info[_IS_USABLE]():
        raise sa.exc.DisconnectionError
