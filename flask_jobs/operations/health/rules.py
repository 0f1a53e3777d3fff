"""Applies every rule to a snapshot."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial

from ..findings import Finding, worst_first
from ..formatting import duration
from ..notes.heartbeats import check_heartbeats
from ..notes.last_outcomes import NameOutcomes
from ..queues import check_queues
from ..schedules import check_schedules
from .anomalies import check_anomalies
from .attempts import check_attempts
from .availability import compare_clocks
from .failures import join_by_error
from .partitions import check_partitions
from .schedule_rows import check_rows
from .snapshot import Snapshot
from .stalls import check_dropped_runs, check_outages, check_stalls, has_stranded_jobs
from .successes import check_successes


def assess(snapshot: Snapshot) -> tuple[list[Finding], Mapping[str, NameOutcomes]]:
    """Return the findings, worst first, and the outcomes that the leader must remember for the next check."""
    supervisors = snapshot.supervisors
    has_late_jobs = partial(has_stranded_jobs, snapshot)
    findings = [
        *check_progress(snapshot),
        *check_heartbeats(supervisors, retry_after=snapshot.connection.retry_after, has_late_jobs=has_late_jobs),
        *check_schedules(snapshot.schedules, has_workers=any(not report.is_silent for report in supervisors)),
        *check_anomalies(snapshot),
        *check_partitions(snapshot),
        *_check_discarded(snapshot),
        *snapshot.store_findings,
        *compare_clocks(snapshot.connection.name, store=snapshot.now, host=snapshot.host_time),
    ]
    unsuccessful, outcomes = check_successes(snapshot, findings)
    findings += unsuccessful
    findings += check_rows(snapshot, findings)
    return join_by_error(worst_first(findings)), outcomes


def check_progress(snapshot: Snapshot) -> list[Finding]:
    """Return the alerts for jobs that are late, stalled or failing."""
    return [
        *check_queues(snapshot.diagnosed_queues, late_after=snapshot.late_after, rates=snapshot.rates),
        *check_outages(snapshot),
        *check_stalls(snapshot),
        *check_dropped_runs(snapshot),
        *check_attempts(snapshot),
    ]


def _check_discarded(snapshot: Snapshot) -> Iterator[Finding]:
    for name, at in snapshot.discarded.items():
        title = f"{name} jobs are being lost"
        ago = duration(max(snapshot.now - at, 1.0))
        problem = f"{title}: the transaction that dispatched them was not committed. The latest was {ago} ago."
        advice = (
            "Add the missing commit(), or call rollback() to drop the jobs. The app's log names the endpoint or job."
        )
        yield Finding("discarded-jobs", problem, advice, name, title=title)
