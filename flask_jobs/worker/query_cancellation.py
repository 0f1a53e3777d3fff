"""Cancels the SQL statements of aborted jobs, and finds those that wait for a lock.

A database server does not notice a closed connection while it executes a statement. The statement runs to its end and
keeps its locks, unless another connection cancels it.
"""

from __future__ import annotations

import logging
import threading
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from .._internal import log
from ..driver import ContextFactory
from ..scoreboard.writer import NullWriter

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.pool import ConnectionPoolEntry

logger = logging.getLogger(__name__)

_BACKEND = "flask_jobs.backend"

# After a restart, or on a different server behind the same address, an id could refer to someone else's session. Each
# id is therefore paired with a fingerprint. The upper bits of UUID_SHORT() are the server's id and start time.
_POSTGRESQL_FINGERPRINT = "md5(extract(epoch FROM backend_start)::text)"
_MYSQL_FINGERPRINT = "CAST(CRC32(CONCAT(@@hostname, @@port, UUID_SHORT() >> 24)) AS CHAR)"

# A backend belongs to the login role. After SET ROLE, a session may neither inspect nor cancel it.
_AS_LOGIN_ROLE = "FROM set_config('role', 'none', true)"
_POSTGRESQL_BACKEND = f"FROM pg_stat_get_activity((SELECT {{}} {_AS_LOGIN_ROLE}))"

_IDENTIFY = {
    "postgresql": f"SELECT pid, {_POSTGRESQL_FINGERPRINT} {_POSTGRESQL_BACKEND.format('pg_backend_pid()')}",
    "mysql": f"SELECT CONNECTION_ID(), {_MYSQL_FINGERPRINT}",
    "mariadb": f"SELECT CONNECTION_ID(), {_MYSQL_FINGERPRINT}",
}

# Each statement returns the id and fingerprint of the backends that wait for a lock, and the id of the blocking one.
_POSTGRESQL_LOCK_WAITS = (
    (
        f"SELECT pid, {_POSTGRESQL_FINGERPRINT}, (pg_blocking_pids(pid))[1] {_POSTGRESQL_BACKEND.format('NULL::int')} "
        "WHERE wait_event_type = 'Lock'"
    ),
)
_MYSQL_LOCK_WAITS = (
    (
        f"SELECT id, {_MYSQL_FINGERPRINT}, NULL FROM information_schema.processlist "
        "WHERE state REGEXP '^(Waiting for .*|User) lock$'"
    ),
    # Last, because it fails without the PROCESS privilege.
    (
        f"SELECT trx_mysql_thread_id, {_MYSQL_FINGERPRINT}, NULL FROM information_schema.innodb_trx "
        "WHERE trx_state = 'LOCK WAIT'"
    ),
)


class HeldConnections:
    """The connections that a worker thread has checked out. Each change is written to its scoreboard."""

    def __init__(self, scoreboard: NullWriter) -> None:
        self.backends: dict[ConnectionPoolEntry, str] = {}
        self.lock = threading.RLock()
        """Held during a cancellation, so that no connection is handed to a different job in the meantime."""
        self._scoreboard = scoreboard

    def add(self, entry: ConnectionPoolEntry, backend: str) -> None:
        """Record a checkout."""
        self.backends[entry] = backend
        self._scoreboard.backends_changed(" ".join(self.backends.values()))

    def remove(self, entry: ConnectionPoolEntry) -> None:
        """Record a checkin."""
        with self.lock:
            self.backends.pop(entry, None)
            self._scoreboard.backends_changed(" ".join(self.backends.values()))


