"""The commit queue: jobs that wait for the transaction of one SQLAlchemy session.

`session_events` listens to SQLAlchemy and tells the queue when the transaction or a savepoint begins, is rolled back or
ends. The queue decides what happens to the jobs, and passes them to their `CommitHandler`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Protocol, TypeVar

from ..errors import PushFailed

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import SessionTransaction

Item = TypeVar("Item")

QUEUE = "flask_jobs.commit_queue"
"""The key of the queue in the `info` of its session, and of queues in a connection's execution options."""


class CommitQueue:
    """The jobs that wait for one session's transaction, and the engines through which it has written.

    `frames` has one frame for the transaction and one for each open savepoint, the transaction's first. It is empty
    while no transaction is open. `stored` are jobs that were stored within the transaction, `discarded` those whose
    savepoint was rolled back; their handlers are told when the transaction ends. `began_unwatched`: the transaction
    was open before the session was watched, so it may have written through any engine. `has_jobs`: a job was
    added during this transaction.
    """

    __slots__ = ("__weakref__", "began_unwatched", "connections", "discarded", "frames", "has_jobs", "stored")

    def __init__(self) -> None:
        self.clear()

    def __del__(self) -> None:
        # A session that is garbage collected with an open transaction sends no event, but its jobs must be reported.
        if self.frames:
            report_discarded(self._unreported(), Reason.DROPPED)

    def clear(self) -> None:
        """Return to the state before the first transaction."""
        self.frames: list[TransactionFrame] = []
        self.connections: dict[sa.Engine, sa.Connection] = {}
        self.stored: list[QueuedItem] = []
        self.discarded: list[QueuedItem] = []
        self.began_unwatched = False
        self.has_jobs = False

    @property
    def is_open(self) -> bool:
        """Whether there is a transaction that can still commit."""
        return bool(self.frames) and not self.frames[0].is_rolled_back

    @property
    def has_written(self) -> bool:
        """Whether the transaction has written anything that can still be committed. Unknown counts as written."""
        return self.is_open and (self.began_unwatched or any(frame.written for frame in self.frames))

    @property
    def written(self) -> set[sa.Engine]:
        """The engines through which the transaction is known to have written."""
        return {engine for frame in self.frames for engine in frame.written} if self.is_open else set()

    def queued(self) -> list[QueuedItem]:
        """Return the jobs that wait and can still be committed, in order."""
        return [queued for frame in self.frames for queued in frame.queued if not frame.is_rolled_back]

    def add(self, jobs: Iterable[QueuedItem]) -> None:
        """Add jobs to the innermost frame that can still be committed."""
        open_frames = [frame for frame in self.frames if not frame.is_rolled_back] or self.frames
        open_frames[-1].queued.extend(jobs)
        self.has_jobs = True

    def begin(self, transaction: SessionTransaction) -> None:
        """Open a frame for a transaction or savepoint that begins."""
        if transaction.parent is None and self.frames:
            self.end()  # another listener raised, so the end of the last transaction was not reported
        self.frames.append(TransactionFrame(transaction))

    def begin_unwatched(self, innermost: SessionTransaction | None) -> None:
        """Open the frames of a transaction that was open before the session was watched."""
        self.clear()
        self.began_unwatched = True
        while innermost is not None:
            if innermost.nested or innermost.parent is None:
                self.frames.insert(0, TransactionFrame(innermost))
            innermost = innermost.parent

    def roll_back(self) -> None:
        """Discard the jobs of the innermost frame. The frame stays until its transaction or savepoint has ended."""
        frame = self.frames[-1]
        frame.is_rolled_back = True
        frame.written.clear()
        frame.changed.clear()
        self.discarded += frame.queued
        frame.queued = []

    def end_savepoint(self) -> None:
        """Close the innermost frame: its jobs move to the frame around it, or are discarded."""
        frame = self.frames.pop()
        if not frame.is_committed:
            self.discarded += frame.queued
            return
        self.frames[-1].queued += frame.queued
        self.frames[-1].written |= frame.written
        self.frames[-1].changed |= frame.changed

    def store_within(self, connection: sa.Connection) -> None:
        """Store the jobs that can be stored through this connection, which is about to commit.

        Only if the transaction has written through this connection's engine and no other. With two engines no commit
        covers both, and a connection that has only read might be refused as a writer.
        """
        root = self.frames[0] if self.frames else None
        if root is not None and root.queued and not self.began_unwatched and root.written == {connection.engine}:
            self._store(connection, root)

    def end(self) -> None:
        """Close the transaction's frame and pass its jobs to their handlers.

        The queue is empty before any handler is called, because a handler may dispatch jobs itself.
        """
        if not self.has_jobs:
            self.clear()
            return
        root = self.frames[0]
        if root.is_committed and root.queued:
            self._store_in_outer_transaction(root)
        unreported, discarded, stored = self._unreported(), self.discarded, self.stored
        self.clear()
        if not root.is_committed:
            report_discarded(unreported, Reason.ROLLED_BACK if root.is_rolled_back else Reason.CLOSED)
            return
        report_discarded(discarded, Reason.SAVEPOINT)
        for handler, items in _by_handler(stored):
            handler.confirm_stored(items)
        store_after_commit(root.queued)

    def _unreported(self) -> list[QueuedItem]:
        waiting = [queued for frame in self.frames for queued in frame.queued]
        return [*self.discarded, *self.stored, *waiting]

    def _store(self, connection: sa.Connection, frame: TransactionFrame, *, is_joined: bool = False) -> None:
        fitting = [queued for queued in frame.queued if queued.handler.shares(queued.item, connection.engine)]
        for handler, items in _by_handler(fitting):
            postponed = set(map(id, handler.store_within(connection, items, is_joined=is_joined)))
            fitting = [queued for queued in fitting if id(queued.item) not in postponed]
        stored = set(fitting)
        frame.queued = [queued for queued in frame.queued if queued not in stored]
        self.stored += fitting

    def _store_in_outer_transaction(self, root: TransactionFrame) -> None:
        """Store the jobs in the transaction that the session has joined, if there is one."""
        if self.began_unwatched:
            return
        for connection in self.connections.values():
            is_joined = not connection.closed and connection.in_transaction()
            if is_joined and root.written <= {connection.engine}:
                try:
                    self._store(connection, root, is_joined=True)
                except BaseException:
                    unreported = self._unreported()
                    self.clear()
                    report_discarded(unreported, Reason.REFUSED)
                    raise


