"""The memory driver's core state: jobs, used ids, unique keys and partitions, plus the lock and the clock."""

from __future__ import annotations

import threading
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import NamedTuple

from ...driver import KeepsHistory, KeepsLocks, RunsLines, RunsPartitions
from ...driver.envelope import (
    After,
    Counters,
    Ending,
    Entry,
    Envelope,
    ErrorRecord,
    Hook,
    Partition,
    Progress,
    Reservation,
    Ties,
    WaitingLine,
    instant,
)
from ...driver.pushes import Push, Pushed
from ...driver.stored import FailedJob, PlaceInLine, State, StoredJob, StoredLine, StoredNote, StoredOutcome
from ..transitions import first_of_each
from .lock_backend import MemoryLockBackend
from .outcomes import OutcomeLog


class MemoryBase(KeepsHistory, KeepsLocks, RunsLines, RunsPartitions):
    """Holds the stored jobs. Callers must hold `lock`, a condition that is also used to wake waiting workers."""

    def __init__(self, now: Callable[[], float], *, remember_ids: float) -> None:
        self.now = now
        self.remember_ids = remember_ids
        self.lock = threading.Condition()
        self.table = JobTable()
        self.failures: dict[str, FailedRecord] = {}
        self.serial = count(1)
        self.ended: dict[str, float] = {}
        self.end_times: dict[str, float] = {}
        self.cancelled: set[str] = set()
        self._outcomes = OutcomeLog()
        self.paused_until: dict[str, float | None] = {}
        self.notes_of: dict[str, dict[str, StoredNote]] = {}
        self._lock_backend = MemoryLockBackend(now=lambda: self.now(), lease_of=self._lease_of, lock=self.lock)
        # The job that holds each unique key, and when the hold expires.
        self._keys: dict[str, tuple[str, float]] = {}
        # The head job of each partition, by partition number.
        self.first: dict[int, str] = {}
        # The heads of each line, by line number.
        self._heads: dict[int, set[str]] = {}

    @property
    def store(self) -> MemoryLockBackend:
        """Return the store for locks, rate limits and counters."""
        return self._lock_backend

    def outcome_log(self) -> OutcomeLog:
        """Return the history, without the entries that have outlived it."""
        now = self.now()
        self._outcomes.prune(before=now - self.keep_history, limit=self.max_history, spare_from=now - self.remember_ids)
        return self._outcomes if self.keep_history else OutcomeLog()

    def record_outcome(
        self, job: Envelope, outcome: Ending, attempts: int = 0, *, retried_as: str | None = None
    ) -> None:
        """Record how a job has left the store."""
        self.outcome_log().add(
            job,
            StoredOutcome(
                job_id=job.id,
                outcome=outcome,
                at=self.now(),
                name=job.name,
                queue=job.queue,
                attempts=attempts,
                retried_as=retried_as,
            ),
        )

    def reserved_job(self, reservation: Reservation) -> JobRecord | None:
        """Return the reserved job, or None if the reservation is stale."""
        job = self.table.jobs.get(reservation.envelope.id)
        is_held = job is not None and job.state is State.RESERVED and job.receipt == reservation.receipt
        return job if is_held else None

    def is_known(self, job_id: str, now: float) -> bool:
        """Whether the id belongs to an existing job or a recently finished one."""
        return job_id in self.table.jobs or job_id in self.failures or self.ended.get(job_id, now) > now

    def store_push(self, push: Push, front: float | None = None) -> Pushed:
        """Store the job unless its id or unique key is taken. If `push.front` is set, `front` is its sort position."""
        envelope = push.envelope
        now = self.now()
        if self.is_known(envelope.id, now):
            return Pushed(envelope.id, stored=False)
        holder = self.take_key(envelope, now)
        if holder is not None:
            return Pushed(envelope.id, stored=False, holder=holder)
        self.cancelled.discard(envelope.id)
        job = JobRecord(envelope, next(self.serial), pushed_at=now)
        job.retry_until = None if push.retry_until is None else instant(push.retry_until, now)
        if envelope.ties is not None and envelope.ties.partition is not None:
            self.join_partition(job, envelope.ties.partition)
        elif envelope.line is not None:
            self._push_to_line(job, envelope.line)
        elif not isinstance(push.due, After) or push.due.seconds > 0:
            self.requeue(job, State.DELAYED, instant(push.due, now))
        else:
            first = self.front(envelope.queue) if front is None else front
            self.requeue(job, State.READY, first if push.front else 0.0)
        return Pushed(envelope.id)

    def remove(self, job: JobRecord, now: float) -> None:
        """Delete the job, and release its unique key and rate limit slots. Its id is retained for deduplication."""
        self.table.remove(job)
        self.release_key(job.envelope)
        self._lock_backend.give_back(job.envelope.id)
        self._forget_ended(now)
        self.ended[job.envelope.id] = job.pushed_at + self.remember_ids
        self.end_times[job.envelope.id] = now

    def requeue(self, job: JobRecord, state: State, at: float) -> None:
        """Put the job in its queue with this state, clear its reservation, and wake workers."""
        job.token = None
        job.progress = None
        self.table.put(job, state, at)
        self.lock.notify_all()

    def join_partition(self, job: JobRecord, partition: Partition) -> None:
        """Append the job to its partition. It is queued immediately if the partition is empty."""
        self.requeue(job, State.WAITING, partition.number)
        self.advance_partition(partition)

    def advance_partition(self, partition: Partition) -> None:
        """Enqueue the partition's next job, unless the head job is unfinished or a failed head job blocks it."""
        first = self.first.get(partition.number, "")
        failure = self.failures.get(first)
        failed_in = None if failure is None else failure.job.envelope.partition
        if first in self.table.jobs or (failed_in is not None and failed_in.stops):
            return
        following = self.table.first_at(partition.queue, State.WAITING, partition.number)
        if following is None:
            self.first.pop(partition.number, None)
        else:
            self.first[partition.number] = following.envelope.id
            self.requeue(following, State.DELAYED, max(self.now(), following.due or 0.0))

    def replace_partition_head(self, partition: Partition, old_id: str, job: JobRecord) -> bool:
        """Replace the failed job `old_id` with `job` as the partition's head. Returns false if it was not the head."""
        is_first = self.first.get(partition.number) == old_id
        if is_first:
            self.first[partition.number] = job.envelope.id
        return is_first

    def partition_position(self, job: JobRecord) -> PlaceInLine | None:
        """Return the job's position in its partition, or None if it is not waiting in a partition."""
        partition = job.envelope.partition
        if job.state is not State.WAITING or partition is None:
            return None
        before = self.table.count_before(job)
        first = self.first[partition.number]
        return PlaceInLine(first, before + 2, first in self.failures)

    def join_line(self, job: JobRecord, line: WaitingLine, limit: int | None = None, *, is_new: bool = False) -> None:
        """Add the job to the line. It is queued immediately if the line has room."""
        job.envelope = replace(job.envelope, ties=replace(job.envelope.ties or Ties(), line=line))
        self.requeue(job, State.WAITING, line.number)
        self.advance_line(line, limit, left=job.envelope.id, pushed=job.envelope.id if is_new else "")

    def advance_line(self, line: WaitingLine, limit: int | None = None, *, left: str = "", pushed: str = "") -> None:
        """Enqueue waiting jobs until the line has `limit` heads. The job `left` is no longer a head.

        While a head is still ready, only the job that was just `pushed` is enqueued. Any other could overtake it.
        """
        heads = {head for head in self._heads.pop(line.number, ()) if head in self.table.jobs and head != left}
        has_ready_head = any(self.table.jobs[head].state is State.READY for head in heads)
        while job := self.table.first_at(line.queue, State.WAITING, line.number):
            limit = limit or (job.envelope.line or line).limit
            if len(heads) >= limit or (has_ready_head and job.envelope.id != pushed):
                break
            heads.add(job.envelope.id)
            self.requeue(job, State.DELAYED, max(self.now(), job.due or 0.0))
        if heads:
            self._heads[line.number] = heads

    def lines(self, *, limit: int = 50) -> list[StoredLine]:
        """Return each queue's oldest lines that have waiting jobs."""
        with self.lock:
            waiting: dict[float, list[JobRecord]] = {}
            for job in sorted(self.table.jobs.values(), key=lambda job: job.seq):
                if job.state is State.WAITING:
                    waiting.setdefault(job.at, []).append(job)
            found = [(jobs[0].to_stored(self.now()), len(jobs)) for jobs in waiting.values()]
            lines = [StoredLine(job.envelope.line, size, job) for job, size in found if job.envelope.line]
            return first_of_each(lines, limit, lambda stored: stored.line.queue)

    def front(self, queue: str) -> float:
        """Return a sort position that places a job ahead of all ready jobs in the queue."""
        return (self.table.first(queue, State.READY) or 0.0) - 1.0

    def holder(self, digest: str) -> str | None:
        """Return the id of the job that holds the unique key, or None."""
        with self.lock:
            job_id, until = self._keys.get(digest, (None, 0.0))
            return job_id if until > self.now() else None

    def take_key(self, envelope: Envelope, now: float) -> str | None:
        """Acquire the job's unique key, if any. Returns the holder's id if a different job holds it, otherwise None."""
        key = None if envelope.ties is None else envelope.ties.key
        if key is None:
            return None
        holder = self.holder(key.digest)
        if holder is None:
            until = float("inf") if key.seconds is None else now + key.seconds
            self._keys[key.digest] = envelope.id, until
        return holder

    def release_key(self, envelope: Envelope) -> None:
        """Release the job's unique key, if the job still holds it."""
        key = None if envelope.ties is None else envelope.ties.key
        if key is not None and key.digest in self._keys and self._keys[key.digest][0] == envelope.id:
            del self._keys[key.digest]

    def pauses(self, now: float) -> Mapping[str, float | None]:
        """Map each currently paused queue to the time its pause ends."""
        return {queue: until for queue, until in self.paused_until.items() if until is None or until > now}

    def unpaused(self, queues: Sequence[str]) -> list[str]:
        """Filter out the paused queues."""
        pauses = self.pauses(self.now())
        return [queue for queue in queues if queue not in pauses]

    def _push_to_line(self, job: JobRecord, line: WaitingLine) -> None:
        """Add a new job to the line. If the line has room, it is an ordinary ready job."""
        self.join_line(job, line, is_new=True)
        if job.state is not State.WAITING:
            self.requeue(job, State.READY, 0.0)

    def _lease_of(self, reservation: Reservation) -> float | None:
        job = self.reserved_job(reservation)
        return None if job is None else job.at

    def _forget_ended(self, now: float) -> None:
        while self.ended and (oldest := next(iter(self.ended.items())))[1] <= now:
            del self.ended[oldest[0]], self.end_times[oldest[0]]
            self.cancelled.discard(oldest[0])


