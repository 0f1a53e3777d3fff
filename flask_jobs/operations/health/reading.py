"""Reads the snapshot of a connection. Nothing here writes to the store."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from ... import clock
from ...app_state import BoundConnection
from ...driver import Driver, Inspectable
from ..jobs.browsing import read_causes, read_failures_by_name
from ..notes.deploys import read_deploys
from ..notes.heartbeats import SupervisorReport, read_heartbeats
from ..notes.kinds import (
    NoteAccess,
)
from ..notes.last_outcomes import LastOutcomes
from ..notes.queue_sizes import QueueRates, read_rates, recent_queue_sizes
from ..notes.stats import HOUR, read_stats
from ..queues import active_queues, read_queues
from ..schedules import read_schedules
from .anomalies import has_long_runs
from .latency import diagnose_queues
from .partitions import add_stopped_partitions
from .sampling import add_jobs
from .schedule_rows import read_row_runs
from .snapshot import RECENT, Snapshot, select_recent

_FAILURES_PER_NAME = 10


def read_snapshot(
    bound: BoundConnection, notes: NoteAccess, outcomes: LastOutcomes, *, last_hour: bool, is_leader: bool
) -> Snapshot:
    """Read what the rules need. `last_hour` adds the last hour's statistics and the rates of all queues."""
    snapshot = _read_queues(bound, notes, now=outcomes.now, last_hour=last_hour)
    snapshot = _add_schedules(snapshot, bound)
    snapshot = _add_baseline(snapshot, bound.driver, notes)
    snapshot = add_stopped_partitions(snapshot, bound.driver, notes, is_leader=is_leader)
    is_active = snapshot.recent or any(queue.size.delayed for queue in snapshot.queues)
    if last_hour or is_active or outcomes.has_suspects or (is_leader and outcomes.is_stale):
        outcomes.catch_up(bound.driver, snapshot.minutes, is_leader=is_leader)
        snapshot = _add_outcomes(snapshot, bound.driver, outcomes)
    return add_progress(snapshot, bound, notes)


def add_progress(snapshot: Snapshot, bound: BoundConnection, notes: NoteAccess) -> Snapshot:
    """Read why jobs in the snapshot's queues are late, stalled or failing."""
    diagnosed = diagnose_queues(
        bound,
        snapshot.queues,
        supervisors=snapshot.supervisors,
        minutes=snapshot.minutes,
        notes=notes,
        now=snapshot.now,
    )
    return add_jobs(replace(snapshot, diagnosed_queues=diagnosed), bound.require(Inspectable), notes)


def deployed_ago(supervisors: Sequence[SupervisorReport], notes: NoteAccess, *, now: float) -> float | None:
    """Return the seconds since the last deploy, or None without `JOBS_VERSION`."""
    live = [report for report in supervisors if report.version is not None and not report.is_silent]
    if not live:
        return None
    newest = min(live, key=lambda report: report.started_ago).version
    # A restart is not a deploy. The uptimes cover a deploy that the leader has not recorded yet.
    recorded = [now - deploy.at for deploy in read_deploys(notes, limit=1) if deploy.version == newest]
    return max([*recorded, *(report.started_ago for report in live if report.version == newest)])


def _read_queues(bound: BoundConnection, notes: NoteAccess, *, now: float, last_hour: bool) -> Snapshot:
    driver = bound.require(Inspectable)
    host_time = clock.now()
    supervisors = read_heartbeats(notes)
    levels = recent_queue_sizes(notes, now=now) if last_hour else None
    minutes = read_stats(notes, since=now - (HOUR if last_hour else RECENT))
    also = {bound.settings.queue, *active_queues(minutes)}
    queues = read_queues(driver, also=also, supervisors=supervisors, levels=levels)
    if not last_hour and any(queue.size.delayed for queue in queues):  # a backoff may outlast the recent minutes
        minutes = read_stats(notes, since=now - HOUR)
    late_after = bound.state.config.queue_is_late_after
    rates: Mapping[str, QueueRates] = {}
    # The leader calls this every few seconds, and only the high-latency alert needs the rates.
    if last_hour or any(queue.waiting > late_after(queue.name) for queue in queues):
        backlogs = {queue.name: (queue.size.ready, queue.waiting) for queue in queues}
        recent = select_recent(minutes, now=now)
        rates = read_rates(
            driver, now=now, supervisors=supervisors, minutes=recent, snapshots=levels, backlogs=backlogs
        )
    return Snapshot(
        connection=bound.settings,
        late_after=late_after,
        now=now,
        host_time=host_time,
        supervisors=supervisors,
        queues=queues,
        minutes=minutes,
        rates=rates,
        levels=levels or {},
    )


def _add_schedules(snapshot: Snapshot, bound: BoundConnection) -> Snapshot:
    registry = bound.state.registry
    declared = bound.state.schedules(bound.name)
    schedules = read_schedules(bound, now=snapshot.now) if declared else []
    overruns = {
        registry.name_of(one.schedule.kind): snapshot.now - one.last[0].at + snapshot.late_after(bound.settings.queue)
        for one in schedules
        if one.schedule is not None and one.last and not one.is_paused
    }
    return replace(
        snapshot,
        schedules=schedules,
        overruns=overruns,
        row_runs=list(read_row_runs(bound, schedules)),
        registered_names=set(registry.jobs()),
        scheduled_names={registry.name_of(schedule.job_class) for schedule in declared},
    )


def _add_baseline(snapshot: Snapshot, driver: Driver, notes: NoteAccess) -> Snapshot:
    has_failures = any(stats.causes for stats in snapshot.recent.values())
    if not has_failures and not has_long_runs(snapshot.supervisors):
        return snapshot
    return replace(
        snapshot,
        hours=read_stats(notes, since=snapshot.now - 24 * HOUR, span=HOUR),
        deployed_ago=deployed_ago(snapshot.supervisors, notes, now=snapshot.now),
        # The leader groups failed jobs just before it checks for findings.
        causes=read_causes(driver, with_latest=False) if has_failures else [],
    )


def _add_outcomes(snapshot: Snapshot, driver: Driver, outcomes: LastOutcomes) -> Snapshot:
    since = outcomes.known_since
    names = [name for name, last in outcomes.by_name.items() if last.failed_at > max(last.succeeded_at, since)]
    failures = read_failures_by_name(driver, names, limit=_FAILURES_PER_NAME)
    return replace(
        snapshot,
        outcomes=dict(outcomes.by_name),
        outcomes_since=since,
        latest_failures=failures,
        discarded=outcomes.discarded,
    )
