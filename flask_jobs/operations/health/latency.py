"""Looks up why a queue has high latency. This is too expensive to do for every queue."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from ...app_state import BoundConnection
from ...driver import RunsLines
from ...driver.stored import StoredLine
from ...errors import CapabilityMissing
from ...execution.attempt_log import DONE
from ..locks import find_locks
from ..notes.heartbeats import SupervisorReport
from ..notes.kinds import NoteAccess
from ..notes.load_errors import read_load_errors
from ..notes.stats import MINUTE, Stats, sum_stats
from ..queues import QueueStatus, served_queues

# How many of a queue's oldest lines are checked.
_MAX_LINES = 5


def diagnose_queues(
    bound: BoundConnection,
    queues: Sequence[QueueStatus],
    *,
    supervisors: Sequence[SupervisorReport],
    minutes: Mapping[float, Stats],
    notes: NoteAccess,
    now: float,
) -> list[QueueStatus]:
    """Return the queues with the causes of their latency. Time in a line that advances does not count as latency.

    A queue in which the lines of several job names have stalled is returned once for each name.
    """
    late_after = bound.state.config.queue_is_late_after
    overdue = [queue for queue in queues if queue.is_overdue(late_after(queue.name)) and not queue.is_paused]
    errors = read_load_errors(notes) if overdue else []
    has_late_line = any(queue.line is not None and queue.waiting > late_after(queue.name) for queue in overdue)
    lines = bound.require(RunsLines).lines(limit=_MAX_LINES) if has_late_line else []

    def diagnose(queue: QueueStatus) -> list[QueueStatus]:
        error = next((error for error in errors if error.concerns(queue.name)), None)
        queue, threshold = replace(queue, load_error=error), late_after(queue.name)
        if queue.waiting <= threshold:
            return [queue]
        if queue.is_served and queue.name not in served_queues(supervisors):  # standalone workers send no heartbeats
            with suppress(Exception):  # the app's callback may work only in a worker
                queue = replace(queue, is_in_maintenance=bool(bound.state.config.maintenance()))
        recent = sum_stats(stats for begins, stats in minutes.items() if begins + MINUTE > now - threshold)
        queue = replace(queue, busiest=_find_busiest(queue.name, supervisors, recent))
        if queue.line is None:
            return [queue]
        late = [line for line in lines if line.line.queue == queue.name and now - line.since > threshold]
        stalled: dict[str, QueueStatus] = {}
        for line in sorted(late, key=lambda line: line.since):
            holders = _find_holders(bound, line)
            if not is_advancing(line, holders, supervisors=supervisors, recent=recent, within=threshold):
                status = replace(queue, line=line, holders=holders, waiting=now - line.since)
                stalled.setdefault(line.next_job.name, status)
        return [*stalled.values()] or [replace(queue, line=None, waiting=queue.ready_waiting)]

    diagnosed = {queue.name: diagnose(queue) for queue in overdue}
    return [status for queue in queues for status in diagnosed.get(queue.name, [queue])]


def is_advancing(
    line: StoredLine, holders: Sequence[str], *, supervisors: Sequence[SupervisorReport], recent: Stats, within: float
) -> bool:
    """Whether a job of this line has started or made progress in the last `within` seconds. False if unknown."""
    queue = line.line.queue
    name = line.next_job.name
    if queue not in served_queues(supervisors):
        return False
    running = [(job, job.quiet_seconds + one.seconds_ago <= within) for one in supervisors for job in one.jobs]
    are_active = {job.id: is_active for job, is_active in running if job.id in holders}
    if any(are_active.values()):
        return True
    if holders and are_active.keys() == set(holders):
        return False
    # The lock has changed hands since the last heartbeat, or is in another store. Judge by the jobs of the same name.
    alike = [is_active for job, is_active in running if (job.queue, job.name) == (queue, name)]
    if not holders and not all(alike):
        return False
    return any(alike) or recent.total(queue=queue, name=name).outcomes[DONE] > 0


def _find_holders(bound: BoundConnection, line: StoredLine) -> list[str]:
    try:
        return [lock.slot.job_id for lock in find_locks(bound, line.line.key)]
    except CapabilityMissing:
        return []


def _find_busiest(queue: str, supervisors: Sequence[SupervisorReport], recent: Stats) -> tuple[str, str] | None:
    """Return the queue and name of the jobs that take more than half of the time of this queue's workers."""
    serving = [report for report in supervisors if queue in report.queues and not report.is_silent]
    shared_queues = served_queues(serving)
    seconds: defaultdict[tuple[str, str], float] = defaultdict(float)
    for its_queue, name, stats in recent:
        if its_queue in shared_queues:
            seconds[its_queue, name] += stats.runs.seconds
    for report in serving:
        for job in report.jobs:
            seconds[job.queue, job.name] += job.seconds
    total = sum(seconds.values())
    return next((jobs for jobs, taken in seconds.items() if 2 * taken > total), None)
