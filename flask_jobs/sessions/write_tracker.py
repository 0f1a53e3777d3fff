"""Tracks whether the changes that a job makes through the app's session can still be committed.

A job may use several transactions, and has a new session in each app context that it pushes. `session_events` reports
every transaction that ends without a commit, whatever the cause.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Protocol

from .commit_queue import QUEUE, CommitQueue
from .internals import is_clean
from .unflushed import count_changes

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState, Session

current_tracker: ContextVar[WriteTracker | None] = ContextVar("flask_jobs.write_tracker", default=None)
"""The tracker of the running attempt."""

_TRACKER = "flask_jobs.write_tracker"
"""The key in `Session.info` of the tracker that follows the session."""

_UPDATED_TABLE = re.compile(r"""^\s*UPDATE\s+(?:\S+\.)?["`]?(\w+)""", re.IGNORECASE)

# A job may detach millions of instances to save memory. Above this count, garbage-collected entries are pruned.
_MIN_DETACHED = 1_000


def is_operational_error(error: BaseException | None) -> bool:
    """Whether the database has failed, as in a deadlock or lock timeout, rather than rejected the job's data."""
    errors = sys.modules.get("sqlalchemy.exc")  # an app without sessions never imports SQLAlchemy
    return errors is not None and isinstance(error, errors.OperationalError)


@dataclass(frozen=True, slots=True)
class Loss:
    """Describes database changes or deferred jobs that can no longer be committed.

    `error` is the error that caused a rollback. `is_rollback` indicates that the app itself rolled back.
    """

    cause: str
    advice: str
    error: BaseException | None = None
    is_rollback: bool = False
    subject: str = "changes or jobs"

    @property
    def is_transient(self) -> bool:
        """Whether the loss was caused by a deadlock, timeout or lost connection, so that a retry may succeed."""
        return is_operational_error(self.error)

    def __str__(self) -> str:
        return f"{self.subject} may have been lost, because {self.cause}. {self.advice}"


CLOSED = Loss(
    "the session was closed before they were committed",
    "Remove close(), remove(), expunge_all() and `with app.app_context():`; a job has its own context and session.",
)

_CLOSED_WITH_JOBS = Loss("the session was closed while jobs waited for its commit", CLOSED.advice)

_OTHER_SESSION = Loss(
    "they are in an async session, or in that of another app context",
    "Write through the job's own `db.session`, which holds its rows, and remove `with app.app_context():`.",
)

_DETACHED = Loss(
    "the changed rows were detached from the session and never flushed",
    CLOSED.advice,
)

_DELETED = Loss("the row that the job changed or merged has been deleted", "Check that it exists, in the same step.")

_UNCOMMITTED = Loss("the job did not commit them", "Call commit(), use a step, or set atomic=True.", subject="changes")

_LEAVE_THE_REQUEST = (
    "The job pushed a request context, which has its own `g` and session on this version of Flask. Change rows and "
    "commit them outside `with app.test_request_context():`."
)

_USE_A_SAVEPOINT = "Put statements that may fail, or that you may want to undo, in `with session.begin_nested():`."


def rolled_back(error: BaseException | None, *, by_app: bool) -> Loss:
    """Describe a rollback. Omits the error message, because database errors include the statement's parameters."""
    cause = "the transaction was rolled back" + ("" if error is None else f" after {type(error).__name__}")
    return Loss(cause, _USE_A_SAVEPOINT, error, is_rollback=by_app)


class AppSessions(Protocol):
    """Identifies the sessions that a tracker follows. Implemented by `Sessions`."""

    def holds_sqlite_lock(self) -> bool: ...
    def existing(self) -> Session | None:
        """Return the current context's session, or None if there is none."""

    def owns(self, session: Session) -> bool:
        """Whether this is the app's session in the current context."""


