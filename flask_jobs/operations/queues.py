"""The size, latency and workers of a connection's queues, and the alerts derived from them."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from types import MappingProxyType

from ..driver import Driver, Inspectable, KeepsLocks, Pausable, RunsLines
from ..driver.envelope import queued_since
from ..driver.operator_capabilities import FindsStoppedPartitions
from ..driver.stored import Sizes, State, StoredJob, StoredLine
from .findings import Finding
from .formatting import duration
from .notes.audit_log import Action, latest_pauses
from .notes.heartbeats import DATABASE_LOCK_ADVICE, RunningJob, SupervisorReport, WorkerReport
from .notes.kinds import store_time
from .notes.load_errors import LoadError
from .notes.queue_marks import served
from .notes.queue_sizes import QueueRates, measure_queues
from .notes.stats import OTHERS, Stats

UNSERVED_AFTER = 60.0
"""The latency in seconds at which a queue without workers raises an alert. The delay gives workers time to restart."""

DRAINING_AFTER = 3.0
"""The latency in seconds at which a queue raises an alert if all of its workers are shutting down."""

PAUSED_AFTER = 3_600.0
"""The latency in seconds at which a paused queue raises an alert."""

# Minimum similarity of a suggested queue name, from 0 to 1. "hihg" and "high" score 0.75.
_MIN_SIMILARITY = 0.7

# How many ready jobs to read when looking for the oldest. Jobs are sorted by id, which may differ from due order.
_READ_JOBS = 20


@dataclass(frozen=True, slots=True)
class Pause:
    """A pause on a queue. `until` is a timestamp, or None if the pause lasts until the queue is resumed.

    `by` says who paused the queue and why. It is empty if that is unknown.
    """

    until: float | None = None
    by: str = ""


@dataclass(frozen=True, slots=True)
class QueueStatus:
    """The state of one queue.

    `waiting` is the seconds since the oldest job became due, or 0. It decides whether the queue is late, so it leaves
    out `partition_waiting`, the longest current wait in a partition. `is_served` indicates whether a live
    worker serves the queue, and is None if the driver cannot tell. `paused_until` is None for an indefinite pause.
    `paused_by` says who paused the queue and why, if known. `has_paused_workers` is true if all of the queue's workers
    are paused, and `has_draining_workers` if some are finishing their last jobs. If the queue has no workers, `similar`
    suggests a similarly named queue that does. `line` is the queue's oldest line, if it determines the latency,
    and `holders` are the jobs that hold its lock. `is_in_maintenance` and `is_unresponsive` refer to all workers.
    `ready_waiting` is the latency without `line`. `has_exiting_workers` is true during a brief shutdown.
    `blocked_jobs` occupy the queue's workers while they wait for a database lock. `lock_wait` describes such a wait of
    any of its workers. `busiest` is the queue and name of the jobs that take most of their time.
    """

    name: str
    size: Sizes
    waiting: float = 0.0
    is_served: bool | None = None
    is_paused: bool = False
    paused_until: float | None = None
    has_paused_workers: bool = False
    paused_by: str = ""
    similar: str | None = None
    has_draining_workers: bool = False
    line: StoredLine | None = None
    holders: Sequence[str] = ()
    is_in_maintenance: bool = False
    is_unresponsive: bool = False
    ready_waiting: float = 0.0
    has_exiting_workers: bool = False
    blocked_jobs: Sequence[RunningJob] = ()
    load_error: LoadError | None = None
    busiest: tuple[str, str] | None = None
    lock_wait: str = ""
    partition_waiting: float | None = None

    def is_overdue(self, late_after: float) -> bool:
        """Whether the oldest job is late, or has waited for longer than workers take to restart."""
        return self.waiting >= UNSERVED_AFTER or self.waiting > late_after

    @property
    def latency(self) -> float:
        """The seconds for which the oldest job has been due, whether in the queue, a line or a partition."""
        return max(self.waiting, self.partition_waiting or 0.0)

    @property
    def has_due_jobs(self) -> bool:
        """Whether any job is due, either in the queue or in a line."""
        return bool(self.size.ready) or self.line is not None

    @property
    def has_latency(self) -> bool:
        """Whether any job is due, or in a partition."""
        return self.has_due_jobs or self.partition_waiting is not None


def read_queues(
    driver: Inspectable,
    also: Collection[str] = (),
    supervisors: Sequence[SupervisorReport] = (),
    levels: Mapping[float, Mapping[str, Sizes]] | None = None,
) -> list[QueueStatus]:
    """Read every queue that has jobs or workers, is paused, or is listed in `also`. The result is sorted by name.

    If the result of `recent_queue_sizes()` is already available, pass it as `levels`.
    """
    return _read(driver, sorted({*driver.queues(), *also, *served_queues(supervisors)}), supervisors, levels)


def read_queue(driver: Inspectable, queue: str, supervisors: Sequence[SupervisorReport] = ()) -> QueueStatus:
    """Read the state of one queue."""
    (status,) = _read(driver, [queue], supervisors)
    return status


def _read(
    driver: Inspectable,
    queues: Sequence[str],
    supervisors: Sequence[SupervisorReport],
    levels: Mapping[float, Mapping[str, Sizes]] | None = None,
) -> list[QueueStatus]:
    paused = read_pauses(driver)
    draining = {queue for one in supervisors if one.is_draining and not one.is_silent for queue in one.queues}
    live = [report for report in supervisors if not report.is_silent]
    exiting = {queue for report in live if report.is_exiting_soon for queue in report.queues}
    blocked = [(job, report.queues) for report in live for job in report.jobs if job.waits_for_database_lock]
    lock_waits = {
        queue: worker.lock_wait
        for report in live
        for worker in report.workers
        if worker.lock_wait
        for queue in report.queues
    }
    measured = measure_queues(driver, queues, levels)
    are_served = _are_served(driver, queues, supervisors)
    statuses = [
        QueueStatus(
            queue,
            size := driver.size(queue) if (level := measured[queue]) is None else level.sizes,
            waiting=level.oldest if level is not None else _longest_wait(driver, queue) if size.ready else 0.0,
            is_served=are_served[queue],
            is_paused=queue in paused,
            paused_until=paused[queue].until if queue in paused else None,
            has_paused_workers=_are_paused(supervisors, queue),
            has_draining_workers=queue in draining,
            has_exiting_workers=queue in exiting,
            blocked_jobs=tuple(job for job, its_queues in blocked if queue in its_queues),
            lock_wait=lock_waits.get(queue, ""),
            is_in_maintenance=_all_workers(supervisors, queue, lambda worker: worker.is_in_maintenance),
            is_unresponsive=_all_workers(supervisors, queue, lambda worker: worker.is_unresponsive),
            paused_by=paused[queue].by if queue in paused else "",
            similar=similar_queue(queue, served_queues(supervisors)) if are_served[queue] is False else None,
        )
        for queue in queues
    ]
    return _add_waiting_jobs(driver, statuses) if any(status.size.waiting for status in statuses) else statuses


def _add_waiting_jobs(driver: Driver, statuses: Sequence[QueueStatus]) -> list[QueueStatus]:
    """Add the time that jobs have spent in lines and partitions."""
    lines = {stored.line.queue: stored for stored in driver.lines(limit=1)} if isinstance(driver, RunsLines) else {}
    in_partitions = {status.name: _find_oldest_in_partitions(driver, status, lines) for status in statuses}
    now = store_time(driver) if lines or any(in_partitions.values()) else 0.0
    with_lines = (_with_line(status, lines.get(status.name), now) for status in statuses)
    return [_with_partition(status, in_partitions[status.name], now) for status in with_lines]


def _find_oldest_in_partitions(
    driver: Driver, status: QueueStatus, lines: Mapping[str, StoredLine]
) -> StoredJob | None:
    in_line = lines[status.name].waiting if status.name in lines else 0
    if status.size.waiting <= in_line or not isinstance(driver, FindsStoppedPartitions):
        return None
    return driver.oldest_in_partitions(status.name)


def _with_partition(status: QueueStatus, job: StoredJob | None, now: float) -> QueueStatus:
    if job is None:
        return status
    return replace(status, partition_waiting=max(0.0, now - queued_since(job.pushed_at, job.history)))


def _with_line(status: QueueStatus, line: StoredLine | None, now: float) -> QueueStatus:
    """Include the time that jobs have spent in line in the queue's latency."""
    if line is None or (waited := max(0.0, now - line.since)) < status.waiting:
        return status
    return replace(status, waiting=waited, line=line, ready_waiting=status.waiting)


