"""Checks that the app's session is ready for a checkpoint. Each function returns the problem it finds, or None."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..sessions import transactions
from ..sessions.write_tracker import Loss, WriteTracker

if TYPE_CHECKING:
    from sqlalchemy.orm import Session


def find_commit_blocker(session: Session | None, atomic_session: Session | None) -> str | None:
    """Return the reason why the session cannot be committed now, or None."""
    if session is not None and session.in_nested_transaction():
        return "A checkpoint cannot commit inside a savepoint. End the begin_nested() block first."
    if atomic_session not in (None, session):
        return "An atomic job replaced its session. Do not remove it, or checkpoint in another app context."
    return None


def find_open_stream(session: Session | None, name: str) -> str | None:
    """Detect an open `yield_per` loop. On some servers, a commit would silently end the loop early."""
    if session is None or not transactions.close_streams(session):
        return None
    return (
        f"A streamed result (yield_per or stream_results) is still open at {name!r}, and a checkpoint's commit would "
        "cut it short. Query one page at a time with limit(), or close the result first."
    )


def find_uncommitted_work(session: Session | None, name: str) -> str | None:
    """Detect uncommitted changes made before a step begins."""
    if session is None or not transactions.has_uncommitted_work(session):
        return None
    return (
        f"The session has uncommitted writes or jobs before {name!r}, which every attempt would repeat. Move them into "
        "a step."
    )


def find_loss(tracker: WriteTracker, session: Session | None, *, is_atomic: bool) -> Loss | None:
    """Detect changes that were accidentally lost since the last checkpoint.

    A step may deliberately undo its work with `rollback()`. However, a rollback after a database error may have been
    meant to undo only the failed statement, so it only counts as deliberate if the step also calls `commit()` itself.
    """
    for loss in tracker.find_losses(session):
        is_intended = loss.is_rollback and (loss.error is None or tracker.has_committed)
        if is_atomic or not is_intended:
            return loss
    return None
