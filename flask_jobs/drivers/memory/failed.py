"""Failed jobs in memory: listing, retrying and deleting."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import islice

from ...driver import PORTION, history, validation
from ...driver.causes import cause_of
from ...driver.envelope import Envelope, Hook
from ...driver.operator_capabilities import FindsStoppedPartitions, GroupsFailedJobs, RetriesInPlace, SpreadsRetries
from ...driver.stored import FailedJob, FailureCause, State, StoppedPartition, StoredJob
from ...driver.validation import queue_name
from ..transitions import key_held, moved_deadline, retried
from .records import Records
from .storage import FailedRecord, JobRecord


class FailedJobs(Records, GroupsFailedJobs, RetriesInPlace, SpreadsRetries, FindsStoppedPartitions):
    """Stores failed jobs, oldest first, until they are retried or deleted."""

    def failed(
        self,
        *,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[FailedJob]:
        """Return a page of failed jobs, newest first. `before` is the last `position` of the previous page."""
        with self.lock:
            newest_first = reversed(list(self._matching(queue, name, cause)))
            page = (failure for failure in newest_first if before is None or failure.position < before)
            return [failure.to_failed_job() for failure in islice(page, limit)]

    def find_failed(self, job_id: str) -> FailedJob | None:
        """Return the failed job with this id, or None."""
        with self.lock:
            failure = self.failures.get(job_id)
            return None if failure is None else failure.to_failed_job()

    def count_failed(self, *, queue: str | None = None, name: str | None = None, cause: str | None = None) -> int:
        """Count failed jobs."""
        with self.lock:
            return sum(1 for _ in self._matching(queue, name, cause))

    def group_failed(self, *, limit: int = PORTION) -> int:
        """Assign a cause to failed jobs that do not have one yet. Returns the number of jobs updated."""
        with self.lock:
            new = [failure for failure in self.failures.values() if failure.cause is None][: min(limit, PORTION)]
            for failure in new:
                failure.cause = cause_of(failure.job.envelope.name, failure.error)
            return len(new)

    def causes(self, *, limit: int = 50) -> list[FailureCause]:
        """Return the failure causes, most recent first."""
        by_cause: dict[str, list[FailedRecord]] = {}
        with self.lock:
            for failure in self.failures.values():
                if failure.cause is not None:
                    by_cause.setdefault(failure.cause, []).append(failure)
            latest_first = sorted(by_cause.items(), key=lambda item: -item[1][-1].position)
            return [_failure_cause(key, failures) for key, failures in latest_first[:limit]]

    def newest_failed(self) -> int:
        """Return the `position` of the newest failed job, or 0 if there is none."""
        with self.lock:
            return max((failure.position for failure in self.failures.values()), default=0)

    def retry(self, job_id: str, new_id: str, *, body: str | None = None) -> bool:
        """Requeue the failed job under `new_id`. Returns false if there is no such failed job."""
        with self.lock:
            failure = self.failures.get(job_id)
            if failure is None:
                return False
            holder = self._retry(failure, new_id, body=body)
            if holder is not None:
                raise key_held(failure.job.envelope, holder)
            return True

    def retry_many(
        self,
        new_id: Callable[[], str],
        *,
        upto: int,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
        delay: float = 0.0,
        every: float = 0.0,
    ) -> list[tuple[str, str]]:
        """Retry up to `limit` failed jobs, oldest first. Jobs with a `position` above `upto` are ignored."""
        with self.lock:
            now = self.now()
            retried_ids: list[tuple[str, str]] = []
            for failure in list(self._matching(queue, name, cause)):  # iterate over a copy, because retrying deletes
                if len(retried_ids) >= min(limit, PORTION) or failure.position > upto:
                    break
                due = now + delay + every * len(retried_ids) if delay or every else None
                if self._retry(failure, id_ := new_id(), due) is None:
                    retried_ids.append((failure.job.envelope.id, id_))
            return retried_ids

    def forget(self, job_id: str) -> bool:
        """Delete the failed job. Returns whether it existed."""
        return self._delete_failed(job_id, is_flushed=False)

    def forget_replaced(self, job: FailedJob, replacement: Envelope) -> bool:
        """Like `forget`, but record that the job was retried as `replacement`, which is already stored."""
        with self.lock:
            if existed := self.forget(job.envelope.id):
                self.record_outcome(job.envelope, "retried", job.counters.attempts, retried_as=replacement.id)
            return existed

    def flush_job(self, job_id: str) -> bool:
        """Delete the failed job and the `then` callback of its batch. Return whether the job existed."""
        return self._delete_failed(job_id, is_flushed=True)

    def flush(
        self,
        *,
        older_than: float | None = None,
        queue: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
    ) -> int:
        """Delete up to `limit` jobs that failed at least `older_than` seconds ago. Returns the number deleted."""
        age = 0.0 if older_than is None else validation.seconds(older_than, what="older_than")
        with self.lock:
            now = self.now()
            old = (failure for failure in self._matching(queue, None, cause) if failure.failed_at <= now - age)
            if older_than is not None:
                old = (failure for failure in old if not failure.job.envelope.stops_partition)
            selected = list(islice(old, min(limit, PORTION)))
            for failure in selected:
                self.flush_job(failure.job.envelope.id)
            return len(selected)

    def note_hook(self, job_id: str, hook: Hook) -> None:
        """Record the result of the job's `failed()` method."""
        with self.lock:
            if job_id in self.failures:
                self.failures[job_id].hook = hook

    def stopped_partitions(self) -> list[StoppedPartition]:
        """Return the partitions in which jobs are blocked behind a failed job."""
        with self.lock:
            return [
                StoppedPartition(job.id, job.name, job.queue, failure.failed_at, waiting)
                for first in self.first.values()
                if (failure := self.failures.get(first))
                and (waiting := self.waiting_behind(job := failure.job.envelope))
            ]

    def waiting_behind(self, envelope: Envelope) -> int:
        """Count the jobs waiting behind a partition's head job."""
        with self.lock:
            if (partition := envelope.partition) is None or self.first.get(partition.number) != envelope.id:
                return 0
            return sum(job.at == partition.number for job in self.table.in_state(partition.queue, State.WAITING))

    def oldest_in_partitions(self, queue: str) -> StoredJob | None:
        """Return the queue's job that has waited longest in a partition."""
        with self.lock:
            waiting = (job for job in self.table.in_state(queue, State.WAITING) if job.envelope.partition)
            oldest = min(waiting, key=lambda job: job.seq, default=None)
            return None if oldest is None else oldest.to_stored(self.now())

    def _matching(self, queue: str | None, name: str | None, cause: str | None) -> Iterator[FailedRecord]:
        if queue is not None:
            queue_name(queue)
        return (
            failure
            for failure in self.failures.values()
            if queue in (None, failure.job.envelope.queue)
            and name in (None, failure.job.envelope.name)
            and cause in (None, failure.cause)
        )

    def _retry(
        self, failure: FailedRecord, new_id: str, due: float | None = None, *, body: str | None = None
    ) -> str | None:
        """Retry the job now or at `due`. If a different job holds its unique key, return the holder's id instead."""
        old = failure.job
        now = self.now()
        envelope = replace(old.envelope, id=new_id, body=body or old.envelope.body, retried_from=old.envelope.id)
        holder = self.take_key(envelope, now)
        if holder is not None:
            return holder
        job = JobRecord(envelope, next(self.serial), pushed_at=now)
        job.retry_until = moved_deadline(old.retry_until, pushed_at=old.pushed_at, now=now)
        job.history = history.extended(old.history, retried(old.envelope.id, old.counters, now, due))
        del self.failures[old.envelope.id]
        self.record_outcome(old.envelope, "retried", old.counters.attempts, retried_as=new_id)
        self.move_record(old.envelope.id, new_id)
        partition = envelope.partition
        if partition is None or self.replace_partition_head(partition, old.envelope.id, job):
            self.requeue(job, State.READY if due is None else State.DELAYED, due or 0.0)
        else:
            job.due = due
            self.join_partition(job, partition)
        self.replace_link(job)
        return None

    def _delete_failed(self, job_id: str, *, is_flushed: bool) -> bool:
        with self.lock:
            failure = self.failures.pop(job_id, None)
            if failure is not None:
                self.record_outcome(failure.job.envelope, "forgotten", failure.job.counters.attempts)
                self.forget_failed(failure.job.envelope, is_flushed=is_flushed)
            return failure is not None


def _failure_cause(key: str, failures: Sequence[FailedRecord]) -> FailureCause:
    first, last = failures[0], failures[-1]
    job = last.job.envelope
    return FailureCause(
        key=key,
        name=job.name,
        count=len(failures),
        first_at=first.failed_at,
        last_at=last.failed_at,
        last_id=job.id,
        error=last.error,
    )
