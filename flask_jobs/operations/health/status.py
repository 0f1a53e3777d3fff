"""The status of a connection: alerts, queues and failure counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from ...app_state import BoundConnection
from ...config import ConnectionSettings
from ...driver import Inspectable, KeepsNotes, StoresFailedJobs
from ...driver.lookups import look_up_jobs
from ...driver.stored import Sizes
from ...execution.attempt_log import FAILED
from .. import documents
from ..advice import qualify_findings
from ..findings import UNSUCCESSFUL, Finding, worst_first
from ..notes.heartbeats import READ_REPORTS, SupervisorReport
from ..notes.kinds import (
    HEARTBEATS,
    LAST_OUTCOMES,
    POSTPONED_JOBS,
    QUEUE_SIZES,
    STOPPED_PARTITIONS,
    NoteAccess,
    store_time,
)
from ..notes.last_outcomes import LastOutcomes
from ..notes.postponed import READ_SAMPLES
from ..notes.queue_sizes import QueueRates, count_failed
from ..notes.stats import MINUTE, JobStats, Stats, prefetch_limits, sum_stats
from ..queues import QueueStatus, read_queues
from ..rate_limits import LimiterStatus
from .partitions import add_stopped_partitions, check_partitions, save_partitions
from .reading import add_progress, read_snapshot
from .rules import assess, check_progress
from .snapshot import Snapshot

# The notes that `read_findings` and `read_status` prefetch.
FINDING_NOTES = {
    HEARTBEATS: READ_REPORTS,
    LAST_OUTCOMES: 1,
    POSTPONED_JOBS: READ_SAMPLES,
    **prefetch_limits(MINUTE, 11),
}
STATUS_NOTES = {**FINDING_NOTES, QUEUE_SIZES: 10, STOPPED_PARTITIONS: 1, **prefetch_limits(MINUTE, 61)}


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class StoreStatus:
    """The status of a connection. `failed` and `last_hour` are None if the driver does not track them.

    `rates` covers recently active queues. `minutes` and `levels` are the underlying statistics and queue sizes.
    `discarded` counts the jobs that were lost in the last hour for lack of a commit. `limiters` is only read for the
    `status` command.
    """

    findings: Sequence[Finding]
    queues: Sequence[QueueStatus]
    failed: int | None
    last_hour: JobStats | None = None
    rates: Mapping[str, QueueRates] = field(default_factory=dict)
    supervisors: Sequence[SupervisorReport] = ()
    minutes: Mapping[float, Stats] = field(default_factory=dict)
    levels: Mapping[float, Mapping[str, Sizes]] = field(default_factory=dict)
    discarded: int = 0
    limiters: Sequence[LimiterStatus] = ()

    @property
    def latest_failures(self) -> Mapping[str, int]:
        """Permanent failures in the last hour by job name, most frequent first.

        Job names that already have an alert are omitted. The result is empty if no failed jobs remain in the store.
        """
        alerted = {one.job_name for one in self.findings if one.kind.endswith("-failure") or one.kind == UNSUCCESSFUL}
        counts = Counter[str]()
        for _, name, stats in sum_stats(self.minutes.values()) if self.failed else ():
            counts[name] += stats.outcomes[FAILED]
        return {name: count for name, count in counts.most_common() if count and name not in alerted}

    def document(self, settings: ConnectionSettings) -> dict[str, Any]:
        """Return the status as JSON."""
        return {
            "connection": settings.name,
            "driver": settings.driver,
            "findings": [documents.finding(finding) for finding in self.findings],
            "queues": [
                {**documents.queue(queue), **documents.rates(self.rates.get(queue.name, QueueRates()))}
                for queue in self.queues
            ],
            "failed": self.failed,
            "last_hour": None if self.last_hour is None else documents.stats(self.last_hour),
            **({"discarded": self.discarded} if self.discarded else {}),
            **({"limiters": [each.document() for each in self.limiters]} if self.limiters else {}),
        }


def read_status(
    bound: BoundConnection, store_findings: Sequence[Finding], *, notes: NoteAccess | None = None
) -> StoreStatus:
    """Read the full status. `store_findings` come from `check_server`; `notes` should prefetch `STATUS_NOTES`."""
    driver = bound.driver
    notes = notes or NoteAccess(driver, STATUS_NOTES)
    status = read_findings(bound, store_findings, notes=notes, last_hour=True)
    failed = count_failed(driver, status.levels) if isinstance(driver, StoresFailedJobs) else None
    last_hour = sum_stats(status.minutes.values()).total() if isinstance(driver, KeepsNotes) else None
    return replace(status, failed=failed, last_hour=last_hour)


def read_findings(
    bound: BoundConnection,
    store_findings: Sequence[Finding],
    *,
    notes: NoteAccess | None = None,
    last_hour: bool = False,
    is_leader: bool = False,
) -> StoreStatus:
    """Read only the data needed for alerts. `last_hour` adds the last hour's statistics and all queue rates.

    `notes` should have prefetched `FINDING_NOTES`.
    """
    driver = bound.require(Inspectable)
    notes = notes or NoteAccess(driver, FINDING_NOTES)
    outcomes = LastOutcomes(notes, now=notes.store_now or store_time(driver))
    snapshot = read_snapshot(bound, notes, outcomes, last_hour=last_hour, is_leader=is_leader)
    findings, remembered = assess(replace(snapshot, store_findings=store_findings))
    if is_leader:
        save_partitions(snapshot, notes)
        if snapshot.outcomes is not None:
            outcomes.save(remembered)
    return StoreStatus(
        qualify_findings(bound.state, findings, bound.name),
        snapshot.queues,
        failed=None,
        rates=snapshot.rates,
        supervisors=snapshot.supervisors,
        minutes=snapshot.minutes,
        levels=snapshot.levels,
        discarded=outcomes.count_discarded(driver) if last_hour else 0,
    )


def read_queue_findings(bound: BoundConnection, snapshot: Snapshot, notes: NoteAccess) -> list[Finding]:
    """Return the alerts of the snapshot's only queue."""
    driver = bound.require(Inspectable)
    (queue,) = snapshot.queues
    findings = check_progress(add_progress(snapshot, bound, notes))
    if queue.size.waiting:
        # A scan covers the whole store, so whether to reuse the leader's result depends on the sizes of all queues.
        whole = add_stopped_partitions(replace(snapshot, queues=read_queues(driver)), driver, notes, is_leader=False)
        stopped = {finding.subject: finding for finding in check_partitions(whole) if finding.subject}
        heads = look_up_jobs(driver, stopped).jobs
        findings += [stopped[job_id] for job_id, job in heads.items() if job.envelope.queue == queue.name]
    return qualify_findings(bound.state, worst_first(findings), bound.name)
