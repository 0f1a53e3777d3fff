"""Detects job names that have been due, and have not succeeded since."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from ...app_state import BoundConnection
from ...driver import Driver, StoresFailedJobs, history
from ...driver.envelope import Event
from ...driver.holds import hold_of
from ...driver.stored import State, StoredJob
from ..findings import UNSUCCESSFUL, Finding
from ..formatting import duration
from ..notes.last_outcomes import LastOutcomes, NameOutcomes
from ..notes.stats import HOUR
from ..queues import QueueStatus
from .stalls import JobSample

# This many jobs in a row must fail or expire to be reported without the grace period, which is in seconds.
_IN_A_ROW, _GRACE = 3, HOUR

# Expired jobs leave nothing for an operator to delete. Unless they are scheduled, they count for this many seconds.
_REPORT_EXPIRED_FOR = 48 * HOUR


class _Setback(NamedTuple):
    """Evidence that a job was due at `since` and did not succeed. `lost` counts the jobs that will not run again.

    `is_truncated` means that the pending job's history is full, so that `since` must be remembered.
    """

    since: float
    queue: str
    cause: str
    advice: str
    lost: int = 0
    pending_id: str = ""
    is_truncated: bool = False


def check_successes(
    bound: BoundConnection,
    outcomes: LastOutcomes,
    *,
    sample: JobSample,
    queues: Sequence[QueueStatus],
    others: Sequence[Finding],
    now: float,
    is_leader: bool,
) -> list[Finding]:
    """Return an alert for each registered job name that is overdue for a success, and mark it in `outcomes`.

    A name is omitted while one of the `others` explains its problem.
    """
    registry, late_after = bound.state.registry, bound.state.config.queue_is_late_after
    scheduled = {registry.name_of(schedule.job_class) for schedule in bound.state.schedules(bound.name)}
    pending = _find_pending(sample, outcomes, paused={queue.name for queue in queues if queue.is_paused}, now=now)
    suspects = {name for name, last in outcomes.by_name.items() if last.is_suspect}
    failing = {one.job_name for one in others if one.kind in ("failing-attempts", "new-failure", "rising-failure")}
    registered, findings = registry.jobs(), []
    explained = {one.job_name for one in others}
    for name in sorted({*suspects, *pending}):
        if name in explained and not is_leader:  # only the leader has to remember it
            continue
        last = outcomes.by_name[name]
        after = max(last.succeeded_at, outcomes.known_since)
        setbacks = [*_find_failed(bound.driver, name, after)] if last.failed_at > after else []
        if last.expired and (name in scheduled or now - last.last_expired_at < _REPORT_EXPIRED_FOR):
            advice = "Add workers to its queue, or increase its `expires`."
            cause = "its jobs expire before they run"
            setbacks.append(_Setback(last.first_expired_at, last.expired_queue, cause, advice, last.expired))
        if name in pending:
            setbacks.append(pending[name])
        if not setbacks or name not in registered:
            outcomes.by_name[name] = NameOutcomes(last.succeeded_at)
            continue
        first, lost = setbacks[0], sum(setback.lost for setback in setbacks)
        waited, threshold = now - max(after, min(setback.since for setback in setbacks)), late_after(first.queue)
        is_overdue = waited > _GRACE + threshold or (lost >= _IN_A_ROW and now - after > threshold)
        last.is_reported = last.is_reported or is_overdue or name in failing
        if last.is_reported or setbacks[-1].is_truncated:
            last.pending_id, last.pending_since = setbacks[-1].pending_id, setbacks[-1].since
        if last.is_reported and name not in explained:
            findings.append(_describe(name, first, last, now=now))
    return findings


def _find_failed(driver: Driver, name: str, after: float) -> Iterator[_Setback]:
    for job in driver.failed(name=name, limit=_IN_A_ROW) if isinstance(driver, StoresFailedJobs) else ():
        if job.failed_at > after:
            # Use only the error type, because the message may contain a job's arguments.
            cause = f"it failed permanently with {job.error.type.rpartition('.')[2]}"
            advice = "`flask jobs failed` lists its jobs. Retry them once the cause is fixed, or forget them."
            yield _Setback(job.failed_at, job.envelope.queue, cause, advice, lost=1)


def _find_pending(
    sample: JobSample, outcomes: LastOutcomes, *, paused: Collection[str], now: float
) -> dict[str, _Setback]:
    """Return the oldest setback of a queued job, by name. A running job counts only if it was noted before."""
    sampled = [job for job in sample.jobs(lambda job: now - job.since > _GRACE) if job.state is not State.RESERVED]
    noted = [sample.driver.find(last.pending_id) for last in outcomes.by_name.values() if last.pending_id]
    jobs = [job for job in (*sampled, *noted) if job is not None and job.envelope.queue not in paused]
    setbacks = [(setback, job.name) for job in jobs if (setback := _find_setback(job, outcomes.by_name[job.name]))]
    return {name: setback for setback, name in sorted(setbacks, reverse=True)}


def _find_setback(job: StoredJob, last: NameOutcomes) -> _Setback | None:
    """Describe the job's attempts since its last checkpoint, wait or manual retry."""
    newest_first = reversed(job.history)
    entries = [*takewhile(lambda one: one.event is not Event.RETRIED and not history.has_paused([one]), newest_first)]
    if not entries:
        return None
    latest, hold = entries[0], hold_of(entries[0])
    if history.failing_since(job.history):
        cause = "its attempts fail, and it is waiting to retry"
    elif latest.event is Event.RELEASED and latest.seconds is None and hold is None:
        cause = "it is waiting for a rate limit"
    elif len(entries) >= _IN_A_ROW:  # fewer releases are a deliberate delay
        cause = "its attempts keep being released" if hold is None else hold.value
    else:
        return None
    advice = f"`flask jobs explain {job.envelope.id}` shows the history of one of its jobs."
    is_truncated = len(entries) >= history.ENTRIES
    since = last.pending_since if is_truncated and last.pending_id == job.envelope.id else entries[-1].at
    return _Setback(since, job.envelope.queue, cause, advice, pending_id=job.envelope.id, is_truncated=is_truncated)


def _describe(name: str, setback: _Setback, last: NameOutcomes, *, now: float) -> Finding:
    title = f"{name} is not succeeding"
    problem = f"{title}: {setback.cause}."
    if last.succeeded_at:
        problem += f" It last succeeded {duration(now - last.succeeded_at)} ago."
    return Finding(UNSUCCESSFUL, problem, setback.advice, name, title=title, job_name=name)
