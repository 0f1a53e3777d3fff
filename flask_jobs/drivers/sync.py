"""The sync driver, which runs each job as soon as it is dispatched."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import ClassVar

from .. import clock
from .._internal.ids import new_id
from ..config import ConnectionSettings
from ..driver import PORTION, Driver, HoldsKeys, RunsBatches, RunsChains, RunsInline, RunsPartitions
from ..driver.envelope import Envelope, Popped, Reservation, Room, Settled, Settlement
from ..driver.pushes import BatchPush, ChainPush, Push, Pushed
from ..driver.stop_requests import KEY_PREFIX, NOTE_KIND, read_cancel_request
from ..driver.stored import FailedJob, Sizes, State, StoredBatch, StoredChain
from . import Surroundings
from .memory.driver import MemoryDriver
from .transitions import End

# How long a finished batch stays readable, in seconds.
_BATCH_RETENTION = 3_600.0

# The maximum number of finished jobs, and of job records, to retain for `jobs.find_job`.
_MAX_RECENT_JOBS = 1_000

AttemptResult = tuple[Settled, Exception | None]
"""The result of settling an attempt, and the error (if any) to propagate to the dispatching code."""


class SyncDriver(RunsInline, HoldsKeys, RunsChains, RunsBatches, RunsPartitions):
    """Runs jobs synchronously, and propagates their errors to the code that dispatched them.

    Delays are ignored and jobs are never retried. A released job is dropped along with its chain. Jobs pushed together
    all run, even if some fail. If a job dispatches a job to its own partition, the new job runs afterwards.
    """

    durable: ClassVar[bool] = False

    def __init__(self, run: Callable[[Driver, Reservation], AttemptResult]) -> None:
        self._attempt = run
        self._jobs = _InlineStore()

    @property
    def inline_store(self) -> MemoryDriver:
        """The in-memory store that holds running jobs, recently finished jobs and their records."""
        return self._jobs

    def push(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Store the jobs for a later call to `run`."""
        return self._jobs.push(pushes)

    def push_chain(self, chain: ChainPush) -> Pushed:
        """Store the chain for a later call to `run`."""
        return self._jobs.push_chain(chain)

    def push_batch(self, batch: BatchPush) -> list[Pushed]:
        """Store the batch for a later call to `run`."""
        self._jobs.prune_batches(older_than=_BATCH_RETENTION)
        return self._jobs.push_batch(batch)

    def run(self, ids: Sequence[str]) -> Collection[str]:
        """Run the jobs in order, then any follow-up jobs. If a job fails, raise the first error after all have run.

        Returns the ids of released jobs. Those jobs are dropped, because nothing would run them again.
        """
        errors: list[Exception] = []
        dropped: set[str] = set()
        waiting = deque(ids)
        try:
            while waiting:
                reservation = self._jobs.reserve(waiting[0])
                if reservation is None:
                    waiting.popleft()
                    continue
                settled, error = self._attempt(self._jobs, reservation)
                if self._jobs.delete(waiting.popleft()):
                    dropped.add(reservation.envelope.id)
                waiting.extend(one.envelope.id for one in settled.followed if one.holder is None)
                waiting.extend(self._jobs.finish_cancellation(reservation))
                waiting.extend(self._jobs.first_of_partition(reservation.envelope))
                if error is not None:
                    errors.append(error)
        finally:
            # Delete the remaining jobs even if an exception stops the loop.
            for job_id in waiting:
                self._jobs.delete(job_id)
        if len(errors) > 1:
            errors[0].add_note(
                f"{len(errors) - 1} more of the jobs dispatched together failed; the log has their errors."
            )
        if errors:
            raise errors[0]
        return dropped

    def holder(self, digest: str) -> str | None:
        """Return the id of the running job that holds the unique key, or None."""
        return self._jobs.holder(digest)

    def give_back_key(self, reservation: Reservation) -> bool:
        """Release the unique key of a running job."""
        return self._jobs.give_back_key(reservation)

    def chain(self, chain_id: str) -> StoredChain | None:
        """Return the chain with this id if it is running, otherwise None."""
        return self._jobs.chain(chain_id)

    def add_to_batch(self, batch_id: str, members: Sequence[Push], *, by: str | None = None) -> list[Pushed] | None:
        """Add members to the batch for a later call to `run`."""
        return self._jobs.add_to_batch(batch_id, members, by=by)

    def batch(self, batch_id: str) -> StoredBatch | None:
        """Return the batch if it is still running or has finished within the last hour, otherwise None."""
        return self._jobs.batch(batch_id)

    def batches(self, *, before: str | None = None, limit: int = 50) -> list[StoredBatch]:
        """Return the batches that are still running or have finished within the last hour."""
        return self._jobs.batches(before=before, limit=limit)

    def cancel_batch(self, batch_id: str) -> bool:
        """Cancel a batch, so that its remaining members are skipped."""
        return self._jobs.cancel_batch(batch_id)

    def prune_batches(self, *, older_than: float, limit: int = PORTION) -> int:
        """Delete finished batches."""
        return self._jobs.prune_batches(older_than=older_than, limit=limit)

    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        """Return no jobs, because jobs are never queued."""
        return Popped((), clock.now())

    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        """Report all settlements as stale, because `pop` reserves no jobs."""
        return Settled(tuple(settlements))

    def recover(self, token: str, keep: Collection[str] = ()) -> int:
        """Return 0, because `pop` reserves no jobs."""
        return 0

    def held(self, token: str) -> list[Reservation]:
        """Return no reservations, because `pop` reserves no jobs."""
        return []

    def wait(self, queues: Sequence[str], *, timeout: float, stopping: Callable[[], bool]) -> None:
        """Return immediately, because jobs are never queued."""

    def size(self, queue: str) -> Sizes:
        """Return zeros, because jobs are never queued."""
        return Sizes()