def read_pauses(driver: Driver) -> Mapping[str, Pause]:
    """Return the paused queues, including who paused each queue and why."""
    paused = driver.paused() if isinstance(driver, Pausable) else {}
    actions = latest_pauses(driver) if paused else {}
    return {queue: Pause(until, _paused_by(actions.get(queue))) for queue, until in paused.items()}


def _paused_by(pause: Action | None) -> str:
    return "" if pause is None else f"{pause.who} ({pause.why})" if pause.why else pause.who


def check_queues(
    queues: Sequence[QueueStatus],
    *,
    late_after: Callable[[str], float],
    rates: Mapping[str, QueueRates] = MappingProxyType({}),
) -> list[Finding]:
    """Return the alerts for these queues, highest latency first.

    `late_after` returns a queue's latency threshold in seconds. `rates` are used to estimate when a backlog will clear.
    """
    longest_first = sorted(queues, key=lambda queue: -queue.waiting)
    found = [_check_queue(queue, late_after(queue.name), rates.get(queue.name)) for queue in longest_first]
    distinct: dict[tuple[str | None, str], Finding] = {}
    for finding in filter(None, found):
        distinct.setdefault((finding.subject, finding.cause), finding)
    return [*distinct.values()]


def _check_queue(queue: QueueStatus, late_after: float, rates: QueueRates | None) -> Finding | None:
    name = queue.name
    late = f"Queue {queue.name} is backed up"

    def finding(kind: str, title: str, advice: str, more: str = "", affected: int = queue.size.ready) -> Finding:
        problem = f"{title}: its oldest job has been due for {duration(queue.waiting)}.{more}"
        return Finding(kind, problem, advice, name, title=title, affected=affected)

    if queue.is_paused:
        by = f" by {queue.paused_by}" if queue.paused_by else ""
        advice = f"Resume it with `flask jobs resume {name}`."
        return None if queue.waiting < PAUSED_AFTER else finding("paused-queue", f"Queue {name} is paused{by}", advice)
    unserved = partial(finding, "unserved-queue")
    is_overdue = queue.is_overdue(late_after)
    if queue.load_error is not None and is_overdue:
        advice = "Fix that error, then restart `flask jobs work`. Its log has the traceback."
        return unserved(f"Workers of queue {name} cannot start", advice, f" {queue.load_error}")
    if queue.is_served is False and queue.has_exiting_workers:
        return None
    if queue.is_in_maintenance and queue.waiting > late_after:
        advice = "Turn JOBS_MAINTENANCE off. If it is a function, check the workers' log for its errors."
        return unserved(f"The workers of queue {name} are in maintenance mode and take no jobs", advice)
    if queue.is_unresponsive and is_overdue:
        title = f"All workers of queue {name} are unresponsive"
        if queue.lock_wait:
            advice = f"{DATABASE_LOCK_ADVICE} If it is a migration, let it finish. New workers would wait too."
            return unserved(title, advice, f" At least one is {queue.lock_wait}.")
        advice = "`flask jobs workers` shows their pids. Kill them, and their supervisor starts new ones."
        return unserved(title, advice)
    if queue.has_paused_workers and is_overdue:
        return unserved(f"All workers of queue {name} are paused", "Resume them with `flask jobs workers resume HOST`.")
    if queue.is_served is False and queue.has_draining_workers and queue.waiting >= DRAINING_AFTER:
        advice = "`flask jobs workers` shows the jobs they are waiting for. Start another worker, or stop those jobs."
        return unserved(f"All workers of queue {name} are shutting down and take no new jobs", advice)
    if queue.is_served is False and is_overdue:
        worker = f"a worker with `flask jobs work --queue {name}`."
        advice = f"Start {worker}"
        if queue.similar is not None:
            advice = f"Did you mean the queue {queue.similar!r}, which has workers? If not, start {worker}"
        return unserved(f"No worker serves queue {name}", advice)
    blocked = [job for job in queue.blocked_jobs if queue.line is None or job.id in queue.holders]
    if queue.waiting > late_after and blocked:
        job = max(blocked, key=lambda job: job.seconds)
        return finding("late-queue", late, DATABASE_LOCK_ADVICE, f" {job.name} (job {job.id}) is {job.lock_wait}.")
    if queue.waiting > late_after and queue.line is not None:
        line = queue.line.line
        count = queue.line.waiting
        job_name = queue.line.next_job.name
        jobs = "1 job is" if count == 1 else f"{count:,}{'+' * queue.line.has_more} jobs are"
        held = f", held by job {queue.holders[0]}" if queue.holders else ""
        in_line = f" {jobs} in line for a lock with a limit of {line.limit}{held}. The next is {job_name}."
        advice = (
            "`flask jobs locks` shows its holders. Stop any that is stuck with `flask jobs stop`; otherwise the jobs "
            "need to be faster, or the lock a higher limit or a narrower key."
        )
        return replace(finding("late-queue", late, advice, in_line, count), job_name=job_name, cause=job_name)
    if queue.waiting > late_after:
        advice = f"Start more workers, or look for slow jobs with `flask jobs list --queue {name} --state running`."
        cause = ""
        if queue.busiest is not None:
            busy_queue, job_name = queue.busiest
            cause = f" Its workers are mostly busy with {job_name} in queue {busy_queue}."
            if busy_queue != name:
                advice = f"Give it a worker of its own with `flask jobs work --queue {name}`."
        return finding("late-queue", late, advice, cause + _outlook(queue, rates))
    return None


