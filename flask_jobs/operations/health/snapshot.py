"""Everything that the findings of one check are derived from."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ...config import ConnectionSettings
from ...driver.stored import FailedJob, FailureCause, Sizes, StoppedPartition, StoredJob
from ...serializer.codec import Reference
from ..findings import Finding
from ..notes.heartbeats import SupervisorReport
from ..notes.last_outcomes import NameOutcomes
from ..notes.queue_sizes import QueueRates
from ..notes.stats import MINUTE, Stats
from ..queues import QueueStatus
from ..schedules import ScheduleStatus

RECENT = 10 * MINUTE
"""The window that is compared with the last day, in seconds."""


class PartitionHead(NamedTuple):
    """The first job of a partition, the number of jobs behind it, and when the oldest of them was queued, if known."""

    job: StoredJob
    behind: int
    followed_since: float | None


class RowRuns(NamedTuple):
    """A row of a schedule that has failed jobs, newest first, and the ids of its latest jobs that have ended."""

    schedule: ScheduleStatus
    row: Reference
    failures: Sequence[FailedJob]
    latest_ids: Sequence[str]
    history_start: float


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Snapshot:
    """The state of a connection at the store's time `now`. What no rule needs at the moment is left empty."""

    connection: ConnectionSettings
    late_after: Callable[[str], float]
    now: float
    host_time: float
    supervisors: Sequence[SupervisorReport]
    queues: Sequence[QueueStatus]
    minutes: Mapping[float, Stats]
    rates: Mapping[str, QueueRates]
    levels: Mapping[float, Mapping[str, Sizes]] = field(default_factory=dict)
    store_findings: Sequence[Finding] = ()

    schedules: Sequence[ScheduleStatus] = ()
    registered_names: Collection[str] = ()
    scheduled_names: Collection[str] = ()
    overruns: Mapping[str, float] = field(default_factory=dict)
    """By job name, the run time in seconds beyond which a scheduled job overruns its later runs."""

    diagnosed_queues: Sequence[QueueStatus] = ()
    """The queues with the causes of their latency."""
    sampled_jobs: Sequence[StoredJob] = ()
    """The delayed jobs that are due first, and those that supervisors noted as postponed."""
    related_jobs: Mapping[str, StoredJob] = field(default_factory=dict)
    """By id, the lock holders of sampled jobs, the jobs of silent hosts, and the jobs that `outcomes` names."""
    partition_heads: Sequence[PartitionHead] = ()
    stopped_partitions: Sequence[StoppedPartition] = ()
    noted_partitions: Sequence[Finding] = ()
    """The leader's findings, which replace `stopped_partitions` if a scan is too expensive."""

    hours: Mapping[float, Stats] = field(default_factory=dict)
    causes: Sequence[FailureCause] = ()
    deployed_ago: float | None = None

    outcomes: Mapping[str, NameOutcomes] | None = None
    """The latest outcomes by job name. It is None while the connection is idle and no name is suspect."""
    outcomes_since: float = 0.0
    latest_failures: Mapping[str, Sequence[FailedJob]] = field(default_factory=dict)
    """The newest failed jobs of each name that has failed since its last success."""
    discarded: Mapping[str, float] = field(default_factory=dict)
    """When each name last lost a job for lack of a commit, within the last hour."""
    row_runs: Sequence[RowRuns] = ()

    @property
    def recent(self) -> Mapping[float, Stats]:
        """The statistics of the `RECENT` window, by minute."""
        return select_recent(self.minutes, now=self.now)


def select_recent(minutes: Mapping[float, Stats], *, now: float) -> Mapping[float, Stats]:
    """Return the minutes that overlap the `RECENT` window."""
    return {begins: stats for begins, stats in minutes.items() if begins > now - RECENT - MINUTE}