class _InlineStore(MemoryDriver):
    """Holds running jobs with their unique keys, chains, batches and partitions."""

    runs_inline: ClassVar[bool] = True

    def __init__(self) -> None:
        super().__init__(remember_ids=0)
        self.max_history = _MAX_RECENT_JOBS
        self._recent: dict[str, tuple[float, FailedJob | None]] = {}

    def ended_at(self, job_id: str) -> float | None:
        """Return the time at which a recent job finished."""
        return self._recent.get(job_id, (None, None))[0]

    def find_failed(self, job_id: str) -> FailedJob | None:
        """Return the job with this id if it failed recently, otherwise None."""
        return super().find_failed(job_id) or self._recent.get(job_id, (None, None))[1]

    def first_of_partition(self, envelope: Envelope) -> list[str]:
        """Return a list with the id of the next job in this job's partition, or an empty list if there is none."""
        with self.lock:
            partition = envelope.partition
            return [] if partition is None else [id_ for id_ in [self.first.get(partition.number)] if id_ is not None]

    def finish_cancellation(self, reservation: Reservation) -> list[str]:
        """If the job was cancelled, delete the request, and return the ids of the callbacks that this has queued."""
        if read_cancel_request(self, reservation) is None:
            return []
        self.delete_notes(NOTE_KIND, [KEY_PREFIX + reservation.envelope.id])
        with self.lock:
            queued = [job.envelope for job in self.table.jobs.values()]
        return [
            one.id for one in queued if one.ties and one.ties.is_callback and one.owner == reservation.envelope.owner
        ]

    def reserve(self, job_id: str) -> Reservation | None:
        """Reserve the job even if it is not due. Returns None if it is missing, reserved or waiting in a partition."""
        with self.lock:
            job = self.table.jobs.get(job_id)
            is_free = job is not None and job.state not in (State.RESERVED, State.WAITING)
            if is_free:  # jobs never resume here, so any record is from an earlier job with this id
                self._records.pop(job_id, None)
            return self.reserve_alone(job, new_id()) if job is not None and is_free else None

    def delete(self, job_id: str) -> bool:
        """Delete the job, even if it has failed. Returns true if the job was released or never ran."""
        with self.lock:
            job = self.table.jobs.get(job_id)
            failure = self.failures.pop(job_id, None)
            if job is not None:
                self.remove(job, self.now())
                self.record_outcome(job.envelope, "discarded", job.counters.attempts)
                self.job_ended(job.envelope, End.REMOVED)
            if failure is not None:
                self.record_outcome(failure.job.envelope, "failed", failure.job.counters.attempts)
                self.delete_chain(failure.job.envelope)
            self._recent[job_id] = self.now(), None if failure is None else failure.to_failed_job()
            self._evict_oldest()
            return job is not None

    def _evict_oldest(self) -> None:
        if len(self._recent) > _MAX_RECENT_JOBS:
            del self._recent[next(iter(self._recent))]
        while len(self._records) > _MAX_RECENT_JOBS:
            oldest, _ = next(iter(self._records.values()))
            if self.table.jobs and self._is_in_use(oldest):  # a callback needs all results of its batch
                return
            del self._records[oldest.job_id]


def create(settings: ConnectionSettings, surroundings: Surroundings) -> SyncDriver:
    """Create the driver of a connection with ``"driver": "sync"``."""
    return SyncDriver(surroundings.run)
