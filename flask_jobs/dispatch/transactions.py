"""Lets jobs wait for the app's transaction: asks the commit queue of its session, and adds jobs to that.

Each watched session has a `CommitQueue` in its ``info``, which `session_events` keeps up to date. When the transaction
ends, its jobs

- are stored within the transaction, just before its COMMIT, if their driver can use the transaction's connection;
- else are stored after the COMMIT, when the session is free again;
- or are discarded, if the transaction was rolled back or ended without a commit.

The session's own outermost transaction counts. A session may join a transaction that began on its connection, as in the
usual fixture of a test suite. The session's commit then stores its jobs, in the outer transaction if the driver can use
that connection, else outside it. A two-phase transaction stores the jobs before it is prepared.

This module does not import SQLAlchemy, which takes long, and which an app with jobs in Redis may not need.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, TypeVar, cast

from .commit_queue import QUEUE, CommitHandler, CommitQueue, QueuedItem

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

Item = TypeVar("Item")

_deferring: ContextVar[tuple[object, ...]] = ContextVar("flask_jobs.deferring", default=())


def is_commit_ahead(session: Session | None, handler: CommitHandler[Item]) -> bool:
    """Whether there is a commit that jobs of the handler could wait for: of an open transaction, or a later one."""
    return (session is not None and session.in_transaction()) or handler in _deferring.get()


def must_wait(session: Session | None, handler: CommitHandler[Item], *, call: bool | None, default: bool) -> bool:
    """Whether a job waits for the session's commit. `call` is the call's `after_commit`, `default` that of the job.

    `call=True` waits for any open transaction, `default=True` only for one that has written. A transaction that was
    rolled back, but which the session has not left yet, is not waited for.
    """
    if call is False:
        return False
    if handler in _deferring.get():
        return True
    if session is None or not session.in_transaction():
        return False
    return _queue_of(session).is_open if call else default and has_written(session)


def defer(session: Session, handler: CommitHandler[Item], items: Sequence[Item]) -> None:
    """Queue the jobs for the session's outermost commit.

    If no transaction is open, one is begun (SQLAlchemy sends no statement for that), so that every end is reported.
    """
    from . import session_events

    if not session.in_transaction():
        session_events.watch(session)
        session.begin()
    of_any_item = cast("CommitHandler[object]", handler)  # the handler only ever gets its own items back
    queue = _queue_of(session)
    added = [QueuedItem(of_any_item, item) for item in items]
    queue.add(added)
    for connection in queue.connections.values():
        session_events.listen_to_commit(connection, added)


def queued_for(session: Session | None, handler: CommitHandler[Item]) -> list[Item]:
    """Return this handler's jobs that wait for the session's commit."""
    queue: CommitQueue | None = None if session is None else session.info.get(QUEUE)
    if queue is None:
        return []
    return [cast("Item", queued.item) for queued in queue.queued() if queued.handler is handler]


@contextmanager
def deferring(handler: CommitHandler[Item]) -> Iterator[None]:
    """Within this block, each job of the handler waits for the next commit, unless its call says otherwise."""
    token = _deferring.set((*_deferring.get(), handler))
    try:
        yield
    finally:
        _deferring.reset(token)


def has_written(session: Session) -> bool:
    """Whether the session's open transaction has written, or is about to with its next flush."""
    if not session.in_transaction():
        return False
    queue = _queue_of(session)
    return queue.has_written or (queue.is_open and _has_changes(session))


def has_uncommitted_work(session: Session) -> bool:
    """Whether a commit is known to change rows or store jobs."""
    if not session.in_transaction():
        return False
    return any(frame.changed or frame.queued for frame in _queue_of(session).frames) or _has_changes(session)


def watch(session: Session) -> None:
    """Track the session's writes from now on, even if its factory is not watched."""
    if QUEUE not in session.info:
        from . import session_events

        session_events.watch(session)


def holds_write_lock(session: Session, is_shared: Callable[[sa.Engine], bool]) -> bool:
    """Whether the session's open transaction has written to a SQLite file, through an engine that `is_shared`."""
    queue: CommitQueue | None = session.info.get(QUEUE)
    if queue is None:
        return False
    return any(is_shared(engine) and _has_begun(queue.connections.get(engine)) for engine in queue.written)


def _has_begun(connection: sa.Connection | None) -> bool:
    # On SQLite a SELECT … FOR UPDATE counts as written, but begins no transaction and locks nothing.
    if connection is None or connection.closed:
        return False
    return bool(getattr(connection.connection.driver_connection, "in_transaction", True))


def _queue_of(session: Session) -> CommitQueue:
    """Return the session's commit queue with its open transaction, and watch the session if it was not watched."""
    queue: CommitQueue | None = session.info.get(QUEUE)
    if queue is not None and queue.frames:
        return queue
    from . import session_events

    session_events.watch(session)
    queue = session.info[QUEUE]
    queue.begin_unwatched(session.get_nested_transaction() or session.get_transaction())
    return queue


def _has_changes(session: Session) -> bool:
    return bool(session.new or session.deleted) or any(session.is_modified(changed) for changed in session.dirty)
