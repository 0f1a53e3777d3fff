"""Finds the app's SQLAlchemy sessions, whether from Flask-SQLAlchemy, Flask-SQLAlchemy-Lite or `Jobs(session=...)`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from flask import Flask, appcontext_pushed

from ..errors import InvalidArgument
from .base import NoSessions, Sessions

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from .adapters import SessionOption


def sessions_of(app: Flask, session_option: SessionOption | None = None) -> Sessions:
    """Return the sessions passed to `Jobs`, defaulting to the app's SQLAlchemy extension if it is initialised."""
    extension = app.extensions.get("sqlalchemy")
    if session_option is None and extension is None:
        return NoSessions()
    # Import lazily, because SQLAlchemy is slow to import and apps that use Redis may not need it.
    from . import adapters

    return adapters.of_extension(extension) if session_option is None else adapters.of_option(session_option)


def named_session(session: object) -> Session:
    """Resolve a call's `session` argument, which is a session or a `scoped_session`."""
    from sqlalchemy.orm import Session, scoped_session

    if isinstance(session, scoped_session):
        session = session()
    if isinstance(session, Session):
        return session
    raise InvalidArgument(f"session takes a SQLAlchemy Session or scoped_session, not a {type(session).__name__}.")


def watch_from_first_context(
    app: Flask, find: Callable[[], Sessions], *, also: Callable[[], None] = lambda: None
) -> Callable[[], None]:
    """Start watching the sessions returned by `find` when an app context is pushed, before any session is used.

    If `find` returns nothing, it is retried in the next context, because extensions can be initialised in any order.
    The `also` callback runs once, when the sessions are found.

    Returns a function that stops the search. The caller must keep a reference to this function, because the signal
    holds only a weak reference.
    """

    def watch(sender: Flask, **_: object) -> None:
        sessions = find()
        if isinstance(sessions, NoSessions):
            return
        sessions.watch()
        also()
        stop()

    def stop() -> None:
        # Disconnect without the sender. Otherwise blinker would still look up receivers for every context.
        appcontext_pushed.disconnect(watch)

    appcontext_pushed.connect(watch, app)
    return stop
