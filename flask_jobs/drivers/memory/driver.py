"""The memory driver: stores jobs in lists and dicts, guarded by a single lock."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import ClassVar

from ... import clock
from ...driver import PORTION, Clearable, Pausable, Renewable, TracksProgress, history, validation
from ...driver.digests import digests_in
from ...driver.envelope import (
    Ack,
    Envelope,
    Fail,
    Followed,
    Popped,
    Progress,
    Reclaimed,
    Release,
    Reservation,
    Room,
    Settled,
    Settlement,
    instant,
)
from ...driver.operator_capabilities import JobState, MeasuresQueues, Promotable, RemembersEnds, ReportsJobStates
from ...driver.pushes import Push, Pushed
from ...driver.stored import Levels, OutcomeSummary, Sizes, State, StoredJob, StoredOutcome
from ...driver.validation import queue_name, seconds
from ..transitions import RECLAIMED_AT_ONCE, End, check_names, in_turn, storable, taken_in
from .failed import FailedJobs
from .notes import Notes
from .storage import FailedRecord, JobRecord
from .workflows import Workflows


class MemoryAdminQueries(Workflows, ReportsJobStates, MeasuresQueues, RemembersEnds, Promotable, Clearable, Pausable):
    """Lists queues and jobs, deletes waiting jobs, and pauses queues."""

    def queues(self) -> list[str]:
        """Return the sorted names of all queues that hold a job or are paused."""
        with self.lock:
            return sorted(self.table.queues() | set(self.pauses(self.now())))

    def levels(self, queue: str, *, upto: int) -> Levels:
        """Count the jobs in a queue, and find its oldest due job."""
        with self.lock:
            now = self.now()
            ready = [job.pushed_at for job in self.table.in_state(queue, State.READY)]
            due = [job.at for state in (State.DELAYED, State.RESERVED) for job in self.table.in_state(queue, state)]
            return Levels(self.size(queue), max(0.0, now - min([now, *ready, *due])))

    def jobs(
        self, queue: str, *, state: State | None = None, after: str | None = None, limit: int = 50
    ) -> list[StoredJob]:
        """Return a page of a queue's jobs, ordered by id. `after` is the last id of the previous page."""
        queue_name(queue)
        with self.lock:
            now = self.now()
            of_queue = [job.to_stored(now) for each in State for job in self.table.in_state(queue, each)]
            matching = [job for job in of_queue if state in (None, job.state) and job.envelope.id > (after or "")]
            return sorted(matching, key=lambda job: job.envelope.id)[:limit]

    def find(self, job_id: str) -> StoredJob | None:
        """Return the stored job with this id, or None."""
        with self.lock:
            job = self.table.jobs.get(job_id)
            return None if job is None else replace(job.to_stored(self.now()), line=self.partition_position(job))

    def job_states(self, job_ids: Collection[str]) -> Mapping[str, JobState]:
        """Return the state of each stored or failed job."""
        states: dict[str, JobState] = {}
        with self.lock:
            for job_id in job_ids:
                if (job := self.table.jobs.get(job_id)) is not None:
                    states[job_id] = "running" if job.state is State.RESERVED and job.at > self.now() else "waiting"
                elif job_id in self.failures:
                    states[job_id] = "failed"
        return states

    def cancel(self, job_id: str) -> bool:
        """Delete a waiting job, and return whether it existed. Reserved jobs are not deleted."""
        with self.lock:
            job = self.table.jobs.get(job_id)
            now = self.now()
            if job is None or (job.state is State.RESERVED and not job.is_free(now)):
                return False
            self.remove(job, now)
            self.cancelled.add(job_id)
            self.record_outcome(job.envelope, "cancelled", job.counters.attempts)
            self.job_ended(job.envelope, End.REMOVED)
            return True

    def ended_at(self, job_id: str) -> float | None:
        """Return when the job finished, or None if its id is outside the deduplication window."""
        with self.lock:
            return self.end_times[job_id] if self.ended.get(job_id, 0.0) > self.now() else None

    def was_cancelled(self, job_id: str) -> bool:
        """Whether the job was cancelled or cleared. Only known while its id is in the deduplication window."""
        with self.lock:
            return job_id in self.cancelled and self.is_known(job_id, self.now())

    def find_outcome(self, job_id: str) -> StoredOutcome | None:
        """Return the latest outcome of this job, or else of the nearest earlier part of its workflow."""
        with self.lock:
            return self.outcome_log().find(job_id)

    def find_by_digest(self, digest: str, *, ended: bool = True) -> Iterator[tuple[str, StoredOutcome | None]]:
        """Return the job ids under this digest, highest first."""
        with self.lock:
            stored = [*self.table.jobs.values(), *(failure.job for failure in self.failures.values())]
            live = [*(job.envelope for job in stored), *self.planned_jobs()]
            found = dict(self.outcome_log().under(digest))
            found |= {job.id: None for job in live if self.keep_history and digest in digests_in(job.body)}
        return iter(sorted(found.items(), reverse=True))

    def summarize_outcomes(self, since: float) -> list[OutcomeSummary]:
        """Return one summary for each outcome from `since` on."""
        with self.lock:
            return [*self.outcome_log().summarize(since)]

    def history_start(self) -> float | None:
        """Return when the oldest outcome was stored."""
        with self.lock:
            return self.outcome_log().start

    def record_discarded(self, envelopes: Sequence[Envelope]) -> None:
        """Record jobs that were never stored."""
        with self.lock:
            for envelope in envelopes:
                self.record_outcome(envelope, "discarded")

    def promote(self, job_id: str) -> bool:
        """Make a delayed job due now. Returns whether it was delayed."""
        with self.lock:
            job = self.table.jobs.get(job_id)
            now = self.now()
            is_delayed = job is not None and job.state is State.DELAYED and job.at > now
            if job is not None and is_delayed:
                self.requeue(job, State.DELAYED, now)
            return is_delayed

    def clear(self, queue: str, *, limit: int = PORTION) -> int:
        """Delete up to `limit` waiting jobs, and return the number deleted."""
        queue_name(queue)
        with self.lock:
            now = self.now()
            waiting = chain(
                # Delete jobs waiting in partitions first, so that deleting a partition's head does not promote them.
                self.table.in_state(queue, State.WAITING),
                self.table.in_state(queue, State.READY),
                self.table.in_state(queue, State.DELAYED),
                self.table.in_state(queue, State.RESERVED, upto=now),
            )
            selected = list(islice(waiting, min(limit, PORTION)))
            for job in selected:
                self.remove(job, now)
                self.cancelled.add(job.envelope.id)
                self.record_outcome(job.envelope, "cancelled", job.counters.attempts)
                self.job_ended(job.envelope, End.REMOVED)
            return len(selected)

    def pause(self, queue: str, *, seconds: float | None = None) -> None:
        """Stop handing out jobs from the queue for `seconds`, or until `resume` is called."""
        queue_name(queue)
        length = None if seconds is None else validation.seconds(seconds, what="seconds")
        with self.lock:
            self.paused_until[queue] = None if length is None else self.now() + length

    def resume(self, queue: str) -> bool:
        """Resume the queue and wake waiting workers. Returns whether the queue was paused."""
        queue_name(queue)
        with self.lock:
            was_paused = queue in self.pauses(self.now())
            self.paused_until.pop(queue, None)
            self.lock.notify_all()
            return was_paused

    def paused(self) -> Mapping[str, float | None]:
        """Map each paused queue to the time its pause ends, or to None if it is paused indefinitely."""
        with self.lock:
            return dict(self.pauses(self.now()))


