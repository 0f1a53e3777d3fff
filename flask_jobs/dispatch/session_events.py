"""Keeps the commit queues of SQLAlchemy sessions up to date, by listening to events of SQLAlchemy.

They say which transactions and savepoints are open, and through which engines they have written.

All listeners are functions of this module and keep no state, so watching never keeps a session or an app in memory.
"""

from __future__ import annotations

import re
import sqlite3
import threading
from collections.abc import Callable, Sequence

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine.interfaces import ExecutionContext
from sqlalchemy.orm import Session, SessionTransaction, scoped_session, sessionmaker
from sqlalchemy.sql.expression import ClauseElement, GenerativeSelect, UpdateBase
from sqlalchemy.sql.visitors import iterate

from .commit_queue import QUEUE, CommitQueue, QueuedItem

SessionSource = Session | type[Session] | sessionmaker[Session] | scoped_session[Session]

# These names are set as an attribute on session classes, dialects and connections, and go away with those objects.
_WATCHED = "_flask_jobs_watched"

_BEGINS = "_flask_jobs_begins"

_installing = threading.Lock()


def watch(target: SessionSource) -> None:
    """Watch the transactions of all sessions that the target creates, or of this one session. Safe to repeat.

    A transaction that is already open counts as having written, because its earlier statements are unknown. Sessions
    from a plain function or of SQLAlchemy's own `Session` class are watched one by one, each from its first job on.
    """
    _listen_to_sessions()
    if isinstance(target, scoped_session):
        target = target.session_factory
    if isinstance(target, Session):
        target.info.setdefault(QUEUE, CommitQueue())
        target = type(target)
    if isinstance(target, sessionmaker):
        target = target.class_
    if isinstance(target, type) and issubclass(target, Session) and target is not Session:
        setattr(target, _WATCHED, True)


def watch_engine(engine: sa.Engine) -> None:
    """Watch the statements of watched sessions on this engine. Safe to repeat; otherwise done at the first use."""
    # On the dialect: listeners on the engine or its connections would slow down each of their steps.
    with _installing:
        if _WATCHED in vars(engine.dialect):
            return
        for name in ("do_execute", "do_executemany", "do_execute_no_params"):
            event.listen(engine, name, _on_execute)
        setattr(engine.dialect, _WATCHED, True)


def begin_before_savepoint(engine: object) -> None:
    """Send BEGIN before the first savepoint on this engine, if it is one, and of SQLite. Safe to repeat.

    Python's sqlite3 sends BEGIN before the first write only. A savepoint before that is the transaction itself, and
    releasing the savepoint commits.
    """
    if not isinstance(engine, sa.Engine):
        return
    with _installing:
        # Not `event.contains`: SQLAlchemy finds listeners by the engine's memory address, which an earlier engine may
        # have had.
        if _BEGINS not in vars(engine.dialect):
            event.listen(engine, "do_execute", _begin_before_savepoint)
            setattr(engine.dialect, _BEGINS, True)


def _listen_to_sessions() -> None:
    # On Session itself and not on each factory's class: SQLAlchemy finds listeners of a class by the class's id, which
    # the next app's class may have again. Sessions that are not watched cost a dictionary look-up.
    with _installing:
        if event.contains(Session, "after_transaction_end", _on_transaction_end):
            return
        event.listen(Session, "after_transaction_create", _on_transaction_create)
        event.listen(Session, "after_begin", _on_connection_begin)
        # Before other listeners: even if one of them raises, the transaction has ended.
        event.listen(Session, "after_commit", _on_commit, insert=True)
        event.listen(Session, "after_rollback", _on_rollback, insert=True)
        event.listen(Session, "after_transaction_end", _on_transaction_end, insert=True)


