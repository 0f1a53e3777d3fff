"""The conditions under which one commit covers a job's writes, the jobs it dispatches and its record."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from ..config import WITHOUT_STORE, ConnectionSettings
from ..dispatch import transactions
from ..dispatch.commit_queue import QUEUE, CommitQueue
from ..driver import Driver, WritesRecordsWithin
from ..errors import CheckpointError, ConfigurationError, InvalidArgument

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

    from ..app_state import AppState

_GUARDED = "flask_jobs.atomic"

_AUTOCOMMITS = "the app's engine is in autocommit mode. Turn autocommit off, or remove atomic=True."


class AtomicRequirements:
    """Checks the configuration and the transactions of one app's atomic jobs."""

    def __init__(self, state: AppState) -> None:
        self._state = state
        self._verified: set[sa.Engine] = set()

    def check(self, name: str, settings: ConnectionSettings, driver: Driver, *, connect: bool) -> None:
        """Raise `ConfigurationError` unless the job `name` can be atomic on this connection."""
        try:
            self._state.sessions.to_wait_for()
        except (ConfigurationError, InvalidArgument):
            raise ConfigurationError(
                f"{name} is atomic, but the app has no session for the library to commit. Use Flask-SQLAlchemy, "
                "Flask-SQLAlchemy-Lite or Jobs(session=scoped_session(...))."
            ) from None
        if driver.durable:
            engine = self._shared_engine(driver)
            is_shared = engine is not None
        else:
            store = self._state.config.connection(str(settings.options.get("store", settings.name)))
            engine, is_shared = next(iter(self._engines()), None), self._would_join(store)
        if not is_shared:
            raise ConfigurationError(
                f"{name} is atomic, but the connection {settings.name!r} does not store jobs through the app's engine. "
                'Use a "database" connection without a url, or remove atomic=True.'
            )
        if engine is not None and self._engine_autocommits(engine, connect=connect and driver.durable):
            raise ConfigurationError(f"{name} is atomic, but {_AUTOCOMMITS}")

    def join(self, session: Session, driver: Driver) -> sa.Connection | None:
        """Return the connection for the record, or None if that is in memory. The session must be flushed.

        Raises `CheckpointError` unless the commit of one connection covers the whole transaction.
        """
        queue: CommitQueue = session.info[QUEUE]
        connection = self._connection(session, driver) if isinstance(driver, WritesRecordsWithin) else None
        engines = queue.written if connection is None else queue.written | {connection.engine}
        if len(engines) > 1:
            raise CheckpointError(
                "An atomic job wrote through a second engine, which its commit cannot cover. Move that write to "
                "another job."
            )
        if connection is not None and _autocommits(connection):
            raise CheckpointError(f"The job is atomic, but {_AUTOCOMMITS}")
        self._check_dispatches(session, engines or set(self._engines()))
        return connection

    def _check_dispatches(self, session: Session, engines: set[sa.Engine]) -> None:
        dispatcher = self._state.dispatcher
        for item in transactions.queued_for(session, dispatcher):
            if item.connection.driver.durable:
                joins = any(dispatcher.shares(item, engine) for engine in engines)
            else:
                joins = self._would_join(item.connection.settings)
            if not joins:
                raise CheckpointError(
                    f"An atomic job dispatched to the connection {item.connection.settings.name!r}, which cannot join "
                    "its transaction: a crash after the commit would lose the job. Use a connection in the app's "
                    "database, or pass after_commit=False to dispatch it at least once."
                )

    def _connection(self, session: Session, driver: WritesRecordsWithin) -> sa.Connection:
        queue: CommitQueue = session.info[QUEUE]
        for engine in (*queue.written, *queue.connections):
            if driver.shares(engine):
                return queue.connections[engine]
        # The session may be bound to a connection, as in a test that rolls everything back.
        is_bound = session.bind is not None and driver.shares(session.bind.engine)
        return session.connection(bind_arguments={"bind": session.bind if is_bound else self._shared_engine(driver)})

    def _engines(self) -> list[sa.Engine]:
        sessions = self._state.sessions
        return [bind.engine for bind in (sessions.engine(), *sessions.engines()) if bind is not None]

    def _shared_engine(self, driver: Driver) -> sa.Engine | None:
        return next(filter(driver.shares, self._engines()), None) if isinstance(driver, WritesRecordsWithin) else None

    def _would_join(self, settings: ConnectionSettings) -> bool:
        """Judge a faked connection by its settings, because a test may be unable to open the real driver."""
        if settings.driver in WITHOUT_STORE:
            return True
        if settings.driver == "redis" or settings.options.get("url") or "store" in settings.options:
            return False
        pool = getattr(settings.options.get("engine"), "pool", None)
        return pool is None or any(engine.pool is pool for engine in self._engines())

    def _engine_autocommits(self, engine: sa.Engine, *, connect: bool) -> bool:
        if engine in self._verified:
            return False
        if not connect:  # the caller may hold the pool's only connection
            default = getattr(engine.dialect, "_on_connect_isolation_level", None)
            return str(engine.get_execution_options().get("isolation_level", default)).upper() == "AUTOCOMMIT"
        with engine.begin() as connection:
            if _autocommits(connection):
                return True
        self._verified.add(engine)
        return False


def _autocommits(connection: sa.Connection) -> bool:
    """Ask the DBAPI connection, because `connect_args` and event listeners can turn autocommit on too."""
    raw: Any = connection.connection.dbapi_connection
    is_on = raw.get_autocommit() if hasattr(raw, "get_autocommit") else getattr(raw, "autocommit", None) is True
    if connection.dialect.name == "sqlite":  # many apps turn off sqlite3's own BEGIN and emit it in a listener
        return bool(is_on or raw.isolation_level is None) and not raw.in_transaction
    return bool(is_on)


@contextmanager
def guard_commits(session: Session, before_commit: Callable[[], None]) -> Iterator[None]:
    """Call `before_commit`, which may raise, before the session or one of its connections commits."""
    from sqlalchemy import event  # an app without sessions never imports SQLAlchemy

    def listen(target: object, name: str, listener: Callable[..., None]) -> None:
        event.listen(target, name, listener)
        listeners.callback(event.remove, target, name, listener)

    def on_session_commit(session: Session) -> None:
        if not session.in_nested_transaction():
            before_commit()

    def on_connection_commit(connection: sa.Connection) -> None:
        try:
            if session.info.get(_GUARDED):
                before_commit()
        except BaseException:
            connection.connection.rollback()  # SQLAlchemy sends no ROLLBACK after a failed commit
            raise

    def on_begin(session: Session, transaction: object, connection: sa.Connection) -> None:
        # Not removed explicitly: that would keep the connection of every checkpoint alive.
        event.listen(connection, "commit", on_connection_commit)

    with ExitStack() as listeners:
        listen(session, "before_commit", on_session_commit)
        listen(session, "after_begin", on_begin)
        for connection in session.info[QUEUE].connections.values():
            on_begin(session, None, connection)
        session.info[_GUARDED] = True
        listeners.callback(session.info.pop, _GUARDED)
        yield


def keep_transaction_open(session: Session) -> None:
    """Begin a transaction in an atomic job before loading rows: the loader commits a transaction that it begins."""
    if session.info.get(_GUARDED) and not session.in_transaction():
        session.begin()