def _outlook(queue: QueueStatus, rates: QueueRates | None) -> str:
    """Describe when the backlog will clear, or say that it is growing. Return an empty string if unknown."""
    if rates is None or (trend := rates.trend) is None:
        return ""
    if trend >= 0:
        return " The backlog is growing." if trend else " The backlog is not shrinking."
    return f" It will be empty in about {duration(queue.size.ready / -trend * 60)}."


def active_queues(minutes: Mapping[float, Stats]) -> set[str]:
    """Return the queues that appear in these statistics."""
    return {queue for stats in minutes.values() for queue, name, _ in stats if (queue, name) != (OTHERS, OTHERS)}


def served_queues(supervisors: Sequence[SupervisorReport]) -> set[str]:
    """Return the queues that these supervisors serve, ignoring unresponsive and draining supervisors."""
    return {queue for report in supervisors if not (report.is_silent or report.is_draining) for queue in report.queues}


def similar_queue(queue: str, known: Collection[str]) -> str | None:
    """Return the closest match for a misspelt queue name. Names that differ only in digits do not count as typos."""
    others = [name for name in known if _without_digits(name) != _without_digits(queue)]
    return next(iter(difflib.get_close_matches(queue, others, n=1, cutoff=_MIN_SIMILARITY)), None)


def _without_digits(name: str) -> str:
    return re.sub(r"\d+", "", name)


