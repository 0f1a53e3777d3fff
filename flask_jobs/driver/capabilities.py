"""Optional features of a driver. A driver declares a capability by inheriting from its class."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, ClassVar

from .. import clock
from .base import PORTION, Driver
from .envelope import Hook, Progress, Reservation
from .locks import Store
from .notes import Note, ScheduleStep
from .pushes import BatchPush, ChainPush, Package, Push, Pushed
from .stored import FailedJob, State, StoredBatch, StoredChain, StoredJob, StoredNote, StoredRecord

if TYPE_CHECKING:
    import sqlalchemy as sa

_DELETED_AT_ONCE, _DELETE_EVERY = 100, 60.0


class Renewable(Driver):
    """Renews leases, so that a job may run longer than one lease."""

    retry_after: float
    """How long a lease lasts after a pop or renewal, in seconds."""

    @abstractmethod
    def renew(self, reservations: Sequence[Reservation]) -> list[Reservation]:
        """Extend the live leases by `retry_after` from now, and return the reservations whose lease is lost.

        A lost lease is never revived. The leases expire in the order in which the reservations are given here.
        """


class RunsInline(Driver):
    """Runs jobs without a worker: the process that pushed the jobs runs them."""

    runs_inline: ClassVar[bool] = True

    @abstractmethod
    def run(self, ids: Sequence[str]) -> Collection[str] | None:
        """Run those of these jobs that are stored here, and what follows from them; then raise their first error.

        Returns the ids of the jobs that were released and are dropped, because there is no queue to return them to.
        """


class HoldsKeys(Driver):
    """Holds unique keys: a job is not stored while another job holds its key.

    The push that stores a job takes the key, and the step that ends the job releases it. A push that finds the key held
    stores nothing and names the holder.
    """

    @abstractmethod
    def holder(self, digest: str) -> str | None:
        """Return the id of the job that holds the key with this digest, or None."""

    def holder_within(self, connection: sa.Connection, digest: str) -> str | None:
        """Like `holder`, while the app's transaction is open on a connection that the driver shares and may use."""
        return self.holder(digest)

    @abstractmethod
    def give_back_key(self, reservation: Reservation) -> bool:
        """Permanently release a running job's unique key; false if the reservation is no longer valid."""

    def duplicate_dropped(self, push: Push, holder: str) -> None:
        """Note that a dispatch has dropped this job because `holder` has its key. Does nothing by default."""


class RunsChains(Driver):
    """Runs chains: stores all jobs of a chain, and pushes each one in the step that ends the job before it."""

    @abstractmethod
    def push_chain(self, chain: ChainPush) -> Pushed:
        """Store the chain and push its first job, in one step. If that job is not stored, nothing is."""

    @abstractmethod
    def chain(self, chain_id: str) -> StoredChain | None:
        """Return the chain, or None if it has ended."""


class RunsBatches(Driver):
    """Runs batches: counts each member once when it ends, and pushes the batch's callbacks."""

    @abstractmethod
    def push_batch(self, batch: BatchPush) -> list[Pushed]:
        """Store the batch and push its members, in order. A batch whose id is stored already is not stored again.

        A member whose unique key is held counts as skipped. Where members are pushed in chunks, no callback runs before
        the last chunk is stored.
        """

    @abstractmethod
    def add_to_batch(self, batch_id: str, members: Sequence[Push], *, by: str | None = None) -> list[Pushed] | None:
        """Push more members; None if there is no such batch or it has finished.

        Where members are pushed in chunks, the batch does not finish between two chunks. `by` is the running job that
        adds the members, if there is one. If that job or its worker ends before the last chunk, the batch stops waiting
        for the missing chunks.
        """

    @abstractmethod
    def batch(self, batch_id: str) -> StoredBatch | None:
        """Return the batch, or None."""

    @abstractmethod
    def batches(self, *, before: str | None = None, limit: int = 50) -> list[StoredBatch]:
        """Return a page of batches, newest first; `before` is the id of the last batch on the previous page."""

    @abstractmethod
    def cancel_batch(self, batch_id: str) -> bool:
        """Skip members that have not started; false if the batch is unknown, cancelled or finished."""

    @abstractmethod
    def prune_batches(self, *, older_than: float, limit: int = PORTION) -> int:
        """Delete up to `limit` batches that finished at least `older_than` seconds ago and that no job refers to.

        A batch stays while one of its callbacks is stored, or a failed member has neither been retried successfully nor
        forgotten.
        """