class Position(NamedTuple):
    """A job's position among the jobs with the same queue and state.

    The meaning of `at` depends on the state. It is 0 for a ready job (negative at the front of the queue), the due time
    for a delayed job, the lease expiry for a reserved job, and the partition number for a waiting job.
    """

    at: float
    seq: int
    id: str


@dataclass(slots=True)
class JobRecord:
    """A stored job with its state."""

    envelope: Envelope
    seq: int
    pushed_at: float
    retry_until: float | None = None
    counters: Counters = field(default_factory=Counters)
    history: tuple[Entry, ...] = ()
    state: State = State.READY
    at: float = 0.0
    token: str | None = None
    alone: bool = False
    progress: Progress | None = None
    due: float | None = None

    @property
    def receipt(self) -> str:
        """The receipt of the current reservation."""
        return f"{self.seq}:{self.token}"

    @property
    def position(self) -> Position:
        """The job's position among the jobs with the same queue and state."""
        return Position(self.at, self.seq, self.envelope.id)

    def is_free(self, now: float) -> bool:
        """Whether the job can be popped because it is ready, its delay has elapsed, or its lease has expired."""
        return self.at <= now

    def to_stored(self, now: float) -> StoredJob:
        """Return the public view of the job, as shown to operators."""
        return StoredJob(
            envelope=self.envelope,
            state=State.READY if self.is_free(now) else self.state,
            counters=self.counters,
            pushed_at=self.pushed_at,
            due=self.at if self.state is State.DELAYED else None,
            leased_until=self.at if self.state is State.RESERVED else None,
            retry_until=self.retry_until,
            history=self.history,
            progress=self.progress,
        )