def _are_served(
    driver: Driver, queues: Sequence[str], supervisors: Sequence[SupervisorReport]
) -> Mapping[str, bool | None]:
    reported = served_queues(supervisors)
    # Standalone workers and workers from earlier releases send no heartbeat. They only mark their queues as served.
    others = [queue for queue in queues if queue not in reported]
    marked = served(driver.store, others) if isinstance(driver, KeepsLocks) else None
    return dict.fromkeys(reported, True) | {queue: None if marked is None else queue in marked for queue in others}


def _are_paused(supervisors: Sequence[SupervisorReport], queue: str) -> bool:
    of_queue = [report.is_paused for report in supervisors if queue in report.queues and not report.is_silent]
    return bool(of_queue) and all(of_queue)


def _all_workers(supervisors: Sequence[SupervisorReport], queue: str, test: Callable[[WorkerReport], bool]) -> bool:
    workers = [worker for one in supervisors if queue in one.queues and not one.is_silent for worker in one.workers]
    return bool(workers) and all(map(test, workers))


def _longest_wait(driver: Inspectable, queue: str) -> float:
    now = store_time(driver)
    jobs = driver.jobs(queue, state=State.READY, limit=_READ_JOBS)
    return max([0.0, *(now - _due_since(job) for job in jobs)])


def _due_since(job: StoredJob) -> float:
    """Return when a ready job became due. This is the expiry of its lease or delay, or the time it was last queued."""
    if job.leased_until is not None:
        return job.leased_until
    if job.due is not None:
        return job.due
    return queued_since(job.pushed_at, job.history)
