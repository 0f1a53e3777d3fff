"""Capabilities for the CLI and dashboard, beyond `driver.Inspectable` and `driver.StoresFailedJobs`.

All are optional. If a driver lacks one, the command or page reports the feature as unsupported, omits the feature, or
runs more slowly with many jobs.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping
from typing import ClassVar, Literal

from ..errors import InvalidArgument
from . import PORTION, Driver, Inspectable, StoresFailedJobs
from .envelope import Envelope
from .stored import FailedJob, FailureCause, Levels, State, StoppedPartition, StoredJob
from .validation import queue_name

JobState = Literal["waiting", "running", "failed"]


class MeasuresQueues(Inspectable):
    """Reports a queue's size and latency, at a cost that does not grow with the number of jobs."""

    counts_all: ClassVar[bool] = False
    """Whether `levels` ignores the bound `upto`, because the store knows the exact counts."""

    @abstractmethod
    def levels(self, queue: str, *, upto: int) -> Levels:
        """Count jobs by state, stopping at about `upto`, and measure the age of the oldest due job. See `size`."""

    def levels_of(self, queues: Collection[str], *, upto: int) -> Mapping[str, Levels]:
        """Like `levels`, for several queues. Uses one round trip if the store supports it."""
        return {queue: self.levels(queue, upto=upto) for queue in queues}


class ListsAllJobs(Inspectable):
    """Lists jobs across all queues, at a cost that does not grow with the number of jobs."""

    @abstractmethod
    def all_jobs(self, *, after: str | None = None, limit: int = 50) -> list[StoredJob]:
        """Return a page of jobs from all queues, ordered by id. `after` is the last id of the previous page."""


class ListsInOrder(Inspectable):
    """Lists jobs in the order in which the store holds them, at a cost that depends only on the page size."""

    @abstractmethod
    def jobs_in_order(
        self,
        *,
        queue: str | None = None,
        state: State | None = None,
        after: str = "",
        limit: int = 50,
        backwards: bool = False,
    ) -> list[tuple[str, StoredJob]]:
        """Return a page of the jobs of one queue or all queues, as (cursor, job) pairs.

        Pass the last cursor as `after` to get the next page. A cursor is an opaque string that stays valid when its job
        changes state or ends; an invalid cursor raises `InvalidArgument`.

        Running jobs come first, then ready jobs, delayed jobs, and jobs waiting in partitions. Ready jobs are in the
        order in which workers fetch them, except that those whose delay or lease has expired come last. Delayed jobs
        are ordered by due time. With several queues, jobs in the same state are sorted by queue. `backwards` reverses
        the order, and requires `queue`.
        """

    @staticmethod
    def check_order(queue: str | None, *, backwards: bool) -> None:
        """Raise `InvalidArgument` for an invalid queue name, or for `backwards` without a queue."""
        if queue is not None:
            queue_name(queue)
        elif backwards:
            raise InvalidArgument("Only the jobs of one queue can be listed backwards.")


class RemembersEnds(Inspectable):
    """Stores when each job finished, for as long as its id is kept for deduplication."""

    @abstractmethod
    def ended_at(self, job_id: str) -> float | None:
        """Return when the job finished, regardless of outcome, or None if the id is unknown or has expired."""


class ReportsJobStates(Driver):
    """Looks up the states of many jobs at once, without reading their bodies."""

    @abstractmethod
    def job_states(self, job_ids: Collection[str]) -> Mapping[str, JobState]:
        """Return the state of each stored or failed job. A stored job is "waiting" unless it has an unexpired lease."""


class FindsStoppedPartitions(Driver):
    """Finds partitions that are blocked by a failed job."""

    @abstractmethod
    def stopped_partitions(self) -> list[StoppedPartition]:
        """Return the blocked partitions that have waiting jobs, in any order.

        The cost may grow with the number of jobs waiting in partitions, but must not depend on any other jobs.
        """

    @abstractmethod
    def waiting_behind(self, envelope: Envelope) -> int:
        """Count the jobs waiting behind this stored or failed job, or return 0 if it is not first in a partition."""

    def oldest_in_partitions(self, queue: str) -> StoredJob | None:
        """Return the queue's job that has waited longest in a partition, or None if there is none or it is unknown.

        To bound the cost, a driver may examine only some hundreds of the partitions.
        """
        return None


class Promotable(Driver):
    """Promotes delayed jobs, so that they are due immediately."""

    @abstractmethod
    def promote(self, job_id: str) -> bool:
        """Make a delayed job due now. Returns False if the job does not exist, is already due, or is reserved."""


class RetriesInPlace(StoresFailedJobs):
    """Retries a failed job with edited arguments, keeping its position in its partition."""

    @abstractmethod
    def retry(self, job_id: str, new_id: str, *, body: str | None = None) -> bool:
        """Retry as `StoresFailedJobs` does. `body` replaces the job's body in the same atomic step."""


class SpreadsRetries(StoresFailedJobs):
    """Retries many failed jobs with evenly spaced due times, to avoid overloading a recovering service."""

    @abstractmethod
    def retry_many(
        self,
        new_id: Callable[[], str],
        *,
        upto: int,
        queue: str | None = None,
        name: str | None = None,
        limit: int = PORTION,
        delay: float = 0.0,
        every: float = 0.0,
    ) -> list[tuple[str, str]]:
        """Retry as `StoresFailedJobs` does. The first job is due in `delay` seconds, the rest `every` seconds apart."""


class GroupsFailedJobs(StoresFailedJobs):
    """Groups failed jobs by their cause, as computed by `causes.cause_of`.

    Causes are assigned afterwards by `group_failed`, so that recording a failure stays cheap.
    """

    @abstractmethod
    def group_failed(self, *, limit: int = PORTION) -> int:
        """Assign causes to up to `limit` ungrouped failed jobs, oldest first, and return how many were assigned.

        A call may process fewer jobs even if more remain. 0 means that none remain.
        """

    @abstractmethod
    def causes(self, *, limit: int = 50) -> list[FailureCause]:
        """Return the causes of the failed jobs, most recent first."""

    @abstractmethod
    def failed(
        self,
        *,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[FailedJob]:
        """Return a page of failed jobs, newest first; `before` is the last `position` on the previous page."""

    @abstractmethod
    def count_failed(self, *, queue: str | None = None, name: str | None = None, cause: str | None = None) -> int:
        """Count the failed jobs."""

    @abstractmethod
    def retry_many(
        self,
        new_id: Callable[[], str],
        *,
        upto: int,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
    ) -> list[tuple[str, str]]:
        """Retry failed jobs as `StoresFailedJobs.retry_many` does, optionally filtered by cause."""

    @abstractmethod
    def flush(
        self,
        *,
        older_than: float | None = None,
        queue: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
    ) -> int:
        """Delete failed jobs as `StoresFailedJobs.flush` does, optionally filtered by cause."""
