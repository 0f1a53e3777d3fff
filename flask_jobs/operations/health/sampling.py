"""Reads a bounded sample of the jobs that may be stalled or failing, and the jobs that they wait for."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from ...driver import Inspectable, history
from ...driver.holds import lock_holder
from ...driver.lookups import look_up_jobs
from ...driver.operator_capabilities import FindsStoppedPartitions
from ...driver.stored import State, StoredJob
from ..jobs.browsing import PAGE, listed_jobs
from ..notes.kinds import (
    NoteAccess,
)
from ..notes.postponed import read_postponed
from .attempts import find_failing_names
from .snapshot import PartitionHead, Snapshot
from .stalls import find_dropped_ticks
from .successes import GRACE

# The maximum number of jobs that one check looks up for each rule, and the maximum number of partitions.
_MAX_LOOKUPS = 20
_MAX_PARTITIONS = 5


def add_jobs(snapshot: Snapshot, driver: Inspectable, notes: NoteAccess) -> Snapshot:
    """Read the sampled jobs, the related jobs and the partition heads."""
    queues = snapshot.queues
    threshold = min((snapshot.late_after(queue.name) for queue in queues if not queue.is_paused), default=0.0)
    first = _read_page(driver, State.DELAYED, [queue.name for queue in queues if queue.size.delayed])
    noted = _find_stored(driver, _choose_postponed(snapshot, notes, first, threshold=threshold))
    names = {queue.name for queue in queues}
    sampled = [*first, *(job for job in noted.values() if job.envelope.queue in names)]
    with_partitions = [queue.name for queue in queues if queue.size.waiting and not queue.is_paused]
    waiting = _read_page(driver, State.WAITING, with_partitions)
    followers = [job for job in waiting if snapshot.now - job.pushed_at > threshold]
    return replace(
        snapshot,
        sampled_jobs=sampled,
        related_jobs=_find_stored(driver, set(_list_related(snapshot, sampled, threshold=threshold))),
        partition_heads=list(_read_heads(driver, sampled, followers)),
    )


def _choose_postponed(
    snapshot: Snapshot, notes: NoteAccess, known: Sequence[StoredJob], *, threshold: float
) -> set[str]:
    if not any(queue.size.delayed or queue.size.ready or queue.size.reserved for queue in snapshot.queues):
        return set()
    known_ids = {job.envelope.id for job in known}
    failing = find_failing_names(snapshot)
    noted = (job for job in read_postponed(notes, now=snapshot.now) if job.id not in known_ids)
    oldest_first = sorted(noted, key=lambda job: job.since)
    retries = [job for job in oldest_first if job.is_retry]
    wanted = (
        [job.id for job in oldest_first if snapshot.now - job.since > min(threshold, GRACE)],
        [job.id for job in retries if job.name in failing],
        [job.id for job in retries] if find_dropped_ticks(snapshot.schedules) else [],
    )
    return {job_id for ids in wanted for job_id in list(dict.fromkeys(ids))[:_MAX_LOOKUPS]}


def _list_related(snapshot: Snapshot, sampled: Sequence[StoredJob], *, threshold: float) -> Iterator[str]:
    releases = (job.history[-1] for job in sampled if job.history)
    yield from filter(None, (lock_holder(entry) for entry in releases if snapshot.now - entry.at > threshold))
    for report in snapshot.supervisors:
        if report.is_silent and report.seconds_ago < snapshot.connection.retry_after:
            yield from (job.id for job in report.jobs)
    yield from (last.pending_id for last in (snapshot.outcomes or {}).values() if last.pending_id)


def _read_heads(
    driver: Inspectable, sampled: Sequence[StoredJob], followers: Sequence[StoredJob]
) -> Iterator[PartitionHead]:
    if not isinstance(driver, FindsStoppedPartitions):
        return
    oldest = {job.envelope.partition.number: job for job in reversed(followers) if job.envelope.partition}
    followed_since = {}
    for follower in sorted(oldest.values(), key=lambda job: job.pushed_at)[:_MAX_PARTITIONS]:
        if (place := (driver.find(follower.envelope.id) or follower).line) is not None:
            followed_since[place.first] = follower.pushed_at
    failing = {job.envelope.id: job for job in sampled if history.failing_since(job.history)}
    for job_id, head in (failing | _find_stored(driver, followed_since)).items():
        is_queued = head.state is State.READY  # the latency of its queue covers that
        if head.envelope.partition and not is_queued:
            yield PartitionHead(head, driver.waiting_behind(head.envelope), followed_since.get(job_id))


def _find_stored(driver: Inspectable, job_ids: Collection[str]) -> dict[str, StoredJob]:
    return {job_id: job for job_id, job in look_up_jobs(driver, job_ids).jobs.items() if isinstance(job, StoredJob)}


def _read_page(driver: Inspectable, state: State, queues: Sequence[str]) -> list[StoredJob]:
    if not queues:
        return []
    rows = listed_jobs(
        driver,
        queue=queues[0] if len(queues) == 1 else None,
        state=state,
        after=None,
        limit=PAGE,
        convert=lambda job: {"id": job.envelope.id, "job": job},
        names=queues,
    )
    return [row["job"] for row in rows]
