"""Finds the app's SQLAlchemy sessions: Flask-SQLAlchemy's, Flask-SQLAlchemy-Lite's, or those given to `Jobs`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any

from flask import Flask, appcontext_pushed

from ..errors import ConfigurationError
from .transactions import holds_write_lock

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

    from .session_events import SessionSource
    from .session_kinds import SessionOption

HOW_TO_GIVE_ONE = (
    "Initialise Flask-SQLAlchemy or Flask-SQLAlchemy-Lite on the app, or give a session: "
    "Jobs(session=scoped_session(...)). A dispatch can name one, too: dispatch(job, session=session)."
)


class Sessions(ABC):
    """The sessions of one app, as the current context sees them."""

    @abstractmethod
    def current(self) -> Session:
        """Return the session of the context. Creates it if there is none."""

    @abstractmethod
    def existing(self) -> Session | None:
        """Return the session of the context, or None if there is none. Works without an app context."""

    def to_wait_for(self) -> Session:
        """Return the session whose next commit a job waits for if the context has no session yet."""
        return self.current()

    @abstractmethod
    def remove(self) -> None:
        """Close the sessions of the context. The next use creates new ones."""

    @abstractmethod
    def set_aside(self) -> AbstractContextManager[None]:
        """Within the block the context has no session. After the block it has its present one again, unchanged."""

    @abstractmethod
    def engine(self) -> sa.Engine | None:
        """Return the engine of models without a bind key, or None if it is not known."""

    def binds(self) -> Mapping[Any, sa.Engine]:
        """Return the engines by bind key; empty if engines have no keys. Needs an app context."""
        return {}

    @abstractmethod
    def engines(self) -> Sequence[sa.Engine]:
        """Return the engines that are known before a session is used."""

    @abstractmethod
    def factories(self) -> Sequence[SessionSource]:
        """Return the factories of the sessions."""

    def holds_sqlite_lock(self) -> bool:
        """Whether the session of the context holds the write lock of a SQLite database."""
        session = self.existing()
        return session is not None and holds_write_lock(session, lambda engine: engine.dialect.name == "sqlite")

    def expire_rows(self) -> None:
        """Reload the rows in the session of the context on their next use, unless it has unflushed changes."""
        session = self.existing()
        if session is not None and not session.dirty:
            session.expire_all()

    def watch(self) -> None:
        """Watch all transactions of these sessions. Needs an app context. Safe to repeat."""
        from . import session_events

        for factory in self.factories():
            session_events.watch(factory)
        for engine in self.engines():
            session_events.watch_engine(engine)


class NoSessions(Sessions):
    """An app without known sessions. Only a job that needs a session raises an error."""

    def current(self) -> Session:
        """Raise `ConfigurationError`, which says how to name a session."""
        raise ConfigurationError(f"This app has no SQLAlchemy session that the library knows. {HOW_TO_GIVE_ONE}")

    def existing(self) -> None:
        """Return None."""

    def remove(self) -> None:
        """Do nothing."""

    @contextmanager
    def set_aside(self) -> Iterator[None]:
        """Do nothing."""
        yield

    def engine(self) -> None:
        """Return None."""

    def engines(self) -> Sequence[sa.Engine]:
        """Return an empty sequence."""
        return ()

    def factories(self) -> Sequence[SessionSource]:
        """Return an empty sequence."""
        return ()


def sessions_of(app: Flask, given: SessionOption | None = None) -> Sessions:
    """Return the given sessions of the app, or those of the extension that is initialised on it by now."""
    extension = app.extensions.get("sqlalchemy")
    if given is None and extension is None:
        return NoSessions()
    # Imported here, because SQLAlchemy takes long to import, and an app with jobs in Redis may not need it.
    from . import session_kinds

    return session_kinds.of_extension(extension) if given is None else session_kinds.of_option(given)


def named_session(session: object) -> Session:
    """Return the session that a call names: the session itself, or a `scoped_session` with one."""
    from . import session_kinds

    return session_kinds.named_session(session)


def watch_from_first_context(
    app: Flask, find: Callable[[], Sessions], *, also: Callable[[], None] = lambda: None
) -> Callable[[], None]:
    """Watch the sessions that `find` returns, from the first app context on, before any session is used.

    If `find` returns none, it is called again in the next context, because extensions can be initialised in any order.
    `also` is called once, when the sessions are found.

    Returns a function that stops the search. The caller must keep it, because the signal keeps only a weak reference.
    """

    def watch(sender: Flask, **_: object) -> None:
        sessions = find()
        if isinstance(sessions, NoSessions):
            return
        sessions.watch()
        also()
        stop()

    def stop() -> None:
        # Without the sender, because blinker would otherwise look for receivers at each context.
        appcontext_pushed.disconnect(watch)

    appcontext_pushed.connect(watch, app)
    return stop