class RunsPartitions(Driver):
    """Runs the jobs of a partition (see `envelope.Partition`) one at a time, in the order in which they were pushed.

    Only the first job of a partition is in its queue. The others wait in a state of their own, in which no pop sees
    them. The step that ends the first job puts the next one into the queue, behind the jobs that are due already, so
    that the partitions of a queue take turns. A job that is released, or whose lease expires, stays first. After a
    failure the next job runs, unless the partition `stops`: then the others wait until the failed job is forgotten, or
    retried as the first again. Any other retried job joins at the end.
    """


class TracksProgress(Driver):
    """Stores the progress that a running job reports."""

    @abstractmethod
    def note_progress(self, reservation: Reservation, progress: Progress) -> bool:
        """Store the latest progress beside the job; false if the reservation is no longer valid."""


class Inspectable(Driver):
    """Lists stored jobs, and cancels single ones."""

    @abstractmethod
    def queues(self) -> list[str]:
        """Return the names of all queues that hold a job or are paused, sorted."""

    @abstractmethod
    def jobs(
        self, queue: str, *, state: State | None = None, after: str | None = None, limit: int = 50
    ) -> list[StoredJob]:
        """Return a page of the queue's jobs, by id; `after` is the last id of the previous page."""

    @abstractmethod
    def find(self, job_id: str) -> StoredJob | None:
        """Return the stored job with this id, from any queue, or None."""

    def find_in_store(self, job_id: str) -> StoredJob | None:
        """Like `find`, but never contacts a message broker, so it is cheap enough to poll."""
        return self.find(job_id)

    @abstractmethod
    def cancel(self, job_id: str) -> bool:
        """Remove a job that is not reserved, or whose lease has expired, and return whether it was removed."""

    def was_cancelled(self, job_id: str) -> bool:
        """Whether the id is remembered as that of a cancelled or cleared job. False if the driver cannot tell."""
        return False

    def cancel_many(self, job_ids: Sequence[str]) -> list[bool]:
        """Cancel up to `PORTION` jobs, not necessarily atomically."""
        return [self.cancel(job_id) for job_id in job_ids]


class Clearable(Driver):
    """Empties queues."""

    @abstractmethod
    def clear(self, queue: str, *, limit: int = PORTION) -> int:
        """Remove up to `limit` jobs that are not reserved, and return how many. 0 means that none is left."""


class Pausable(Driver):
    """Pauses queues. A paused queue accepts pushes, but no pop reserves its jobs and no worker is woken for them."""

    @abstractmethod
    def pause(self, queue: str, *, seconds: float | None = None) -> None:
        """Reserve no job of the queue for `seconds`, or until `resume`."""

    @abstractmethod
    def resume(self, queue: str) -> bool:
        """Resume the queue, and return whether it was paused."""

    @abstractmethod
    def paused(self) -> Mapping[str, float | None]:
        """Return the paused queues, each with the time at which it resumes automatically, or None."""