def _on_transaction_create(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None and not transaction.nested:
        return
    queue: CommitQueue | None = session.info.get(QUEUE)
    if queue is None:
        if not hasattr(type(session), _WATCHED):
            return
        queue = session.info[QUEUE] = CommitQueue()
    if queue.frames or transaction.parent is None:
        queue.begin(transaction)


def _on_connection_begin(session: Session, transaction: SessionTransaction, connection: sa.Connection) -> None:
    queue: CommitQueue | None = session.info.get(QUEUE)
    engine = connection.engine
    if queue is None or not queue.frames or engine in queue.connections:
        return
    if _WATCHED not in vars(engine.dialect):
        watch_engine(engine)
    queue.connections[engine] = connection
    if queue.has_jobs:
        listen_to_commit(connection, queue.queued())
    # Several sessions may have joined one connection. A write on the connection then counts for all of them.
    if others := _queues_on(connection):
        others = tuple(other for other in others if other.frames and other is not queue)
    connection.execution_options(**{QUEUE: (*others, queue)})


def _on_commit(session: Session) -> None:
    queue: CommitQueue | None = session.info.get(QUEUE)
    if queue is not None and queue.frames:
        queue.frames[-1].is_committed = True


def _on_rollback(session: Session) -> None:
    queue: CommitQueue | None = session.info.get(QUEUE)
    if queue is not None and queue.frames:
        queue.roll_back()


def _on_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    queue: CommitQueue | None = session.info.get(QUEUE)
    if queue is None or not queue.frames or queue.frames[-1].transaction is not transaction:
        return
    if transaction.nested:
        queue.end_savepoint()
    else:
        queue.end()


def _queues_on(connection: sa.Connection) -> tuple[CommitQueue, ...]:
    queues: tuple[CommitQueue, ...] = connection.get_execution_options().get(QUEUE, ())
    return queues


def _on_execute(
    cursor: object, statement: str, parameters: object, context: ExecutionContext | None, *_: object
) -> None:
    if context is None:
        return
    connection = context.root_connection
    for queue in _queues_on(connection):
        if not queue.frames or connection.engine in queue.frames[-1].changed:
            continue
        if not is_read_only(statement, context):
            queue.frames[-1].written.add(connection.engine)
            if not _SETTING.fullmatch(statement):
                queue.frames[-1].changed.add(connection.engine)


def listen_to_commit(connection: sa.Connection, jobs: Sequence[QueuedItem]) -> None:
    """Store queued jobs right before the connection commits, if any of these can be stored through it."""
    # Adding a listener costs as much as the rest of a dispatch, so only the one that will be called is added.
    if not any(job.handler.shares(job.item, connection.engine) for job in jobs):
        return
    if isinstance(connection.get_transaction(), sa.TwoPhaseTransaction):
        _listen_once(connection, "prepare_twophase", _on_connection_prepare)
    else:
        _listen_once(connection, "commit", _on_connection_commit)


def _listen_once(connection: sa.Connection, name: str, listener: Callable[..., None]) -> None:
    marker = f"{_WATCHED}_{name}"
    if marker not in vars(connection):
        event.listen(connection, name, listener)
        setattr(connection, marker, True)


def _on_connection_commit(connection: sa.Connection) -> None:
    for queue in _queues_on(connection):
        # During the session's own commit its transaction is no longer active. If the transaction is active, other code
        # commits a connection that the session has joined, and the session's jobs go on waiting.
        if queue.frames and not queue.frames[0].transaction.is_active:
            _store_or_roll_back(queue, connection)


def _store_or_roll_back(queue: CommitQueue, connection: sa.Connection) -> None:
    try:
        queue.store_within(connection)
    except BaseException:
        # SQLAlchemy treats this as a COMMIT that failed, and sends no ROLLBACK. Without this one, the pool would give
        # out the connection again with the app's uncommitted changes on it.
        connection.connection.rollback()
        raise


def _on_connection_prepare(connection: sa.Connection, xid: object) -> None:
    for queue in _queues_on(connection):
        queue.store_within(connection)


def _begin_before_savepoint(cursor: object, statement: str, *_: object) -> None:
    if not statement.startswith("SAVEPOINT") or not isinstance(cursor, sqlite3.Cursor):
        return
    connection = cursor.connection
    legacy = getattr(connection, "autocommit", -1) == -1  # sqlite3.LEGACY_TRANSACTION_CONTROL, from Python 3.12 on
    if legacy and connection.isolation_level is not None and not connection.in_transaction:
        connection.execute(f"BEGIN {connection.isolation_level}")


# Statements for savepoints and BEGIN change no data themselves.
_READ_ONLY = re.compile(
    r"(?:\s|\(|--[^\n]*\n|/\*.*?\*/)*(?:SELECT|SAVEPOINT|RELEASE|ROLLBACK\s+TO|BEGIN)\b",
    re.IGNORECASE | re.DOTALL,
)

_SETTING = re.compile(r"\s*(?:SET|USE|SHOW|PRAGMA)\b[^;]*;?\s*", re.IGNORECASE)

_WITH = re.compile(r"(?:\s|\()*WITH\b", re.IGNORECASE)

_LOCKING = re.compile(
    r"\bFOR\s+(?:NO\s+KEY\s+|KEY\s+)?(?:UPDATE|SHARE)\b|\bLOCK\s+IN\s+SHARE\s+MODE\b",
    re.IGNORECASE,
)


def is_read_only(statement: str, context: ExecutionContext | None) -> bool:
    """Whether the statement is a plain SELECT: one that changes nothing and asks for no lock.

    A statement built with SQLAlchemy is judged by its structure, any other by how its text begins.
    """
    compiled = context.compiled if context is not None else None
    element = compiled.statement if compiled is not None else None
    if isinstance(element, UpdateBase):
        return False
    if isinstance(element, GenerativeSelect):
        return not _locks(element, statement) and not _changes_data(element, statement)
    return _READ_ONLY.match(statement) is not None and _LOCKING.search(statement) is None


def _locks(select: GenerativeSelect, statement: str) -> bool:
    # SQLite compiles FOR UPDATE to nothing, but code that asks for it is going to write.
    return select._for_update_arg is not None or (" FOR " in statement and _LOCKING.search(statement) is not None)


def _changes_data(select: ClauseElement, statement: str) -> bool:
    # Only a common table expression can hide an INSERT, UPDATE or DELETE in a SELECT.
    return _WITH.match(statement) is not None and any(isinstance(part, UpdateBase) for part in iterate(select))
