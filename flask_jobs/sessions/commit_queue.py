"""The commit queue: jobs that wait for the transaction of one SQLAlchemy session.

`session_events` listens to SQLAlchemy and notifies the queue when a transaction or savepoint begins, is rolled back or
ends. The queue decides what happens to the jobs, and passes them to their `CommitHandler`.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from ..errors import PushFailed

if TYPE_CHECKING:
    from weakref import ref

    import sqlalchemy as sa
    from sqlalchemy.engine.interfaces import ExecutionContext
    from sqlalchemy.orm import Session, SessionTransaction

    from .statements import Effect
    from .write_tracker import WriteTracker

Item = TypeVar("Item")

QUEUE = "flask_jobs.commit_queue"
"""The key under which commit queues are stored in `Session.info` and in a connection's execution options."""


class CommitQueue:
    """Holds the jobs waiting for a session's transaction, and tracks which engines the transaction has written to.

    - `frames`: the transaction's frame, then one per open savepoint. Empty while no transaction is open.
    - `stored`, `discarded`: jobs stored within the transaction, and jobs whose savepoint was rolled back. Their
      handlers are notified when the transaction ends.
    - `abandoned`: jobs whose savepoint was closed without being released or rolled back.
    - `unflushed`: descriptions of the changes that were still in the session when it was closed.
    - `is_committing`: the app has called `commit()`.
    - `began_unwatched`: the transaction began before the session was watched, so it may have written to any engine.
    - `has_jobs`: a job was added during this transaction.
    - `has_failed`: the request or job that uses the transaction has failed.
    - `is_released`: that job has released itself, so it will run again.
    - `has_merged_deleted_row`: a commit would recreate a row that was deleted while the job waited.
    - `statements`: the effects of the transaction's statements, excluding statements run by `after_begin` listeners.
    - `streams`: the streamed queries.
    - `error`: the latest statement error.
    - `aborted_by`: the error that made the database roll back the jobs' data.
    - `last_write`: the execution context of a write that may turn out to match no rows.
    - `tracker`: the write tracker of the job that uses the session.
    - `context`: the app context in which the session connected.
    - `hidden_writes`: connections found to have written at `close()`, although no statement looked like a write.
    """

    tracker: WriteTracker | None = None

    def __init__(self) -> None:
        self.clear()

    def __del__(self) -> None:
        # SQLAlchemy fires no event when a session is garbage collected mid-transaction, so report its jobs here.
        if self.frames:
            report_discarded(self._unreported(), Reason.DROPPED)

    def clear(self) -> None:
        """Reset the queue to its initial state."""
        self.frames: list[TransactionFrame] = []
        self.connections: dict[sa.Engine, sa.Connection] = {}
        self.hidden_writes: list[sa.Connection] = []
        self.stored: list[QueuedItem] = []
        self.discarded: list[QueuedItem] = []
        self.abandoned: list[QueuedItem] = []
        self.unflushed: list[str] = []
        self.is_committing = False
        self.began_unwatched = False
        self.context: int | None = None
        self.has_jobs = False
        self.statements: set[Effect] = set()
        self.error: BaseException | None = None
        self.has_failed = False
        self.is_released = False
        self.has_merged_deleted_row = False
        self.aborted_by: BaseException | None = None
        self.streams: list[ref[ExecutionContext]] = []
        self.last_write: tuple[sa.Engine, Any] | None = None
        self._handled_error: BaseException | None = None

    @property
    def is_open(self) -> bool:
        """Whether there is a transaction that can still commit."""
        return bool(self.frames) and not self.frames[0].is_rolled_back

    @property
    def has_written(self) -> bool:
        """Whether the transaction has writes that can still be committed. Assumed to be true when unknown."""
        return self.is_open and (self.began_unwatched or any(frame.written for frame in self.frames))

    @property
    def written(self) -> set[sa.Engine]:
        """The engines on which the transaction is known to have run statements other than plain reads."""
        return {engine for frame in self.frames for engine in frame.written} if self.is_open else set()

    @property
    def changed(self) -> set[sa.Engine]:
        """The engines on which the transaction is known to have changed data."""
        self.check_last_write()
        return {engine for frame in self.frames for engine in frame.changed} if self.is_open else set()

    @property
    def writes(self) -> int:
        """The number of writes that would be lost if the transaction did not commit."""
        return self.executed_writes + sum(frame.expunged for frame in self.frames)

    @property
    def executed_writes(self) -> int:
        """The number of uncommitted writes that have reached the database."""
        self.check_last_write()
        return sum(frame.changed.total() for frame in self.frames)

    @property
    def is_pinned(self) -> bool:
        """Whether the transaction may hold a lock or setting that a commit would release."""
        return any(effect.pins for effect in self.statements)

    @property
    def needs_commit(self) -> bool:
        """Whether the transaction may have written, or has a job that must not be stored without its commit.

        That includes any job that accompanies a write statement, even one that matched no row: the app may decide from
        the row count whether to commit.
        """
        if self.began_unwatched or self.writes > 0:
            return True
        has_write_statement = any(frame.write_statements for frame in self.frames)
        return any(has_write_statement or job.needs_commit for job in self.queued())

    @property
    def is_missing_commit(self) -> bool:
        """Whether closing the transaction must not store its jobs, as it does after reads."""
        return self.needs_commit or bool(self.stored) or self.error is not None

    def check_last_write(self) -> None:
        """Remove the latest write from the count if it matched no rows. This is much cheaper than a listener."""
        last, self.last_write = self.last_write, None
        if last is not None and last[1].rowcount == 0:
            self.frames[-1].changed -= Counter([last[0]])

    def queued(self) -> list[QueuedItem]:
        """Return the deferred jobs that can still be committed, in order."""
        return [queued for frame in self.frames for queued in frame.queued if not frame.is_rolled_back]

    def add(self, jobs: Iterable[QueuedItem]) -> None:
        """Add jobs to the innermost frame that can still be committed."""
        open_frames = [frame for frame in self.frames if not frame.is_rolled_back] or self.frames
        open_frames[-1].queued.extend(jobs)
        self.has_jobs = True
        self._handled_error = sys.exception()

    def begin(self, transaction: SessionTransaction) -> None:
        """Open a frame for a new transaction or savepoint."""
        if transaction.parent is None and self.frames:
            self.end()  # the previous transaction's end was missed because another listener raised
        self.check_last_write()
        self.frames.append(TransactionFrame(transaction))

    def begin_unwatched(self, innermost: SessionTransaction | None) -> None:
        """Open frames for a transaction that began before the session was watched."""
        self.clear()
        self.began_unwatched = True
        while innermost is not None:
            if innermost.nested or innermost.parent is None:
                self.frames.insert(0, TransactionFrame(innermost))
            innermost = innermost.parent

    def roll_back(self) -> None:
        """Discard the innermost frame's jobs. The frame itself is kept until its transaction or savepoint ends."""
        frame = self.frames[-1]
        frame.is_rolled_back = True
        frame.written.clear()
        frame.changed.clear()
        frame.write_statements.clear()
        frame.expunged, self.last_write = 0, None
        self.discarded += frame.queued
        frame.queued = []

    def end_savepoint(self) -> None:
        """Close the innermost frame, and either move its jobs to the enclosing frame or discard them."""
        self.check_last_write()
        frame, outer = self.frames.pop(), self.frames[-1]
        if frame.is_committed:
            outer.queued += frame.queued
        else:
            self.abandoned[:0] = frame.queued  # inner savepoints end first, and their jobs were dispatched last
        # If the savepoint was neither released nor rolled back, it ends with its transaction and loses its writes.
        outer.written |= frame.written
        outer.changed.update(frame.changed)
        outer.write_statements |= frame.write_statements
        outer.expunged += frame.expunged

    def store_within(self, connection: sa.Connection) -> None:
        """Store eligible jobs through this connection just before it commits.

        Does nothing unless this connection's engine is the only one that the transaction has written to. A commit
        cannot span two engines, and the database may reject writes on a connection that has only been used for reads.
        """
        root = self.frames[0] if self.frames else None
        if root is None or not root.queued or self.began_unwatched:
            return
        if (set(root.changed) or root.written) == {connection.engine}:
            self._store(connection, root)

    def end(self) -> None:
        """Close the transaction's frame and pass its jobs to their handlers.

        A read-only transaction needs no commit, so its jobs are stored as long as it closes without an error. The queue
        is emptied before any handler is called, because a handler may dispatch more jobs.
        """
        if not self.has_jobs:
            self.clear()
            return
        root = self.frames[0]
        if root.is_committed and root.queued:
            self._store_in_outer_transaction(root)
        reason = self.reason_to_discard()
        if reason is Reason.CLOSED:
            self._end_without_commit()
            return
        unreported, discarded, stored = self._unreported(), [*self.discarded, *self.abandoned], self.stored
        self.clear()
        if reason is not None:
            report_discarded(unreported, reason)
            return
        report_discarded(discarded, Reason.SAVEPOINT)
        for handler, items in _by_handler(stored):
            handler.confirm_stored(items)
        store_after_commit(root.queued)

    def reason_to_discard(self) -> Reason | None:
        """Return the reason for discarding the jobs of the transaction that just ended, or None to keep them."""
        root = self.frames[0]
        if root.is_committed:
            return None
        if root.is_rolled_back:
            return Reason.ROLLED_BACK
        if self.has_failed or (sys.exception() is not self._handled_error and _is_failure(sys.exception())):
            return Reason.FAILED
        return Reason.CLOSED if self.is_missing_commit else None

    def describe_uncommitted(self, unflushed: Sequence[str]) -> Uncommitted:
        """Describe what closing the transaction loses, given the session's unflushed changes."""
        statements = sorted({text for frame in self.frames for _, text in frame.write_statements})
        failures = [] if self.error is None else [f"a statement that raised {type(self.error).__name__}"]
        jobs = [*self.stored, *self.queued(), *self.abandoned]
        changes = [*unflushed, *statements, *failures]
        return Uncommitted(jobs, changes, has_failed_commit=self.is_committing, is_released=self.is_released)

    def _end_without_commit(self) -> None:
        uncommitted, discarded = self.describe_uncommitted(self.unflushed), self.discarded
        self.clear()
        report_discarded(discarded, Reason.SAVEPOINT)
        with ExitStack() as calls:  # calls every handler, even if one raises
            for handler, _ in reversed(_by_handler(uncommitted.jobs)):
                own = [job for job in uncommitted.jobs if job.handler is handler]
                calls.callback(handler.handle_missing_commit, replace(uncommitted, jobs=own))

    def _unreported(self) -> list[QueuedItem]:
        waiting = [queued for frame in self.frames for queued in frame.queued]
        return [*self.discarded, *self.abandoned, *self.stored, *waiting]

    def _store(self, connection: sa.Connection, frame: TransactionFrame, *, is_joined: bool = False) -> None:
        storable = [queued for queued in frame.queued if queued.handler.shares(queued.item, connection.engine)]
        for handler, items in _by_handler(storable):
            postponed = set(map(id, handler.store_within(connection, items, is_joined=is_joined)))
            storable = [queued for queued in storable if id(queued.item) not in postponed]
        stored = set(storable)
        frame.queued = [queued for queued in frame.queued if queued not in stored]
        self.stored += storable

    def _store_in_outer_transaction(self, root: TransactionFrame) -> None:
        """Store the jobs in the transaction that the session has joined, if there is one."""
        if self.began_unwatched:
            return
        for connection in self.connections.values():
            if is_in_transaction(connection) and (set(root.changed) or root.written) <= {connection.engine}:
                try:
                    self._store(connection, root, is_joined=True)
                except BaseException:
                    unreported = self._unreported()
                    self.clear()
                    report_discarded(unreported, Reason.REFUSED)
                    raise


