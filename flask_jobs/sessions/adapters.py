"""Adapters for the SQLAlchemy sessions that an app gets from an extension or passes to `Jobs`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Protocol

import sqlalchemy as sa
from flask import g, has_app_context
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from ..errors import ConfigurationError, InvalidArgument
from .base import SESSION_SETUP_ADVICE, Sessions
from .internals import LITE_ASYNC_SESSIONS, LITE_SESSIONS
from .session_events import SessionSource, watch_extension


class ScopedSessions(Sessions):
    """Adapter for a `scoped_session`, regardless of its scope function."""

    def __init__(self, scoped: scoped_session[Session]) -> None:
        self._initial = scoped

    @property
    def _scoped(self) -> scoped_session[Session]:
        return self._initial

    def current(self) -> Session:
        """Return the current scope's session, creating it if necessary."""
        return self._scoped()

    def existing(self) -> Session | None:
        """Return the current scope's session, or None if there is none."""
        scoped = self._scoped
        return scoped() if self._is_in_scope() and scoped.registry.has() else None

    def remove(self) -> None:
        """Close the current scope's session."""
        if self._is_in_scope():
            self._scoped.remove()

    @contextmanager
    def set_aside(self) -> Iterator[None]:
        """Hide the current scope's session within the block. Any session created in the block is closed on exit."""
        previous = self.existing()
        if previous is not None:
            self._scoped.registry.clear()
        try:
            yield
        finally:
            try:
                self.remove()
            finally:
                if previous is not None:
                    self._scoped.registry.set(previous)

    def engine(self) -> sa.Engine | None:
        """Return the engine that the factory binds sessions to."""
        factory = self._scoped.session_factory
        bind = factory.kw.get("bind") if isinstance(factory, sessionmaker) else self.current().bind
        return bind.engine if bind is not None else None

    def engines(self) -> Sequence[sa.Engine]:
        """Return the engine of a `sessionmaker`. Other kinds of factory do not expose their engines in advance."""
        factory = self._scoped.session_factory
        engine = self.engine() if isinstance(factory, sessionmaker) else None
        return () if engine is None else (engine,)

    def bound_connections(self) -> list[sa.Connection]:
        """Return the connections that the sessions are bound to."""
        session = self.existing() or self._scoped.session_factory()
        # Flask-SQLAlchemy's own session class ignores `bind`.
        default = session.get_bind() if isinstance(session.bind, sa.Connection) else None
        return _connections_in(default, getattr(self._scoped.session_factory, "kw", {}))

    def factories(self) -> Sequence[SessionSource]:
        return (self._scoped,)

    def _is_in_scope(self) -> bool:
        return True


class FactorySessions(ScopedSessions):
    """Adapter for a `sessionmaker`. The library loads rows in its own session, which is hidden from the app."""

    can_defer = False

    def __init__(self, factory: sessionmaker[Session]) -> None:
        super().__init__(scoped_session(factory))

    def for_deferral(self) -> Session:
        """Raise `InvalidArgument`, because only the app knows which of its sessions it will commit."""
        raise InvalidArgument(
            "Cannot tell which session this job should wait for. Jobs only has a sessionmaker, so pass the session: "
            "dispatch(job, session=session)."
        )


class _FlaskSQLAlchemy(Protocol):
    @property
    def session(self) -> scoped_session[Session]: ...

    @property
    def engines(self) -> Mapping[str | None, sa.Engine | sa.Connection]: ...


class FlaskSQLAlchemySessions(ScopedSessions):
    """Flask-SQLAlchemy's sessions, which are scoped to the app context by default.

    A test fixture may replace `db.session`, or put a connection in `db.engines`, so neither is cached.
    """

    def __init__(self, extension: _FlaskSQLAlchemy) -> None:
        super().__init__(extension.session)
        self._extension = extension
        watch_extension(extension)

    @property
    def _scoped(self) -> scoped_session[Session]:
        scoped = self._extension.session
        return scoped if issubclass(type(scoped), scoped_session) else self._initial  # not a mock

    def engine(self) -> sa.Engine | None:
        """Return the current app's default engine. Needs an app context."""
        return self.binds().get(None)

    def binds(self) -> Mapping[Any, sa.Engine]:
        """Return the current app's engines by bind key. Needs an app context."""
        return {key: bind.engine for key, bind in self._extension.engines.items()}

    def bound_connections(self) -> list[sa.Connection]:
        """Return the bound connections, including any that replace the app's engines. Needs an app context."""
        replacements = [bind for bind in self._extension.engines.values() if isinstance(bind, sa.Connection)]
        return replacements or super().bound_connections()

    def engines(self) -> Sequence[sa.Engine]:
        """Return all engines of the current app. Needs an app context."""
        return tuple(self.binds().values())

    def _is_in_scope(self) -> bool:
        if not has_app_context():
            try:
                self._scoped.registry.has()
            except RuntimeError:  # the sessions are scoped to the app context, and none is active
                return False
        return True