class WriteTracker:
    """Collects the changes and jobs that one attempt has lost in the app's `sessions`.

    - `open_sessions`: the sessions with an open transaction. `is_used`: any session has had a transaction.
    - `has_committed`: the job has committed changes since `reset`.
    - `has_effects`: since `reset`, a commit has really changed data, or a job has been stored.
    - `carried_settings`: the functions that restore carried values, for `transaction_settings`.
    - `is_strict`: a loss fails the job, so detecting it is worth a query.
    - `has_ended`: the job's code has returned, and its losses have been reported.
    - `has_separate_request`: the job has created a request context that cannot share its app context.
    - `reject_commit`: set while an atomic job runs, and raises unless the library is committing.
    - `deleted_rows`: placeholders for the rows that no longer existed when the job resumed, by reference.
    """

    is_used = False
    is_strict = False
    has_ended = False
    has_committed = False
    has_effects = False
    has_separate_request = False
    carried_settings: Mapping[str, Callable[[], object]] = MappingProxyType({})
    reject_commit: Callable[[], None] | None = None

    def __init__(self, sessions: AppSessions) -> None:
        self.sessions = sessions
        self.open_sessions: dict[Session, CommitQueue] = {}
        self._losses: dict[tuple[str, bool], Loss] = {}
        # The detached copies of each row, by identity. A new instance has none, and is its own key.
        self._detached: dict[object, set[InstanceState[Any]]] = {}
        self._changed_rows: list[object] = []
        self._updated_tables: set[str] = set()
        self._prune_at = _MIN_DETACHED
        self.deleted_rows: dict[object, object] = {}

    def adopt(self, session: Session) -> None:
        """Track the new transaction of one of the app's sessions."""
        session.info[_TRACKER] = self
        self.open_sessions[session] = session.info[QUEUE]
        self.is_used = True

    def on_commit(self, session: Session, queue: CommitQueue) -> None:
        """Record that the session is about to commit. Raises if the job is atomic and the commit is its own."""
        if not is_clean(session) or queue.state.changed_engines:
            self.has_committed = True
        if self.reject_commit is not None and (queue.needs_commit or count_changes(session)):
            self.reject_commit()

    def on_transaction_end(self, session: Session, queue: CommitQueue) -> None:
        """Record a commit's effects, or a loss if the session was closed with changes or jobs that needed one."""
        self.open_sessions.pop(session, None)
        state = queue.state
        if state.frames[0].is_committed:
            self.has_effects |= state.has_changed_data
        elif state.is_open and state.has_changed_data:
            self.add(CLOSED)
        elif state.is_open and queue.queued() and queue.reason_to_discard():
            self.add(CLOSED if state.has_changes_to_lose else _CLOSED_WITH_JOBS)

    def on_write(self, statement: str) -> None:
        """Note the table of an explicit UPDATE, which may save the job's changes to detached rows."""
        if self._detached:
            self._updated_tables.update(_UPDATED_TABLE.findall(statement[:200]))

    def add(self, loss: Loss) -> None:
        """Record a loss, unless one of the same kind is already recorded."""
        self._losses.setdefault((loss.cause, loss.is_rollback), loss)

    @property
    def has_detached_rows(self) -> bool:
        """Whether any instances have been detached from a session."""
        return bool(self._detached)

    def on_expunge(self, session: Session) -> None:
        """Remember the instances that are about to be detached. Their changes are lost unless they are reattached."""
        if len(self._detached) >= self._prune_at:
            self._keep_detached(_may_lose_changes)
            self._prune_at = max(_MIN_DETACHED, 2 * len(self._detached))
        for state in session.identity_map.all_states():
            self._detached[state.key] = {state, *filter(_may_lose_changes, self._detached.get(state.key, ()))}
        if is_clean(session):
            return
        self._detached.update((state, {state}) for state in map(_state_of, session.new))
        self._changed_rows += session.dirty  # keep them alive, to check later whether their values changed
        if session.deleted:
            self.add(CLOSED)

    def merges_deleted_row(self, row: object) -> bool:
        """Whether merging this instance merges the placeholder of a deleted row, directly or through a cascade."""
        if not self.deleted_rows:
            return False
        state = _state_of(row)
        merged = [row, *(related for related, *_ in state.mapper.cascade_iterator("merge", state))]
        return any(each is deleted for each in merged for deleted in self.deleted_rows.values())

    def on_merge(self, row: object) -> None:
        """Detect when a deleted row's placeholder is merged into a session, which would re-insert the row."""
        if self.merges_deleted_row(row):
            self.add(_DELETED)
        elif self._detached and (state := _state_of(row)).key is None:
            self._detached.pop(state, None)

    def on_save(self, rows: Iterable[object]) -> None:
        """Stop tracking the detached copies of `rows`, because their changes are about to be saved."""
        for state in map(_state_of, rows if self._detached else ()):
            self._detached.pop(state.key or state, None)

    def find_losses(self, committed: Session | None) -> list[Loss]:
        """Return the changes lost since `reset`, assuming that only the session `committed` will be committed."""
        losses = list(self._losses.values())
        others = ((session, queue) for session, queue in self.open_sessions.items() if session is not committed)
        if any(queue.needs_commit or count_changes(session) for session, queue in others):
            losses.append(_OTHER_SESSION)
        unsaved = (state for copies in self._detached.values() for state in copies if _is_unsaved(state))
        if any(
            state.key is None or self._updated_tables.isdisjoint(table.name for table in state.mapper.tables)
            for state in unsaved
        ):
            losses.append(_DETACHED)
        if any(_is_unsaved(_state_of(row)) for row in self.deleted_rows.values()):
            losses.append(_DELETED)
        return list(map(self._mention_request, losses)) if self.has_separate_request else losses

    def _mention_request(self, loss: Loss) -> Loss:
        """Advise on the job's request context, if its separate session can have caused this loss."""
        if self.has_separate_request and loss in (CLOSED, _OTHER_SESSION, _DETACHED, _UNCOMMITTED):
            return replace(loss, advice=f"{_LEAVE_THE_REQUEST} If that is not the cause: {loss.advice}")
        return loss

    def find_unintended_loss(self) -> Loss | None:
        """Detect changes that the finished job has lost, other than by calling `rollback()` itself."""
        if not (self.open_sessions or self._losses or self._detached or self.deleted_rows):
            return None
        session = self.sessions.existing()
        if session in self.open_sessions:
            state = self.open_sessions[session].state
            is_open = any(connection.in_transaction() for connection in state.connections.values())
            if count_changes(session) or (is_open and state.has_changed_data):
                return self._mention_request(_UNCOMMITTED)
        # Leave out jobs. They may have been stored after all, and the dispatcher reports those that it discards.
        losses = (loss for loss in self.find_losses(session) if not loss.is_rollback and loss is not _CLOSED_WITH_JOBS)
        return next((replace(loss, subject="changes") for loss in losses), None)

    def reset(self) -> None:
        """Clear the tracked state after a checkpoint, or after a rollback to the last checkpoint."""
        self._losses = {}
        self._changed_rows = []
        self._updated_tables = set()
        self.has_committed = False
        self.has_effects = False
        self._keep_detached(lambda state: _is_alive(state) and not _is_unsaved(state))

    def _keep_detached(self, is_kept: Callable[[InstanceState[Any]], bool]) -> None:
        kept = {key: set(filter(is_kept, copies)) for key, copies in self._detached.items()}
        self._detached = {key: copies for key, copies in kept.items() if copies}

    def end_transactions(self, *, has_failed: bool, is_released: bool) -> None:
        """Store or discard any jobs that are still deferred. Called before the attempt's outcome is finalized."""
        self.is_strict = False
        self.has_ended = True
        for session, queue in list(self.open_sessions.items()):
            if has_failed:
                queue.record_failure()
            if is_released:
                queue.record_release()
            if queue.has_jobs and not has_failed:
                session.close()


def tracker_of(session: Session) -> WriteTracker | None:
    """Return the tracker of the job that uses this session, if there is one."""
    return session.info.get(_TRACKER)


def start_tracking(sessions: AppSessions) -> WriteTracker:
    """Start tracking writes to the app's sessions in the current `contextvars.Context`."""
    tracker = WriteTracker(sessions)
    current_tracker.set(tracker)
    return tracker


def _is_alive(state: InstanceState[Any]) -> bool:
    return state.object is not None


def _may_lose_changes(state: InstanceState[Any]) -> bool:
    return _is_alive(state) or _is_unsaved(state)


def _is_unsaved(state: InstanceState[Any]) -> bool:
    """Whether a detached instance has unsaved changes. Once it is garbage collected, any assignment counts as one."""
    if state.session_id is not None or not (state.modified or state.key is None):
        return False
    return state.key is None or not _is_alive(state) or any(each.history.has_changes() for each in state.attrs)


def _state_of(row: object) -> InstanceState[Any]:
    from sqlalchemy import inspect  # an app without sessions never imports SQLAlchemy

    state: InstanceState[Any] = inspect(row, raiseerr=True)
    return state
