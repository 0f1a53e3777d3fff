"""Opens the library's connections the same way that the app's engine opens its own.

SQLAlchemy does not expose an engine's `connect_args` or `creator`, and listeners may change the arguments per
connection. So the app's engine opens the library's connections too, with some arguments overridden.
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
from ....sessions.internals import listeners_of, open_unpooled_connection, run_connect_listeners

Arguments = Mapping[str, Any]
"""Keyword arguments for the DBAPI's `connect()`."""

Change = Callable[[Arguments], Arguments]
"""Converts the app's connection arguments into the library's."""

Context = Callable[[], AbstractContextManager[object]]
"""Returns an app context, which the app's listeners may need."""

Limit = Callable[[Any], AbstractContextManager[object]]
"""Applies a response timeout to the statements on a new connection."""

_CONNECTS = "_flask_jobs_connects"

_installing = threading.Lock()
_change: ContextVar[Change | None] = ContextVar("flask_jobs.change", default=None)


class AppConnections:
    """Opens connections like the app's engine, inside the app's `context`. `url` overrides the engine's URL."""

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
        """The name of the app's DBAPI driver."""
        dialect = self._engine.dialect
        # SQLAlchemy has one name for the sync and the async driver of psycopg.
        return f"{dialect.driver} (async)" if dialect.is_async else dialect.driver

    def creator_with(
        self, change: Change, limit: Limit = nullcontext
    ) -> Callable[[ConnectionPoolEntry], DBAPIConnection]:
        """Return a `creator` for one of the library's engines. `change` is ignored if the app has its own `creator`."""

        def creator(connection_record: ConnectionPoolEntry) -> DBAPIConnection:
            with self._context():
                return self._open(connection_record, lambda arguments: change(self._redirect(arguments)), limit)

        return creator

    def extra_arguments(self) -> Arguments | None:
        """Return the connection arguments that are not in the URL, or None if the app uses a `creator` or listener."""
        with self._context(), _changing(_capture):
            try:
                open_unpooled_connection(self._engine.pool, None).close()
            except _Captured as captured:
                _, in_url = self._engine.dialect.create_connect_args(self._engine.url)
                return {name: value for name, value in captured.arguments.items() if in_url.get(name) != value}
            except Exception:  # the app's function may raise anything, for example while the server is down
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
        # Avoid `pool.recreate()`. That pool would also emit "checkout", whose listeners set per-request state such as
        # the tenant.
        with _changing(change):
            connection = open_unpooled_connection(pool, entry)
        try:
            entry.dbapi_connection = connection  # SQLAlchemy's own listener looks for the connection there
            with limit(connection):
                run_connect_listeners(pool, connection, entry)
                # A listener may have begun a transaction. A rollback would undo the listener's settings.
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
    """Open a library connection with the overridden arguments. Leave app connections to SQLAlchemy."""
    change = _change.get()
    if change is None:
        return None
    # SQLAlchemy calls no further listener once this one returns a connection.
    listeners = listeners_of(dialect, "do_connect")
    for listener in listeners[listeners.index(_connect) + 1 :]:
        connection: DBAPIConnection | None = listener(dialect, entry, positional, arguments)
        if connection is not None:
            return connection
    return dialect.connect(*positional, **change(arguments))


# Arguments that have the same names in PyMySQL and other MySQL drivers.
_SHARED = frozenset(
    {"init_command", "read_default_file", "read_default_group", "ssl", "ssl_ca", "ssl_cert", "ssl_key", "unix_socket"}
    | {"ssl_verify_cert", "ssl_verify_identity"}
)

# Arguments that affect neither which server is reached nor how the connection is encrypted.
_HARMLESS = frozenset(
    {"application_name", "autocommit", "cached_statements", "charset", "check_same_thread", "client_flag", "compress"}
    | {"command_timeout", "connect_timeout", "conv", "cursorclass", "detect_types", "isolation_level", "read_timeout"}
    | {"prepared_statement_cache_size", "statement_cache_size", "tcp_keepalive", "timeout", "use_unicode"}
    | {"write_timeout"}
)


def connect_options(
    url: sa.URL, app: AppConnections | None, change: Change, limit: Limit = nullcontext
) -> dict[str, Any]:
    """Return `create_engine` options that connect like the app's engine, or from the URL if `app` is None.

    Raises `ConfigurationError` if the app uses a different DBAPI driver and needs more than the URL to connect.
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