class CommitHandler(Protocol[Item]):
    """Stores the jobs of a commit queue, in dispatch order. Implemented by `Dispatcher`."""

    def shares(self, item: Item, engine: sa.Engine) -> bool:
        """Whether the job can be stored through a connection from the given engine."""

    def store_within(self, connection: sa.Connection, items: Sequence[Item], *, is_joined: bool) -> Sequence[Item]:
        """Store the jobs through a connection that is about to commit. An error rolls the transaction back.

        Returns the jobs postponed to `store_after_commit`. If the session has joined an outer transaction
        (`is_joined`), no job may be postponed, because a second connection could block on that transaction's locks.
        """

    def confirm_stored(self, items: Sequence[Item]) -> None:
        """Report the jobs stored by `store_within` once their transaction has committed. Does not raise."""

    def store_after_commit(self, items: Sequence[Item]) -> None:
        """Store or run the jobs after the transaction has committed. Attempts every job before raising any error."""

    def report_discarded(self, items: Sequence[Item], reason: Reason) -> None:
        """Report that the jobs will never be stored. Does not raise."""

    def handle_missing_commit(self, uncommitted: Uncommitted) -> None:
        """Store or discard the jobs of a transaction that was closed without the commit that it needed. May raise."""


class Reason(Enum):
    """The reason for discarding deferred jobs. `text` completes the sentence "discarded because …"."""

    ROLLED_BACK = auto()
    SAVEPOINT = auto()
    CLOSED = auto()
    FAILED = auto()
    DROPPED = auto()
    REFUSED = auto()
    CUT_SHORT = auto()

    @property
    def text(self) -> str:
        """The reason as it appears in logs and signals."""
        return _REASON_TEXTS[self]


