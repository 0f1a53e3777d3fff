"""Detects partitions in which jobs wait behind a failed job."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from itertools import groupby
from operator import attrgetter

from ...driver import Driver, Inspectable, StoresFailedJobs
from ...driver.operator_capabilities import FindsStoppedPartitions
from ...driver.stored import StoppedPartition
from ..findings import Finding
from ..formatting import relative
from ..notes.kinds import STOPPED_PARTITIONS, NoteStore
from ..queues import QueueStatus, read_queues

SCANNED = 1_000
"""Above this many jobs waiting in partitions, the dashboard and CLI reuse the leader's latest scan."""

# The number of findings that fit into one note.
_MAX_FINDINGS = 50


def check_partitions(
    driver: Driver, queues: Sequence[QueueStatus], notes: NoteStore, *, now: float, is_leader: bool
) -> list[Finding]:
    """Return one alert for each queue and job name that blocks partitions. Its subject is the job that failed first."""
    waiting = sum(queue.size.waiting for queue in queues)
    if not waiting or not isinstance(driver, FindsStoppedPartitions):
        return []
    if waiting > SCANNED and not is_leader:
        for note in notes.newest(STOPPED_PARTITIONS, limit=1):
            with suppress(ValueError, TypeError):  # written by a different release
                return [Finding(**fields) for fields in json.loads(note.text)]
    stopped = sorted(driver.stopped_partitions(), key=attrgetter("queue", "name", "failed_at", "job_id"))
    findings = [_describe([*group], now) for _, group in groupby(stopped, attrgetter("queue", "name"))][:_MAX_FINDINGS]
    if waiting > SCANNED and is_leader:
        # Defaults are omitted, because earlier releases reject fields that they do not know.
        rows = [{field: value for field, value in asdict(finding).items() if value} for finding in findings]
        notes.write_if_possible(STOPPED_PARTITIONS, {"latest": json.dumps(rows)})
    return findings


def check_queue_partitions(driver: Inspectable, queue: QueueStatus, *, now: float) -> list[Finding]:
    """Return the alerts for one queue, if it has blocked partitions."""
    if not queue.size.waiting or not isinstance(driver, StoresFailedJobs):
        return []
    # A scan covers the whole store, so whether to reuse the leader's result depends on the sizes of all queues.
    findings = check_partitions(driver, read_queues(driver), NoteStore(driver), now=now, is_leader=False)
    return [
        finding
        for finding in findings
        if finding.subject and (job := driver.find_failed(finding.subject)) and job.envelope.queue == queue.name
    ]


def _describe(stopped: Sequence[StoppedPartition], now: float) -> Finding:
    first, total = stopped[0], sum(partition.waiting for partition in stopped)
    jobs = "1 job is" if first.waiting == 1 else f"{first.waiting:,} jobs are"
    title = f"Stopped partition in queue {first.queue}"
    problem = f"{jobs} blocked by {first.name}, which failed {relative(min(first.failed_at, now - 1), now)}."
    if len(stopped) > 1:
        title = f"{len(stopped):,} stopped partitions in queue {first.queue}"
        problem += f" In total, {total:,} jobs are blocked in {len(stopped):,} partitions."
    advice = f"Retry it with `flask jobs retry {first.job_id}`, or delete it with `flask jobs forget`."
    return Finding("stopped-partition", problem, advice, first.job_id, title=title, affected=total, job_name=first.name)