@dataclass(slots=True)
class FailedRecord:
    """A failed job and its error."""

    job: JobRecord
    error: ErrorRecord
    failed_at: float
    position: int
    hook: Hook = Hook.PENDING
    cause: str | None = None

    def to_failed_job(self) -> FailedJob:
        """Return the public view of the failed job, as shown to operators."""
        return FailedJob(
            envelope=self.job.envelope,
            error=self.error,
            counters=self.job.counters,
            pushed_at=self.job.pushed_at,
            failed_at=self.failed_at,
            position=self.position,
            history=self.job.history,
            hook=self.hook,
        )


class JobTable:
    """Stored jobs by id, with a sorted index for each queue and state."""

    def __init__(self) -> None:
        self.jobs: dict[str, JobRecord] = {}
        self._positions: dict[tuple[str, State], list[Position]] = {}

    def put(self, job: JobRecord, state: State, at: float) -> None:
        """Store the job with this state and position."""
        self.remove(job)
        job.state = state
        job.at = at
        self.jobs[job.envelope.id] = job
        insort(self._positions.setdefault((job.envelope.queue, state), []), job.position)

    def remove(self, job: JobRecord) -> None:
        """Remove the job, if it is stored."""
        if self.jobs.pop(job.envelope.id, None) is not None:
            positions = self._positions[job.envelope.queue, job.state]
            del positions[bisect_left(positions, job.position)]

    def in_state(self, queue: str, state: State, *, upto: float = float("inf")) -> Iterator[JobRecord]:
        """Yield the queue's jobs in this state, up to position `upto`. Do not modify the table while iterating."""
        for position in self._positions.get((queue, state), ()):
            if position.at > upto:
                return
            yield self.jobs[position.id]

    def first(self, queue: str, state: State) -> float | None:
        """Return the position of the queue's first job in this state, or None if there is no such job."""
        positions = self._positions.get((queue, state))
        return positions[0].at if positions else None

    def first_at(self, queue: str, state: State, at: float) -> JobRecord | None:
        """Return the first job with this queue, state and `at` value, or None."""
        positions = self._positions.get((queue, state), [])
        index = bisect_left(positions, Position(at, 0, ""))
        return self.jobs[positions[index].id] if index < len(positions) and positions[index].at == at else None

    def count_before(self, job: JobRecord) -> int:
        """Count the jobs ahead of `job` that have the same queue, state and `at`."""
        positions = self._positions[job.envelope.queue, job.state]
        return bisect_left(positions, job.position) - bisect_left(positions, Position(job.at, 0, ""))

    def count(self, queue: str, state: State, *, upto: float = float("inf")) -> int:
        """Count the queue's jobs in this state up to the position `upto`."""
        return bisect_left(self._positions.get((queue, state), []), Position(upto, 1 << 62, ""))

    def queues(self) -> set[str]:
        """Return the non-empty queues."""
        return {queue for (queue, _), positions in self._positions.items() if positions}