_REASON_TEXTS = {
    Reason.ROLLED_BACK: "the transaction was rolled back",
    Reason.SAVEPOINT: "their savepoint was rolled back",
    Reason.CLOSED: "the session was closed without a commit",
    Reason.FAILED: "the session was closed without a commit",
    Reason.DROPPED: "the session was dropped without a commit",
    Reason.REFUSED: "they could not be stored in the outer transaction",
    Reason.CUT_SHORT: "storing jobs after the commit was interrupted",
}


@dataclass(frozen=True, slots=True, eq=False)
class QueuedItem:
    """One job (or cancellation) that waits for the commit, and the handler that will store it.

    `needs_commit` means that the app explicitly deferred the job, so it is not stored without a commit. `origin` names
    the endpoint or job that dispatched it.
    """

    handler: CommitHandler[object]
    item: object
    needs_commit: bool = False
    origin: str = ""


@dataclass(frozen=True, slots=True)
class Uncommitted:
    """The jobs and changes of a transaction that ends with neither a commit nor a rollback."""

    jobs: Sequence[QueuedItem]
    changes: Sequence[str]
    has_failed_commit: bool
    is_released: bool

    @property
    def origin(self) -> str:
        """The endpoint or job that dispatched the latest job."""
        return self.jobs[-1].origin


