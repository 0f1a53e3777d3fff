"""Finds the app's SQLAlchemy sessions: Flask-SQLAlchemy's, Flask-SQLAlchemy-Lite's, or those given to `Jobs`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from flask import Flask, appcontext_pushed

from .sessions import NoSessions, Sessions

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from .session_kinds import SessionOption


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
