"""The options of a dispatch, and the results returned to the caller."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Any

from ..driver import RunsBatches
from ..driver.envelope import fast_dataclass
from ..driver.stored import StoredBatch
from ..errors import BatchNotFound
from ..job import Job

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, scoped_session


class Status(Enum):
    """The current status of a dispatch."""

    PUSHED = "pushed"
    DEFERRED = "deferred"
    RAN = "ran"
    DROPPED = "dropped"
    DUPLICATE = "duplicate"
    CANCELLED = "cancelled"
    DISCARDED = "discarded"
    FAILED = "failed"


@dataclass(slots=True)
class Dispatched:
    """The result of a dispatch: the job's id and status. False for `DUPLICATE`, `CANCELLED` and `DROPPED`.

    `PUSHED`: the job is stored. `DUPLICATE`: it is not, because the job with the id `holder` has its unique key. On a
    `sync` connection a job has run (`RAN`), or was released without a queue to wait in (`DROPPED`).

    A dispatch that repeats an id stores nothing. Its status is `PUSHED` if the first job is still stored or has run,
    and `CANCELLED` if that job was cancelled or cleared.

    `DEFERRED`: the job waits for the commit, and then gets one of these statuses, or `FAILED` if it could not be
    stored. After a rollback or a cancellation it is `DISCARDED`.

    For a chain, `id` is the id of its first job and `chain` its own. `connection` is the name of the connection.
    """

    id: str
    status: Status
    holder: str | None = None
    chain: str | None = None
    connection: str | None = None

    def __bool__(self) -> bool:
        """False if the unique key is held, the id belongs to a cancelled job, or `sync` has dropped the job."""
        return self.status not in (Status.DUPLICATE, Status.CANCELLED, Status.DROPPED)


class CancelStatus(Enum):
    """The current status of a cancellation."""

    CANCELLED = "cancelled"
    DEFERRED = "deferred"
    RUNNING = "running"
    UNKNOWN = "unknown"
    DISCARDED = "discarded"
    FAILED = "failed"


@dataclass(slots=True)
class Cancellation:
    """The result of `Jobs.cancel`: true if the job is cancelled, or will be with the commit.

    `CANCELLED`: the job is removed and will not run. `RUNNING`: a worker has the job and continues. `UNKNOWN`: no job
    with this id is waiting. It has ended, has failed, or was never stored.

    `DEFERRED`: the job was still waiting, and will be removed with the commit. A worker may reserve it first, so the
    status is final only after the commit: one of those above, or `FAILED` if the store did not respond. After a
    rollback it is `DISCARDED`, and the job stays.
    """

    id: str
    status: CancelStatus

    def __bool__(self) -> bool:
        """Whether the job is cancelled, or is expected to be when the transaction commits."""
        return self.status in (CancelStatus.CANCELLED, CancelStatus.DEFERRED)


@fast_dataclass
class Options:
    """The options of one dispatch. None falls back to the job's class, then to the connection.

    `overrides` is the result of `options_of_dispatch`.
    """

    queue: str | None = None
    connection: str | None = None
    delay: object = None
    after_commit: bool | None = None
    front: bool = False
    id: object = None
    session: Session | scoped_session[Any] | None = None
    overrides: Mapping[str, Any] | None = None
    expires: object = None


class Batch:
    """A group of jobs tracked together. Each property reads the store.

    `add_jobs` stores more members and returns how many were stored. `require_room` raises if the caller's own
    transaction blocks writes to the store. `report_cancelled` is called with the id of the batch.
    """

    def __init__(
        self,
        answer: Dispatched,
        driver: RunsBatches,
        add_jobs: Callable[[str, Iterable[Job]], int],
        require_room: Callable[[], None],
        report_cancelled: Callable[[str], None] = lambda batch_id: None,
    ) -> None:
        self._result = answer
        self._driver = driver
        self._add_jobs = add_jobs
        self._require_free_lock = require_room
        self._report_cancelled = report_cancelled

    @property
    def id(self) -> str:
        """The batch's id."""
        return self._result.id

    @property
    def connection(self) -> str | None:
        """The name of the batch's connection."""
        return self._result.connection

    @property
    def status(self) -> Status:
        """The status of the batch's dispatch."""
        return self._result.status

    def state(self) -> StoredBatch:
        """Return a snapshot of the batch's counts.

        Raises `BatchNotFound` if the batch waits for a commit, was discarded, or has been pruned.
        """
        stored = self._driver.batch(self.id)
        if stored is None:
            raise BatchNotFound(
                f"The batch {self.id} is not stored: its transaction has not been committed, or it was pruned after it "
                "had finished."
            )
        return stored

    @property
    def progress(self) -> float:
        """The fraction of its members that have ended, from 0 to 1."""
        state = self.state()
        return (state.total - state.pending) / state.total if state.total else 1.0

    @property
    def is_finished(self) -> bool:
        """Whether all members have ended."""
        return self.state().finished_at is not None

    @property
    def is_cancelled(self) -> bool:
        """Whether the batch was cancelled, so members that have not started are skipped."""
        return self.state().cancelled_at is not None

    def cancel(self) -> bool:
        """Cancel the batch: members that have not started are skipped. False if it had ended already.

        This happens immediately, not with a commit. Raises `BatchNotFound` if the batch itself waits for a commit, and
        `StoreRefused` on SQLite if the current transaction has written to the same file.
        """
        self._require_writable()
        is_cancelled = self._driver.cancel_batch(self.id)
        if is_cancelled:
            self._report_cancelled(self.id)
        return is_cancelled

    def add(self, jobs: Iterable[Job]) -> int:
        """Store more members immediately, and return how many were stored.

        Raises `InvalidArgument` if the batch has finished, and the same errors as `cancel`.
        """
        self._require_writable()
        return self._add_jobs(self.id, jobs)

    def _require_writable(self) -> None:
        if self.status in (Status.DEFERRED, Status.DISCARDED):
            raise BatchNotFound(
                f"The batch {self.id} is not stored: its transaction has not been committed. Commit it first."
            )
        self._require_free_lock()

    def __repr__(self) -> str:
        """Return the id, for logs."""
        return f"<Batch {self.id}>"