class _Lite(Protocol):
    @property
    def session(self) -> Session: ...

    @property
    def sessionmaker(self) -> sessionmaker[Session]: ...

    @property
    def engines(self) -> Mapping[str, sa.Engine]: ...


class LiteSessions(Sessions):
    """Flask-SQLAlchemy-Lite's sessions. Each app context has a default session and may have named sessions."""

    def __init__(self, extension: _Lite) -> None:
        self._extension = extension

    def current(self) -> Session:
        """Return the app context's default session, creating it if necessary."""
        session = self._extension.session
        if self.existing() is not session:
            raise ConfigurationError(
                "This release of Flask-SQLAlchemy-Lite stores its sessions where flask_jobs cannot find them. "
                f"Use another release, or give a session: {SESSION_SETUP_ADVICE}"
            )
        return session

    def existing(self) -> Session | None:
        """Return the default session of the app context, or None if there is none."""
        sessions: Mapping[str, Session] = g.get(LITE_SESSIONS, {}) if has_app_context() else {}
        return sessions.get("default")

    def owns(self, session: Session) -> bool:
        """Whether this is `db.session`, or the session behind `db.async_session`."""
        async_session = g.get(LITE_ASYNC_SESSIONS, {}).get("default") if has_app_context() else None
        return self.existing() is session or (async_session is not None and async_session.sync_session is session)

    def remove(self) -> None:
        """Close all sessions of the app context, including named ones."""
        sessions: Mapping[str, Session] = g.pop(LITE_SESSIONS, {}) if has_app_context() else {}
        with ExitStack() as closing:
            for session in sessions.values():
                closing.callback(session.close)

    @contextmanager
    def set_aside(self) -> Iterator[None]:
        """Hide the app context's sessions within the block. Sessions created in the block are closed on exit."""
        previous = g.pop(LITE_SESSIONS, None) if has_app_context() else None
        try:
            yield
        finally:
            try:
                self.remove()
            finally:
                if previous is not None:
                    setattr(g, LITE_SESSIONS, previous)

    def engine(self) -> sa.Engine | None:
        """Return the current app's "default" engine. Needs an app context."""
        return self._extension.engines.get("default")

    def binds(self) -> Mapping[Any, sa.Engine]:
        """Return the current app's engines by name. Needs an app context."""
        return self._extension.engines

    def bound_connections(self) -> list[sa.Connection]:
        """Return the connections that the sessions are bound to or that `db.test_isolation()` uses."""
        options = self._extension.sessionmaker.kw
        # `test_isolation()` sets this option, and patches each engine to always return the same connection.
        patched = [each for each in self.engines() if "join_transaction_mode" in options and "connect" in vars(each)]
        return [engine.connect() for engine in patched] or _connections_in(options.get("bind"), options)

    def factories(self) -> Sequence[SessionSource]:
        """Return the current app's session factory. Needs an app context."""
        return (self._extension.sessionmaker,)


def _connections_in(default: object, options: Mapping[str, Any]) -> list[sa.Connection]:
    """Return every `Connection` found in a session's default bind or its factory's `binds` option."""
    return [bind for bind in (default, *(options.get("binds") or {}).values()) if isinstance(bind, sa.Connection)]


SessionOption = scoped_session[Session] | sessionmaker[Session]
"""The types accepted by ``Jobs(session=...)``, for apps that use neither extension."""


def of_extension(extension: Any) -> Sessions:
    """Return the session adapter for an extension that is initialised on the current app."""
    if isinstance(vars(extension).get("session"), scoped_session):
        return FlaskSQLAlchemySessions(extension)
    if hasattr(type(extension), "get_session") and hasattr(type(extension), "sessionmaker"):
        return LiteSessions(extension)
    raise ConfigurationError(
        f"app.extensions['sqlalchemy'] is a {type(extension).__name__}, whose sessions the library cannot find. "
        "Give a session: Jobs(session=scoped_session(...))."
    )


def of_option(session: SessionOption) -> Sessions:
    """Return the session adapter for the `session` argument of `Jobs`."""
    if isinstance(session, scoped_session):
        return ScopedSessions(session)
    if isinstance(session, sessionmaker):
        return FactorySessions(session)
    raise ConfigurationError(
        f"Jobs(session=...) takes a scoped_session or a sessionmaker, not a {type(session).__name__}."
    )