class MemoryDriver(MemoryAdminQueries, FailedJobs, Notes, Renewable, TracksProgress):
    """Keeps jobs in memory. The jobs are lost when the process exits."""

    durable: ClassVar[bool] = False

    def __init__(
        self,
        *,
        retry_after: float = 90.0,
        remember_ids: float = 3_600.0,
        keep_failed: float | None = None,
        now: Callable[[], float] = clock.now,
    ) -> None:
        super().__init__(now, remember_ids=seconds(remember_ids, what="remember_ids"))
        self.keep_failed = keep_failed
        self.retry_after = seconds(retry_after, what="retry_after")
        self._settled: dict[tuple[str, str], float] = {}
        self._due_first: dict[str, bool] = {}

    def push(self, pushes: Sequence[Push]) -> list[Pushed]:
        """Store the jobs, skipping duplicate ids."""
        check_names(pushes)
        with self.lock:
            fronts = {push.envelope.queue: self.front(push.envelope.queue) for push in pushes if push.front}
            return [self.store_push(push, fronts.get(push.envelope.queue)) for push in pushes]

    def pop(self, queues: Sequence[str], token: str, room: Room) -> Popped:
        """Return jobs with expired leases to their queues, then reserve due jobs."""
        names = [queue_name(queue) for queue in queues]
        self.delete_old_failed()
        with self.lock:
            now = self.now()
            reclaimed = self._reclaim(names, now)
            taken = self._select_jobs(names, room, now)
            for job in taken:
                self._reserve(job, token, now, alone=len(taken) == 1)
            next_due = None if taken else self._next_due(names, now)
            return Popped(tuple(_reservation(job, now) for job in taken), now, next_due, tuple(reclaimed))

    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        """Apply each settlement atomically. Returns the stale settlements and the follow-up jobs."""
        with self.lock:
            now = self.now()
            followed: list[Followed] = []
            self._forget_settled(now)
            stale = [settlement for settlement in settlements if not self._settle(settlement, now, followed)]
            return Settled(tuple(stale), tuple(followed))

    def give_back_key(self, reservation: Reservation) -> bool:
        """Release the unique key of a running job."""
        with self.lock:
            job = self.reserved_job(reservation)
            if job is not None:
                self.release_key(job.envelope)
            return job is not None

    def recover(self, token: str, keep: Collection[str] = ()) -> int:
        """Return the jobs reserved with this token to the front of their queues, without counting an attempt."""
        with self.lock:
            lost = [job for job in self._held_by(token) if job.envelope.id not in keep]
            # Iterate in reverse, because each job is inserted at the front.
            for job in reversed(lost):
                job.counters = job.counters.plus(attempts=-1)
                self.requeue(job, State.READY, self.front(job.envelope.queue))
            return len(lost)

    def held(self, token: str) -> list[Reservation]:
        """Return the jobs still reserved with this token, ordered by when they were popped or last renewed."""
        with self.lock:
            now = self.now()
            return [_reservation(job, now) for job in self._held_by(token)]

    def wait(self, queues: Sequence[str], *, timeout: float, stopping: Callable[[], bool]) -> None:
        """Block until a queue has work or `timeout` expires. Returns soon after `stopping()` becomes true."""
        names = [queue_name(queue) for queue in queues]
        deadline = clock.monotonic() + timeout
        with self.lock:
            while not stopping() and (left := deadline - clock.monotonic()) > 0 and not self._has_work(names):
                # Poll, because neither a due time nor a stop request notifies the condition.
                self.lock.wait(min(left, 0.01))

    def size(self, queue: str) -> Sizes:
        """Count the queue's jobs by state."""
        queue_name(queue)
        with self.lock:
            now = self.now()
            due, expired = (self.table.count(queue, state, upto=now) for state in (State.DELAYED, State.RESERVED))
            return Sizes(
                ready=self.table.count(queue, State.READY) + due + expired,
                delayed=self.table.count(queue, State.DELAYED) - due,
                reserved=self.table.count(queue, State.RESERVED) - expired,
                waiting=self.table.count(queue, State.WAITING),
            )

    def renew(self, reservations: Sequence[Reservation]) -> list[Reservation]:
        """Extend unexpired leases to `retry_after` seconds from now. Returns the reservations that were lost."""
        with self.lock:
            now = self.now()
            return [reservation for reservation in reservations if not self._renew(reservation, now)]

    def note_progress(self, reservation: Reservation, progress: Progress) -> bool:
        """Store the progress of the job. Returns false if the reservation is stale."""
        with self.lock:
            job = self.reserved_job(reservation)
            if job is not None:
                job.progress = progress
            return job is not None

    def _held_by(self, token: str) -> list[JobRecord]:
        # The table is already ordered by when each job was popped or last renewed.
        return [job for job in self.table.jobs.values() if job.token == token and job.state is State.RESERVED]

    def _reclaim(self, queues: Sequence[str], now: float) -> list[Reclaimed]:
        expired = [
            job for queue in self.unpaused(queues) for job in self.table.in_state(queue, State.RESERVED, upto=now)
        ]
        reclaimed = []
        for job in expired[:RECLAIMED_AT_ONCE]:
            reclaimed.append(Reclaimed(job.envelope, job.counters.attempts, charged=job.alone))
            job.counters, entry = taken_in(job.counters, alone=job.alone, now=now)
            job.history = history.extended(job.history, entry)
            self.requeue(job, State.DELAYED, now)
        return reclaimed

    def _select_jobs(self, queues: Sequence[str], room: Room, now: float) -> list[JobRecord]:
        taken: list[JobRecord] = []
        used = 0.0
        for queue in self.unpaused(queues):
            due_first = self._due_first.get(queue, False)
            ready = self.table.in_state(queue, State.READY)
            due = self.table.in_state(queue, State.DELAYED, upto=now)
            for job in in_turn(ready, due, due_first=due_first):
                expected = room.expected(job.envelope.name, job.counters)
                if not room.fits(expected, taken=len(taken), used=used):
                    return taken
                self._due_first[queue] = not due_first
                taken.append(job)
                used += expected
        return taken

    def reserve_alone(self, job: JobRecord, token: str) -> Reservation:
        """Reserve a single job with this token."""
        now = self.now()
        self._reserve(job, token, now, alone=True)
        return _reservation(job, now)

    def _reserve(self, job: JobRecord, token: str, now: float, *, alone: bool) -> None:
        job.counters = job.counters.plus(attempts=1)
        job.token = token
        job.alone = alone
        job.due = job.at if job.state is State.DELAYED else None
        self.table.put(job, State.RESERVED, now + self.retry_after)

    def _has_work(self, queues: Sequence[str]) -> bool:
        now = self.now()
        due = self._next_due(queues, now)
        is_due = due is not None and due <= now
        return is_due or any(self.table.first(queue, State.READY) is not None for queue in self.unpaused(queues))

    def _next_due(self, queues: Sequence[str], now: float) -> float | None:
        waiting = [(queue, state) for queue in self.unpaused(queues) for state in (State.DELAYED, State.RESERVED)]
        dues = [due for each in waiting if (due := self.table.first(*each)) is not None]
        pauses = self.pauses(now)
        ends = [end for queue in queues if (end := pauses.get(queue)) is not None]
        return min(dues + ends, default=None)

    def _settle(self, settlement: Settlement, now: float, followed: list[Followed]) -> bool:
        reservation = settlement.reservation
        key = type(settlement).__name__, reservation.receipt
        if key in self._settled:
            return True
        job = self.reserved_job(reservation)
        if job is None:
            return False
        self._settled[key] = now
        match settlement:
            case Ack():
                self.record_outcome(job.envelope, settlement.outcome, job.counters.attempts)
                self.remove(job, now)
                followed += self.job_ended(job.envelope, End.of(settlement), settlement.line_limit)
            case Release():
                self._release(job, settlement, now)
            case Fail(error=error, counters=counters, entry=entry):
                job.counters = counters
                job.history = history.extended(reservation.history, *([entry] if entry else []))
                self.remove(job, now)
                self.failures[job.envelope.id] = FailedRecord(job, storable(error), now, position=next(self.serial))
                followed += self.job_ended(job.envelope, End.FAILED)
        return True

    def _release(self, job: JobRecord, release: Release, now: float) -> None:
        job.counters, job.history = release.counters, history.extended(release.reservation.history, release.entry)
        job.due, left = instant(release.due, now), job.envelope.line
        self.requeue(job, State.DELAYED, job.due)
        if left is not None and (release.line is None or release.line.number != left.number):
            self.advance_line(left, left=job.envelope.id)
        if release.line is not None:
            self.join_line(job, release.line, release.line.limit)

    def _forget_settled(self, now: float) -> None:
        # Evict the oldest entries first. No worker repeats a settlement after its lease has expired.
        while self._settled and (oldest := next(iter(self._settled.items())))[1] < now - self.retry_after:
            del self._settled[oldest[0]]

    def _renew(self, reservation: Reservation, now: float) -> bool:
        job = self.reserved_job(reservation)
        if job is None or job.at <= now:
            return False
        self.table.put(job, State.RESERVED, now + self.retry_after)
        return True


def _reservation(job: JobRecord, now: float) -> Reservation:
    # Pass the arguments positionally, because keywords would allocate a dictionary for each job.
    return Reservation(
        job.envelope, job.counters, job.receipt, now, job.pushed_at, job.retry_until, job.history, job.due
    )