class StoresFailedJobs(Driver):
    """Keeps failed jobs until they are retried or forgotten, or for `keep_failed` seconds."""

    keep_failed: float | None = None
    """The retention of failed jobs in seconds, or None to keep them indefinitely."""

    _delete_next_at = 0.0

    def delete_old_failed(self) -> None:
        """Delete some of the failed jobs that are older than `keep_failed`. Every `pop` calls this first.

        Runs once a minute, or on every call while there is a backlog.
        """
        if self.keep_failed is None or clock.monotonic() < self._delete_next_at:
            return
        deleted = self.flush(older_than=self.keep_failed, limit=_DELETED_AT_ONCE)
        if deleted < _DELETED_AT_ONCE:
            self._delete_next_at = clock.monotonic() + _DELETE_EVERY

    @abstractmethod
    def failed(
        self, *, queue: str | None = None, name: str | None = None, before: int | None = None, limit: int = 50
    ) -> list[FailedJob]:
        """Return a page of failed jobs, newest first; `before` is the last `position` on the previous page."""

    @abstractmethod
    def find_failed(self, job_id: str) -> FailedJob | None:
        """Return the failed job with this id, or None."""

    @abstractmethod
    def count_failed(self, *, queue: str | None = None, name: str | None = None) -> int:
        """Count the failed jobs."""

    @abstractmethod
    def retry(self, job_id: str, new_id: str) -> bool:
        """Return the failed job to its queue under `new_id`, with all counters at 0, in one step.

        The body stays as it is. The deadline is as far away as it was at dispatch. The new job names the old one, stays
        in its chain and batch, and takes its unique key again. False if there is no such failed job. Raises `KeyHeld`
        if another job holds the key now.
        """

    @abstractmethod
    def retry_many(
        self,
        new_id: Callable[[], str],
        *,
        upto: int,
        queue: str | None = None,
        name: str | None = None,
        limit: int = PORTION,
    ) -> list[tuple[str, str]]:
        """Retry the oldest failed jobs with a `position` of at most `upto`, up to `limit` of them, in one step.

        Returns old and new ids. An empty list means that only jobs are left whose unique key is held.
        """

    @abstractmethod
    def newest_failed(self) -> int:
        """Return the `position` of the newest failed job, or 0. A retry of all failed jobs ends there."""

    @abstractmethod
    def forget(self, job_id: str) -> bool:
        """Delete the failed job, and return whether it existed."""

    @abstractmethod
    def flush(self, *, older_than: float | None = None, queue: str | None = None, limit: int = PORTION) -> int:
        """Delete up to `limit` failed jobs, those that failed at least `older_than` seconds ago; returns how many.

        With `older_than`, even 0, jobs that stop a partition are kept and do not count towards `limit`. Unlike
        `forget`, deleting a member of a batch also discards the batch's `then` callback, in the same step.
        """

    def flush_job(self, job_id: str) -> bool:
        """Delete one failed job as `flush` does, and return whether it existed. Override this with `RunsBatches`."""
        return self.forget(job_id)

    @abstractmethod
    def note_hook(self, job_id: str, hook: Hook) -> None:
        """Record what happened to the job's `failed()` method."""


class Transactional(Driver):
    """Stores jobs within a transaction of the application."""

    has_one_writer: bool = False
    """Whether only one transaction can write at a time (SQLite).

    While the application's transaction has written, the driver then takes no step on a connection of its own.
    """

    @abstractmethod
    def shares(self, engine: sa.Engine) -> bool:
        """Whether jobs can be pushed through a connection of this engine."""

    @abstractmethod
    def push_within(self, connection: sa.Connection, packages: Sequence[Package]) -> list[Pushed]:
        """Store the jobs through the application's own connection: they become visible only if it commits.

        Returns one result per pushed job: the first job of a chain, or each member of a batch.
        """

    def committed(self, packages: Sequence[Package]) -> None:
        """Wake workers for these jobs, if the driver has to, now that the application's transaction is committed.

        Does not raise. The session reports the commit. Does nothing by default.
        """


class CancelsWithin(Transactional, Inspectable):
    """Cancels jobs within a transaction of the application."""

    def cancellation_committed(self, job: StoredJob) -> None:
        """Advance the partition of a job that `cancel_within` removed, now that this is committed. Does not raise."""

    @abstractmethod
    def cancel_within(self, connection: sa.Connection, job_ids: Sequence[str]) -> list[bool]:
        """Cancel each job as `cancel` does, but within the application's transaction."""


class KeepsLocks(Driver):
    """Has a store for locks, rate limits and counts beside its jobs."""

    @property
    @abstractmethod
    def store(self) -> Store:
        """The store. A lock that belongs to a reservation of this driver lasts as long as the reservation's lease.

        The step that cancels, clears or fails a job also gives back the turns that the job has booked with rate limits.
        """


