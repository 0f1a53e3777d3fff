"""Detects partitions in which jobs wait behind a failed job."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import groupby
from operator import attrgetter

from ...driver import Driver
from ...driver.operator_capabilities import FindsStoppedPartitions
from ...driver.stored import StoppedPartition
from ..findings import Finding
from ..formatting import relative
from ..notes.kinds import STOPPED_PARTITIONS, NoteAccess
from .snapshot import Snapshot

SCANNED = 1_000
"""Above this many jobs waiting in partitions, the dashboard and CLI reuse the leader's latest scan."""

# The number of findings that fit into one note.
_MAX_FINDINGS = 50


def add_stopped_partitions(snapshot: Snapshot, driver: Driver, notes: NoteAccess, *, is_leader: bool) -> Snapshot:
    """Read the stopped partitions, or the leader's findings about them."""
    if not _count_waiting(snapshot) or not isinstance(driver, FindsStoppedPartitions):
        return snapshot
    if _count_waiting(snapshot) > SCANNED and not is_leader:
        for note in notes.newest(STOPPED_PARTITIONS, limit=1):
            with suppress(ValueError, TypeError):  # written by a different release
                return replace(snapshot, noted_partitions=[Finding(**fields) for fields in json.loads(note.text)])
    return replace(snapshot, stopped_partitions=driver.stopped_partitions())


def check_partitions(snapshot: Snapshot) -> list[Finding]:
    """Return one alert for each queue and job name that blocks partitions. Its subject is the job that failed first."""
    stopped = sorted(snapshot.stopped_partitions, key=attrgetter("queue", "name", "failed_at", "job_id"))
    findings = [_describe([*group], snapshot.now) for _, group in groupby(stopped, attrgetter("queue", "name"))]
    return [*snapshot.noted_partitions, *findings[:_MAX_FINDINGS]]


def save_partitions(snapshot: Snapshot, notes: NoteAccess) -> None:
    """Store the leader's findings, if the scan is too expensive for other processes."""
    if _count_waiting(snapshot) > SCANNED:
        # Defaults are omitted, because earlier releases reject fields that they do not know.
        rows = [{field: value for field, value in asdict(one).items() if value} for one in check_partitions(snapshot)]
        notes.write_if_possible(STOPPED_PARTITIONS, {"latest": json.dumps(rows)})


def _count_waiting(snapshot: Snapshot) -> int:
    return sum(queue.size.waiting for queue in snapshot.queues)


def _describe(stopped: Sequence[StoppedPartition], now: float) -> Finding:
    first = stopped[0]
    total = sum(partition.waiting for partition in stopped)
    jobs = "1 job is" if first.waiting == 1 else f"{first.waiting:,} jobs are"
    title = f"Stopped partition in queue {first.queue}"
    problem = f"{jobs} blocked by {first.name}, which failed {relative(min(first.failed_at, now - 1), now)}."
    if len(stopped) > 1:
        title = f"{len(stopped):,} stopped partitions in queue {first.queue}"
        problem += f" In total, {total:,} jobs are blocked in {len(stopped):,} partitions."
    advice = f"Retry it with `flask jobs retry {first.job_id}`, or delete it with `flask jobs forget`."
    return Finding("stopped-partition", problem, advice, first.job_id, title=title, affected=total, job_name=first.name)
