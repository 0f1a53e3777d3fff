"""The interface to an app's SQLAlchemy sessions. `adapters` implements it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Protocol

from ..errors import ConfigurationError
from .transactions import end_snapshot, holds_write_lock

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

    from .session_events import SessionSource

SESSION_SETUP_ADVICE = (
    "Initialise Flask-SQLAlchemy or Flask-SQLAlchemy-Lite on the app, or pass a session: "
    "Jobs(session=scoped_session(...)). You can also pass one per dispatch: dispatch(job, session=session)."
)


class SessionGetter(Protocol):
    """Returns the session in which to load rows. Implemented by `AppResources.current_session`."""

    def __call__(self) -> Session: ...


class Sessions(ABC):
    """Access to an app's sessions from the current context. `can_defer` means that `for_deferral` does not raise."""

    can_defer = True

    @abstractmethod
    def current(self) -> Session:
        """Return the current context's session, creating it if necessary."""

    @abstractmethod
    def existing(self) -> Session | None:
        """Return the current context's session, or None if there is none. Works without an app context."""

    def owns(self, session: Session) -> bool:
        """Whether this is the app's session in the current context."""
        return self.existing() is session

    def for_deferral(self) -> Session:
        """Return the session to defer jobs to when the current context has no session yet."""
        return self.current()

    @abstractmethod
    def remove(self) -> None:
        """Close the current context's sessions. New sessions are created on next use."""

    @abstractmethod
    def set_aside(self) -> AbstractContextManager[None]:
        """Hide the context's session within the block, and restore it unchanged afterwards."""

    @abstractmethod
    def engine(self) -> sa.Engine | None:
        """Return the default engine, used by models without a bind key, or None if it is unknown."""

    def binds(self) -> Mapping[Any, sa.Engine]:
        """Return the engines by bind key, or an empty mapping if there are no bind keys. Needs an app context."""
        return {}

    def engines(self) -> Sequence[sa.Engine]:
        """Return the engines that can be determined without using a session. Needs an app context."""
        return tuple(self.binds().values())

    def bound_connections(self) -> list[sa.Connection]:
        """Return the connections that all sessions share, as they do in a rollback fixture. Needs an app context."""
        return []

    @abstractmethod
    def factories(self) -> Sequence[SessionSource]:
        """Return the session factories."""

    def holds_sqlite_lock(self) -> bool:
        """Whether the current session holds the write lock of a SQLite database."""
        session = self.existing()
        return session is not None and holds_write_lock(session, lambda engine: engine.dialect.name == "sqlite")

    def expire_rows(self) -> None:
        """Expire the current session's instances so that they reload on next use. Unflushed changes are kept."""
        if (session := self.existing()) is None:
            return
        for state in session.identity_map.all_states():
            if (row := state.object) is not None and (unchanged := state.unmodified):
                session.expire(row, unchanged)

    def end_snapshot(self) -> None:
        """End the session's transaction if it is read-only, so that the session sees later commits."""
        if (session := self.existing()) is not None:
            end_snapshot(session)

    def watch(self) -> None:
        """Watch all transactions of these sessions. Needs an app context. Idempotent."""
        from . import session_events

        for factory in self.factories():
            session_events.watch(factory)
        for engine in self.engines():
            session_events.watch_engine(engine)

    def on_dispose(self, method: Callable[[], None]) -> None:
        """Call a weakly referenced bound method whenever an engine is disposed. Needs an app context."""
        from . import session_events

        for engine in self.engines():
            session_events.on_dispose(engine, method)


class NoSessions(Sessions):
    """A null object for apps with no known sessions. It only raises an error if a job needs a session."""

    can_defer = False

    def current(self) -> Session:
        """Raise `ConfigurationError`, explaining how to configure a session."""
        raise ConfigurationError(f"No SQLAlchemy session was found for this app. {SESSION_SETUP_ADVICE}")

    def existing(self) -> None:
        """Return None, because the app has no sessions."""

    def remove(self) -> None:
        """Do nothing, because there is no session to close."""

    def set_aside(self) -> AbstractContextManager[None]:
        """Do nothing, because there is no session to hide."""
        return nullcontext()

    def engine(self) -> None:
        """Return None, because no engine is known."""

    def factories(self) -> Sequence[SessionSource]:
        """Return an empty sequence, because no session factories are known."""
        return ()