class KeepsNotes(Driver):
    """Keeps notes: small documents that supervisors, commands and dashboards write for each other."""

    @abstractmethod
    def write_notes(self, notes: Sequence[Note], *, keep: int = 10_000) -> float:
        """Write up to `PORTION` notes, and return the store's time. A note replaces the one with its kind and key.

        Writes are idempotent, so a call whose outcome is unknown can be repeated. Each call also deletes, in chunks,
        expired notes and all but the newest `keep` notes of each kind written.
        """

    @abstractmethod
    def notes(
        self, kind: str, *, since: float | None = None, before: tuple[float, str] | None = None, limit: int = 50
    ) -> list[StoredNote]:
        """Return a page of unexpired notes of this kind, newest first.

        `since` leaves out all with an earlier `at`. `before` has `at` and `key` of the last note on the previous page.
        """

    def newest_notes(self, limits: Mapping[str, int]) -> Mapping[str, list[StoredNote]]:
        """Return the newest notes of several kinds, up to each kind's limit.

        Uses one round trip if the store supports it.
        """
        return {kind: self.notes(kind, limit=limit) for kind, limit in limits.items()}

    @abstractmethod
    def find_note(self, kind: str, key: str) -> StoredNote | None:
        """Return the note, or None if it is missing or has expired."""

    @abstractmethod
    def delete_notes(self, kind: str, keys: Collection[str]) -> int:
        """Delete the notes with these keys, and return how many there were."""


class KeepsSchedules(KeepsNotes):
    """Keeps schedules in notes, and pushes the job of a tick in the step that writes the next tick."""

    @abstractmethod
    def advance(self, steps: Sequence[ScheduleStep]) -> list[Pushed | bool]:
        """Take up to `PORTION` steps in order, each atomically.

        A step's result is False, and nothing is written, if the note's text is not the expected one. Otherwise it is
        that of the push, or True for a step without one.
        """


class KeepsRecords(Driver):
    """Keeps a record for each job that uses `keep_result`, `atomic`, steps or cursors.

    `retry` and `retry_many` move a job's record to the new id in the same atomic step.
    """

    @abstractmethod
    def claim_record(self, reservation: Reservation, *, create: bool = True) -> StoredRecord | None:
        """Give the job's record a new stamp and return it, so that earlier holders can no longer write.

        Lock the record first, then check the reservation: a stale one changes nothing and returns None. A job without a
        record takes over that of `retried_from`. Failing that, `create` stores `StoredRecord.new`, due in
        `UNFINISHED_RECORD` seconds; without `create` the call returns None.
        """

    @abstractmethod
    def write_record(self, record: StoredRecord, text: str, seconds: float) -> StoredRecord | None:
        """Replace the text and the stamp, as durably as a settlement, and make the record due in `seconds`.

        Returns the new record, or None if the stored one is gone or has another stamp.
        """

    @abstractmethod
    def find_record(self, job_id: str) -> StoredRecord | None:
        """Return the record with this `job_id`, else the newest with this `first_id`, else None."""

    @abstractmethod
    def records(self, owner: str, *, after: str | None = None, limit: int = 50) -> list[StoredRecord]:
        """Return a page of the records of a chain or batch by `first_id`; `after` is the last of the previous page."""

    @abstractmethod
    def move_record(self, old_id: str, new_id: str) -> None:
        """Change a record's `job_id` and stamp. Does nothing if `old_id` has no record, or `new_id` has one."""

    @abstractmethod
    def delete_old_records(self, limit: int = PORTION) -> int:
        """Delete or postpone up to `limit` due records, and return how many. 0 means that none is left.

        A record is postponed by `POSTPONE_RECORD`, keeping its stamp, while its job is stored or has failed, its chain
        exists, or its batch has pending or failed members or callbacks.
        """


class WritesRecordsWithin(KeepsRecords):
    """Writes records within a transaction of the application, which makes atomic jobs possible.

    `delete_old_records` must skip the records of reserved jobs: a write would conflict with the application's snapshot.
    """

    @abstractmethod
    def shares(self, engine: sa.Engine) -> bool:
        """Whether records can be written through a connection of this engine."""

    @abstractmethod
    def write_record_within(
        self, connection: sa.Connection, record: StoredRecord, text: str, seconds: float
    ) -> StoredRecord | None:
        """Like `write_record`, but through the application's connection. Claims wait until its transaction ends."""


class KeepsTables(Driver):
    """Keeps jobs in tables, which `prepare` creates."""

    def create_tables(self) -> None:
        """Create the tables, or upgrade those of an earlier release. Raises if that fails.

        A worker calls `prepare` instead, which continues if the upgrade is rejected. By default both do the same.
        """
        self.prepare()

    @abstractmethod
    def create_sql(self) -> str:
        """Return the statements that create the tables, for a review or for a database administrator to run."""