@dataclass(slots=True, eq=False)
class TransactionFrame:
    """The queued jobs of one transaction or savepoint, and the engines that it has written to.

    After a rollback, the frame is marked `is_rolled_back` and kept until the session leaves the transaction. `written`
    also includes engines that only ran statements such as ``SET search_path``. `changed` counts uncommitted writes per
    engine. `write_statements` describes the uncommitted writes by engine, verb and table, whether or not they matched a
    row. `expunged` counts modified objects that were removed from the session without being flushed.
    """

    transaction: SessionTransaction
    queued: list[QueuedItem] = field(default_factory=list)
    written: set[sa.Engine] = field(default_factory=set)
    changed: Counter[sa.Engine] = field(default_factory=Counter)
    write_statements: set[tuple[sa.Engine, str]] = field(default_factory=set)
    expunged: int = 0
    is_committed: bool = False
    is_rolled_back: bool = False


def is_in_transaction(connection: sa.Connection) -> bool:
    """Whether the connection is in a transaction. Used to detect an outer transaction after the session's has ended."""
    return not connection.closed and connection.in_transaction()


def count_changes(session: Session) -> int:
    """Count the objects that the next flush would write. Returns 1 if the only changes are to collections."""
    dirty = session.dirty
    changed = sum(session.is_modified(row, include_collections=False) for row in dirty)
    return len(session.new) + len(session.deleted) + changed or any(map(session.is_modified, dirty))


def describe_changes(session: Session) -> list[str]:
    """Name the models and attributes that the next flush would write."""
    from sqlalchemy import inspect  # an app without sessions never imports SQLAlchemy

    changes = {f"a new {type(row).__name__}" for row in session.new}
    changes |= {f"a deleted {type(row).__name__}" for row in session.deleted}
    for row in session.dirty:
        attributes = inspect(row, raiseerr=True).attrs
        changes |= {f"{type(row).__name__}.{each.key}" for each in attributes if each.history.has_changes()}
    return sorted(changes)


def report_discarded(jobs: Sequence[QueuedItem], reason: Reason) -> None:
    """Tell each handler which of its jobs will never be stored, using one call per handler."""
    for handler, items in _by_handler(jobs):
        handler.report_discarded(items, reason)


def store_after_commit(jobs: Sequence[QueuedItem]) -> None:
    """Pass the jobs to their handlers. Any errors are combined and raised after all handlers have been called."""
    errors: list[Exception] = []
    groups = _by_handler(jobs)
    while groups:
        handler, items = groups.pop(0)
        try:
            handler.store_after_commit(items)
        except Exception as error:  # a job that runs inline may raise anything; the others must still be stored
            errors.append(error)
        except BaseException:
            for other, left in groups:
                other.report_discarded(left, Reason.CUT_SHORT)
            raise
    _raise_together(errors)


def _is_failure(error: BaseException | None) -> bool:
    """Whether the exception indicates a failure. CLI commands raise an exception to exit even on success."""
    exit_code = error.code if isinstance(error, SystemExit) else getattr(error, "exit_code", 1)
    return error is not None and exit_code not in (0, None)


def _by_handler(jobs: Iterable[QueuedItem]) -> list[tuple[CommitHandler[object], list[object]]]:
    groups: dict[int, tuple[CommitHandler[object], list[object]]] = {}
    for queued in jobs:
        groups.setdefault(id(queued.handler), (queued.handler, []))[1].append(queued.item)
    return list(groups.values())


def _raise_together(errors: Sequence[Exception]) -> None:
    if not errors:
        return
    if len(errors) == 1:
        raise errors[0]
    failures = [error for error in errors if isinstance(error, PushFailed)]
    raise PushFailed(
        " ".join(str(error) for error in errors),
        packages=[package for error in failures for package in error.packages],
        ids=[id_ for error in failures for id_ in error.ids],
        causes=errors,
        not_cancelled=[id_ for error in failures for id_ in error.not_cancelled],
        connections={id_: name for error in failures for id_, name in error.connections.items()},
    ) from errors[0]
