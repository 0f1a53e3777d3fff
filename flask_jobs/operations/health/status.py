"""A snapshot of a connection: alerts, queues and failure counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from ... import clock
from ...app_state import BoundConnection
from ...config import ConnectionSettings
from ...driver import Inspectable, KeepsNotes, StoresFailedJobs
from ...driver.stored import Sizes
from ...execution.attempt_log import FAILED
from .. import documents
from ..advice import qualify_findings
from ..findings import UNSUCCESSFUL, Finding, worst_first
from ..notes.heartbeats import READ_REPORTS, SupervisorReport, check_heartbeats, read_heartbeats
from ..notes.kinds import (
    HEARTBEATS,
    LAST_OUTCOMES,
    POSTPONED_JOBS,
    QUEUE_SIZES,
    STOPPED_PARTITIONS,
    NoteStore,
    store_time,
)
from ..notes.last_outcomes import LastOutcomes
from ..notes.postponed import READ_SAMPLES
from ..notes.queue_sizes import QueueRates, count_failed, read_rates, recent_queue_sizes
from ..notes.stats import HOUR, MINUTE, JobStats, Stats, prefetch_limits, read_stats, sum_stats
from ..queues import QueueStatus, active_queues, check_queues, read_queues
from ..schedules import ScheduleStatus, check_schedules, read_schedules
from .anomalies import RECENT, read_anomalies
from .attempts import check_attempts
from .checks import compare_clocks
from .latency import diagnose_queues
from .partitions import check_partitions
from .stalls import JobSample, check_dropped_runs, check_stalls, has_stranded_jobs
from .successes import check_successes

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
    """A snapshot of a connection. `failed` and `last_hour` are None if the driver does not track them.

    `rates` covers recently active queues. `minutes` and `levels` are the underlying statistics and queue sizes.
    `discarded` counts the jobs that were lost in the last hour for lack of a commit.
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
        """Return the snapshot as JSON."""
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
        }


def read_status(
    bound: BoundConnection, store_findings: Sequence[Finding], *, notes: NoteStore | None = None
) -> StoreStatus:
    """Read the full status. `store_findings` come from `check_server`; `notes` should prefetch `STATUS_NOTES`."""
    driver = bound.driver
    notes = notes or NoteStore(driver, STATUS_NOTES)
    status = read_findings(bound, store_findings, notes=notes, last_hour=True)
    failed = count_failed(driver, status.levels) if isinstance(driver, StoresFailedJobs) else None
    last_hour = sum_stats(status.minutes.values()).total() if isinstance(driver, KeepsNotes) else None
    return replace(status, failed=failed, last_hour=last_hour)


def read_findings(
    bound: BoundConnection,
    store_findings: Sequence[Finding],
    *,
    notes: NoteStore | None = None,
    last_hour: bool = False,
    is_leader: bool = False,
) -> StoreStatus:
    """Read only the data needed for alerts. `last_hour` adds the last hour's statistics and all queue rates.

    `notes` should have prefetched `FINDING_NOTES`.
    """
    driver = bound.require(Inspectable)
    notes = notes or NoteStore(driver, FINDING_NOTES)
    now, host_time = notes.store_now or store_time(driver), clock.now()
    supervisors = read_heartbeats(notes)
    levels = recent_queue_sizes(notes, now=now) if last_hour else None
    minutes = read_stats(notes, since=now - (HOUR if last_hour else RECENT))
    also = {bound.settings.queue, *active_queues(minutes)}
    queues = read_queues(driver, also=also, supervisors=supervisors, levels=levels)
    if not last_hour and any(queue.size.delayed for queue in queues):  # a backoff may outlast the recent minutes
        minutes = read_stats(notes, since=now - HOUR)
    recent = {begins: stats for begins, stats in minutes.items() if begins > now - RECENT - MINUTE}
    late_after = bound.state.config.queue_is_late_after
    # The leader calls this every few seconds, and only the high-latency alert needs the rates.
    needs_rates = last_hour or any(queue.waiting > late_after(queue.name) for queue in queues)
    read = partial(read_rates, driver, now=now, supervisors=supervisors, minutes=recent, snapshots=levels)
    rates = read(backlogs={queue.name: (queue.size.ready, queue.waiting) for queue in queues}) if needs_rates else {}
    schedules = read_schedules(bound, now=now) if bound.state.schedules(bound.name) else []
    overruns = {
        bound.state.registry.name_of(one.schedule.kind): now - one.last[0].at + late_after(bound.settings.queue)
        for one in schedules
        if one.schedule is not None and one.last and not one.is_paused
    }
    sample = JobSample(driver, queues, notes, now=now)
    check = partial(check_progress, bound, queues, sample=sample)
    has_late_jobs = partial(has_stranded_jobs, driver, late_after)
    findings = worst_first(
        [
            *check(supervisors=supervisors, minutes=minutes, notes=notes, rates=rates, now=now, schedules=schedules),
            *check_heartbeats(supervisors, retry_after=bound.settings.retry_after, has_late_jobs=has_late_jobs),
            *check_schedules(schedules, has_workers=any(not report.is_silent for report in supervisors)),
            *read_anomalies(driver, supervisors, recent, notes, overruns=overruns, now=now),
            *check_partitions(driver, queues, notes, now=now, is_leader=is_leader),
            *store_findings,
            *compare_clocks(bound.name, store=now, host=host_time),
        ]
    )
    outcomes = LastOutcomes(notes, now=now)
    is_idle = not (recent or (is_leader and outcomes.is_stale) or any(queue.size.delayed for queue in queues))
    if last_hour or not is_idle or any(last.is_suspect for last in outcomes.by_name.values()):
        outcomes.catch_up(driver, minutes, is_leader=is_leader)
        unsuccessful = check_successes(
            bound, outcomes, sample=sample, queues=queues, others=findings, now=now, is_leader=is_leader
        )
        findings = worst_first([*findings, *unsuccessful])
        if is_leader:
            outcomes.save()
    findings = qualify_findings(bound.state, findings, bound.name)
    return StoreStatus(
        findings,
        queues,
        failed=None,
        rates=rates,
        supervisors=supervisors,
        minutes=minutes,
        levels=levels or {},
        discarded=outcomes.count_discarded(driver) if last_hour else 0,
    )


def check_progress(
    bound: BoundConnection,
    queues: Sequence[QueueStatus],
    *,
    supervisors: Sequence[SupervisorReport],
    minutes: Mapping[float, Stats],
    notes: NoteStore,
    rates: Mapping[str, QueueRates],
    now: float,
    schedules: Sequence[ScheduleStatus] = (),
    sample: JobSample | None = None,
) -> list[Finding]:
    """Return the alerts for the jobs of these queues that are late, stalled or failing."""
    late_after = bound.state.config.queue_is_late_after
    queues = diagnose_queues(bound, queues, supervisors=supervisors, minutes=minutes, notes=notes, now=now)
    running = {job.id: now - job.quiet_seconds - report.seconds_ago for report in supervisors for job in report.jobs}
    sample = sample or JobSample(bound.require(Inspectable), queues, notes, now=now)
    return [
        *check_queues(queues, late_after=late_after, rates=rates),
        *check_stalls(sample, queues, running=running, late_after=late_after, now=now),
        *check_dropped_runs(sample, schedules, late_after=late_after, now=now),
        *check_attempts(sample, queues, minutes, now=now),
    ]