class StatementCanceller:
    """Tracks which worker thread holds each of the app's database connections, and cancels their statements.

    A *backend* is the server's side of a connection. It is identified by the string `engine:id:fingerprint`, which is
    empty if the backend is unknown.
    """

    def __init__(self, engines: Sequence[sa.Engine] = (), context: ContextFactory = nullcontext) -> None:
        self._engines = [(str(zlib.crc32(str(engine.url).encode())), engine) for engine in dict.fromkeys(engines)]
        self._context = context
        self._threads: dict[int, HeldConnections] = {}
        self._holders: dict[ConnectionPoolEntry, HeldConnections] = {}

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Listen for the engines' pool events during the `with` block."""
        with ExitStack() as stack:
            for key, engine in self._engines:
                from sqlalchemy import event  # an app without engines does not load SQLAlchemy

                listeners: dict[str, Callable[..., None]] = {
                    "checkout": partial(self._on_checkout, key, engine.dialect.name),
                    "checkin": self._on_checkin,
                    "detach": self._on_checkin,
                    "close": self._on_checkin,  # SQLite must not be interrupted while it frees the connection
                    "invalidate": self._on_invalidate,
                }
                for name, listener in listeners.items():
                    event.listen(engine.pool, name, listener, insert=True)
                    stack.callback(event.remove, engine.pool, name, listener)
            yield

    def track_this_thread(self, held: HeldConnections) -> None:
        """Record in `held` the connections that the calling thread checks out."""
        self._threads[threading.get_ident()] = held

    def cancel_held(self, held: HeldConnections) -> None:
        """Cancel the statements of one thread. Safe to call from any thread."""
        with held.lock:
            for entry, backend in list(held.backends.items()):
                self._cancel(entry.dbapi_connection, backend)

    def cancel_backends(self, backends: Iterable[str]) -> None:
        """Cancel the statements of these backends, which may belong to another process. Failures are logged."""
        for backend in backends:
            with _logging_failure():
                key, number, fingerprint = backend.split(":")[:3]
                if engine := dict(self._engines).get(key):
                    self._cancel_backend(engine, int(number), fingerprint)

    def find_lock_waits(self, backends: Sequence[str]) -> dict[str, int | None]:
        """Map those backends that the server reports as waiting for a lock to the blocking session's id, if known."""
        waits: dict[str, int | None] = {}
        for key, engine in dict(self._engines).items():
            if not any(backend.startswith(f"{key}:") for backend in backends):
                continue
            try:
                with self._open_cursor(engine) as cursor:
                    for query in _POSTGRESQL_LOCK_WAITS if engine.dialect.name == "postgresql" else _MYSQL_LOCK_WAITS:
                        cursor.execute(query)
                        for number, fingerprint, blocker in cursor.fetchall():
                            waits[f"{key}:{number}:{fingerprint}"] = blocker
            except Exception as error:  # each driver has its own error classes
                log.write(logger, logging.DEBUG, "Could not check whether jobs wait for a database lock: %s", error)
        return {backend: waits[backend] for backend in backends if backend in waits}

    def _on_checkout(self, key: str, dialect: str, connection: Any, entry: ConnectionPoolEntry, proxy: object) -> None:
        if (held := self._threads.get(threading.get_ident())) is None:
            return
        if _BACKEND not in entry.info:
            entry.info[_BACKEND] = _identify(connection, key, dialect)
        self._holders[entry] = held
        held.add(entry, entry.info[_BACKEND])

    def _on_checkin(self, connection: Any, entry: ConnectionPoolEntry) -> None:
        if (held := self._holders.pop(entry, None)) is not None:
            held.remove(entry)

    def _on_invalidate(self, connection: Any, entry: ConnectionPoolEntry, error: BaseException | None) -> None:
        # SQLAlchemy discards a connection whose statement was interrupted by `JobTimeout` or a similar exception.
        if entry in self._holders and error is not None and not isinstance(error, Exception):
            self._cancel(connection, entry.info.get(_BACKEND, ""))

    def _cancel(self, connection: Any, backend: str) -> None:
        # PostgreSQL's own cancel request also passes through PgBouncer. `interrupt` is SQLite's.
        for method in ("cancel_safe", "cancel", "interrupt"):
            if hasattr(connection, method):
                with _logging_failure():
                    getattr(connection, method)()
                return
        self.cancel_backends(backend.split())

    @contextmanager
    def _open_cursor(self, engine: sa.Engine) -> Iterator[Any]:
        from sqlalchemy.pool import NullPool

        from ..drivers.database.servers.app_connections import AppConnections

        # Bypass the app's pool, which the aborted job may have exhausted.
        creator = AppConnections(engine, self._context).creator_with(lambda arguments: arguments)
        pool = NullPool(creator)  # type: ignore[arg-type]  # the protocol names the parameter differently
        with closing(pool.connect()) as connection, closing(connection.cursor()) as cursor:
            yield cursor

    def _cancel_backend(self, engine: sa.Engine, number: int, fingerprint: str) -> None:
        with self._open_cursor(engine) as cursor:
            if engine.dialect.name == "postgresql":
                find = f"SELECT {_POSTGRESQL_FINGERPRINT} {_POSTGRESQL_BACKEND.format(number)}"
                cancel = f"SELECT pg_cancel_backend({number}) {_AS_LOGIN_ROLE}"
            else:
                is_active = f"id = {number} AND command <> 'Sleep'"
                find = f"SELECT {_MYSQL_FINGERPRINT} FROM information_schema.processlist WHERE {is_active}"
                cancel = f"KILL QUERY {number}"
            cursor.execute(find)
            if [row[0] for row in cursor.fetchall()] == [fingerprint]:
                cursor.execute(cancel)


def _identify(connection: Any, key: str, dialect: str) -> str:
    """Query the server for the backend of a connection that was just checked out."""
    if dialect not in _IDENTIFY:
        return ""
    # Ignore all driver errors. If the connection is broken, the job's own statement will report it.
    with suppress(Exception):
        announced = connection.info.backend_pid if dialect == "postgresql" else connection.thread_id()
        try:
            with closing(connection.cursor()) as cursor:
                cursor.execute(_IDENTIFY[dialect])
                number, fingerprint = cursor.fetchone()
        finally:
            connection.commit()  # a rollback would undo the settings of the app's `connect` listeners
        # A connection pooler reports its own id, and shares the backend with other clients.
        if number == announced and fingerprint:
            return f"{key}:{number}:{fingerprint}"
    return ""


@contextmanager
def _logging_failure() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # each driver has its own error classes
        message = "Could not cancel the SQL statement of an aborted job; it may still be running: %s"
        log.write(logger, logging.WARNING, message, error)