class CommitHandler(Protocol[Item]):
    """Stores the jobs of a commit queue, in the order in which they were dispatched. `Dispatcher` is the one in use."""

    def shares(self, item: Item, engine: sa.Engine) -> bool:
        """Whether the job can be stored through a connection of this engine."""

    def store_within(self, connection: sa.Connection, items: Sequence[Item], *, is_joined: bool) -> Sequence[Item]:
        """Store the jobs through a connection whose transaction is about to commit. An error rolls it back.

        Return those that are left for `store_after_commit`. If the session `is_joined` to an outer transaction, none
        may be left: another connection could wait for that transaction's locks indefinitely.
        """

    def confirm_stored(self, items: Sequence[Item]) -> None:
        """Report the jobs of `store_within`, now that their transaction has committed. Does not raise."""

    def store_after_commit(self, items: Sequence[Item]) -> None:
        """Store or run the jobs now that the transaction has committed, and try all of them before raising."""

    def report_discarded(self, items: Sequence[Item], reason: Reason) -> None:
        """Report that the jobs will never be stored. Does not raise."""


class Reason(Enum):
    """Why jobs that waited for a commit were discarded; the value completes "discarded because …"."""

    ROLLED_BACK = "the transaction was rolled back"
    SAVEPOINT = "their savepoint was rolled back"
    CLOSED = "the session was closed without a commit"
    DROPPED = "the session was dropped without a commit"
    REFUSED = "they could not be stored in the outer transaction"
    CUT_SHORT = "storing jobs after the commit was interrupted"


@dataclass(frozen=True, slots=True, eq=False)
class QueuedItem:
    """One job (or cancellation) that waits for the commit, and the handler that will store it."""

    handler: CommitHandler[object]
    item: object


@dataclass(slots=True, eq=False)
class TransactionFrame:
    """The queued jobs of one transaction or savepoint, and the engines through which it has written.

    After a rollback the frame stays, with `is_rolled_back`, until the session has left the transaction.
    `changed` is `written` without the engines that only ran statements such as ``SET search_path``.
    """

    transaction: SessionTransaction
    queued: list[QueuedItem] = field(default_factory=list)
    written: set[sa.Engine] = field(default_factory=set)
    changed: set[sa.Engine] = field(default_factory=set)
    is_committed: bool = False
    is_rolled_back: bool = False


def report_discarded(jobs: Sequence[QueuedItem], reason: Reason) -> None:
    """Report to each handler, in one call, which of its jobs will never be stored."""
    for handler, items in _by_handler(jobs):
        handler.report_discarded(items, reason)


def store_after_commit(jobs: Sequence[QueuedItem]) -> None:
    """Pass the jobs to their handlers. Calls all handlers, then raises their errors as one."""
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
