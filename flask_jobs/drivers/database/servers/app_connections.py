"""Opens connections of the library in the same way as the app's engine opens its own.

SQLAlchemy does not show the `connect_args` or the `creator` of an engine, and listeners may change the arguments of
each connection. So the app's engine also opens the library's connections, with some arguments changed.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.pool import ConnectionPoolEntry

from ....errors import ConfigurationError

Arguments = Mapping[str, Any]
"""The named arguments with which a Python driver connects."""

Change = Callable[[Arguments], Arguments]
"""Turns the arguments for a connection of the app into those for a connection of the library."""

Context = Callable[[], AbstractContextManager[object]]
"""Returns an app context, which listeners of the app may need."""

Limit = Callable[[Any], AbstractContextManager[object]]
"""Limits how long the statements of a new connection wait for an answer."""

_CONNECTS = "_flask_jobs_connects"

_installing = threading.Lock()
_change: ContextVar[Change | None] = ContextVar("flask_jobs.change", default=None)


class AppConnections:
    """Opens connections like the app's engine, within a `context` of the app. A `url` replaces the engine's."""

    def __init__(self, engine: sa.Engine, context: Context = nullcontext, url: sa.URL | None = None) -> None:
        self._engine = engine
        self._context = context
        self._url = url
        with _installing:
            if _CONNECTS not in vars(engine.dialect):
                event.listen(engine, "do_connect", _connect)
                setattr(engine.dialect, _CONNECTS, True)

    @property
    def driver(self) -> str:
        """The name of the app's Python driver."""
        dialect = self._engine.dialect
        # SQLAlchemy has one name for the sync and the async driver of psycopg.
        return f"{dialect.driver} (async)" if dialect.is_async else dialect.driver

    def creator_with(
        self, change: Change, limit: Limit = nullcontext
    ) -> Callable[[ConnectionPoolEntry], DBAPIConnection]:
        """Return a `creator` for an engine of the library. A `creator` of the app gets no changed arguments."""

        def creator(connection_record: ConnectionPoolEntry) -> DBAPIConnection:
            with self._context():
                return self._open(connection_record, lambda given: change(self._redirect(given)), limit)

        return creator

    def extra_arguments(self) -> Arguments | None:
        """Return the arguments that are not in the URL; None if the app's `creator` or listener connects."""
        with self._context(), _changing(_capture):
            try:
                self._engine.pool._invoke_creator(None).close()  # type: ignore[arg-type]  # no pool asks for it
            except _Captured as captured:
                _, in_url = self._engine.dialect.create_connect_args(self._engine.url)
                return {name: value for name, value in captured.arguments.items() if in_url.get(name) != value}
            except Exception:  # the app's function may raise anything, for instance while the server is down
                return None
        return None

    def _redirect(self, arguments: Arguments) -> Arguments:
        if self._url is None:
            return arguments
        (_, old), (_, new) = map(self._engine.dialect.create_connect_args, (self._engine.url, self._url))
        added = {name: value for name, value in arguments.items() if (name, value) not in old.items()}
        return {**{name: added[name] for name in added.keys() - {"host", "hostaddr", "port"}}, **new}

    def _open(self, entry: Any, change: Change, limit: Limit) -> DBAPIConnection:
        pool = self._engine.pool
        # A pool from `pool.recreate()` would also send "checkout". Listeners of that event set what belongs to one
        # request, such as its tenant.
        with _changing(change):
            connection = pool._invoke_creator(entry)
        try:
            entry.dbapi_connection = connection  # SQLAlchemy's own listener looks for the connection there
            with limit(connection):
                pool.dispatch.connect(connection, entry)
                # A listener may have begun a transaction. A rollback would undo its settings.
                connection.commit()
        except BaseException:
            entry.dbapi_connection = None
            connection.close()
            raise
        return connection


class _Captured(Exception):
    def __init__(self, arguments: Arguments) -> None:
        self.arguments = arguments


def _capture(arguments: Arguments) -> Arguments:
    raise _Captured(arguments)


@contextmanager
def _changing(change: Change) -> Iterator[None]:
    token = _change.set(change)
    try:
        yield
    finally:
        _change.reset(token)


def _connect(
    dialect: sa.Dialect, entry: ConnectionPoolEntry, positional: list[Any], arguments: dict[str, Any]
) -> DBAPIConnection | None:
    """Connect with changed arguments for the library, or let SQLAlchemy connect for the app."""
    change = _change.get()
    if change is None:
        return None
    # SQLAlchemy calls no further listener once this one returns a connection.
    listeners = list(dialect.dispatch.do_connect)
    for listener in listeners[listeners.index(_connect) + 1 :]:
        connection: DBAPIConnection | None = listener(dialect, entry, positional, arguments)
        if connection is not None:
            return connection
    return dialect.connect(*positional, **change(arguments))


# Arguments that have the same names in PyMySQL and in other Python drivers for MySQL.
_SHARED = frozenset(
    {"init_command", "read_default_file", "read_default_group", "ssl", "ssl_ca", "ssl_cert", "ssl_key", "unix_socket"}
    | {"ssl_verify_cert", "ssl_verify_identity"}
)

# Arguments that change neither the server nor the encryption.
_HARMLESS = frozenset(
    {"application_name", "autocommit", "cached_statements", "charset", "check_same_thread", "client_flag", "compress"}
    | {"command_timeout", "connect_timeout", "conv", "cursorclass", "detect_types", "isolation_level", "read_timeout"}
    | {"prepared_statement_cache_size", "statement_cache_size", "tcp_keepalive", "timeout", "use_unicode"}
    | {"write_timeout"}
)


def connect_options(
    url: sa.URL, app: AppConnections | None, change: Change, limit: Limit = nullcontext
) -> dict[str, Any]:
    """Return options of `create_engine` for an engine that connects like the app's, or by the URL without an app.

    Raises `ConfigurationError` if the app uses another Python driver and its connections need more than the URL.
    """
    if app is None:
        return {"connect_args": dict(change({}))}
    if app.driver == url.get_driver_name():
        return {"creator": app.creator_with(change, limit)}
    extra = app.extra_arguments()
    shared = _SHARED if url.get_driver_name() == "pymysql" else frozenset()
    if extra is not None and extra.keys() <= shared | _HARMLESS:
        return {"connect_args": dict(change({name: extra[name] for name in extra.keys() & shared}))}
    reason = "a creator" if extra is None else ", ".join(sorted(extra.keys() - shared - _HARMLESS))
    raise ConfigurationError(
        f"The app's engine connects through {app.driver} with options that are not in its URL ({reason}). The library "
        f"stores jobs through {url.get_driver_name()}, which cannot connect in the same way. Switch the app's engine "
        f"to {url.drivername}, or give the library an engine that does: JOBS_CONNECTIONS = {{'database': {{'engine': "
        f"create_engine('{url.drivername}://...')}}}}."
    )
