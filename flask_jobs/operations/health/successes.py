"""Detects job names that have been due, and have not succeeded since."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import NamedTuple

from ...driver import history
from ...driver.envelope import Event
from ...driver.holds import OUTAGES, hold_of, pause_of_release
from ...driver.stop_requests import was_stopped
from ...driver.stored import State, StoredJob
from ..findings import UNSUCCESSFUL, Finding
from ..formatting import duration
from ..notes.last_outcomes import NameOutcomes
from ..notes.stats import HOUR
from .failures import IN_A_ROW, advise_on_circuit, is_deliberate, key_of_circuit, key_of_error, latest_error, name_error
from .snapshot import Snapshot

GRACE = HOUR
"""The seconds for which a job may be unsuccessful, unless several in a row fail or expire."""

# A job may wait for a daily quota, and a day can have 25 hours.
_QUOTA_GRACE = 25 * HOUR

# Expired jobs leave nothing for an operator to delete. Unless they are scheduled, they count for this many seconds.
_REPORT_EXPIRED_FOR = 48 * HOUR


class _Setback(NamedTuple):
    """Evidence that a job was due at `since` and did not succeed. `lost` counts the jobs that will not run again.

    `is_truncated` means that the pending job's history is full, so that `since` must be remembered. The setback
    is reported after `grace` seconds.
    """

    since: float
    queue: str
    cause: str
    advice: str
    lost: int = 0
    pending_id: str = ""
    is_truncated: bool = False
    grace: float = GRACE
    may_be_intended: bool = False
    error_key: str = ""


def check_successes(snapshot: Snapshot, others: Sequence[Finding]) -> tuple[list[Finding], dict[str, NameOutcomes]]:
    """Return an alert for each registered job name that is overdue for a success, and the outcomes to remember.

    A name is omitted while one of the `others` explains its problem.
    """
    if snapshot.outcomes is None:
        return [], {}
    outcomes = dict(snapshot.outcomes)
    now = snapshot.now
    findings = []
    pending = _find_pending(snapshot, outcomes)
    failing = {one.job_name for one in others if one.kind in ("failing-attempts", "new-failure", "rising-failure")}
    explained = {one.job_name for one in others}
    for name in sorted({*pending, *(name for name, last in outcomes.items() if last.is_suspect)}):
        last = outcomes[name] = replace(outcomes.get(name, NameOutcomes()))
        after = max(last.succeeded_at, snapshot.outcomes_since)
        setbacks = [*_find_failed(snapshot, name, after), *_find_expired(snapshot, name, last)]
        if name in pending:
            setbacks.append(pending[name])
        if not setbacks or name not in snapshot.registered_names:
            outcomes[name] = NameOutcomes(last.succeeded_at)
            continue
        last.is_reported = last.is_reported or name in failing or _is_overdue(snapshot, setbacks, after)
        if last.is_reported or setbacks[-1].is_truncated:
            last.pending_id, last.pending_since = setbacks[-1].pending_id, setbacks[-1].since
        if last.is_reported and name not in explained:
            worst = min(setbacks, key=lambda setback: setback.may_be_intended)
            findings.append(_describe(name, worst, last, now=now))
    return findings, outcomes


def _is_overdue(snapshot: Snapshot, setbacks: Sequence[_Setback], after: float) -> bool:
    now = snapshot.now
    threshold = snapshot.late_after(setbacks[0].queue)
    if sum(setback.lost for setback in setbacks) >= IN_A_ROW and now - after > threshold:
        return True
    return any(now - max(after, setback.since) > setback.grace + threshold for setback in setbacks)


def _find_expired(snapshot: Snapshot, name: str, last: NameOutcomes) -> Iterator[_Setback]:
    if last.expired and (name in snapshot.scheduled_names or snapshot.now - last.last_expired_at < _REPORT_EXPIRED_FOR):
        cause = "its jobs expire before they run"
        advice = "Add workers to its queue, or increase its `expires`."
        yield _Setback(last.first_expired_at, last.expired_queue, cause, advice, last.expired)


def _find_failed(snapshot: Snapshot, name: str, after: float) -> Iterator[_Setback]:
    failures = snapshot.latest_failures.get(name, ())
    jobs = [job for job in failures if job.failed_at > after and not was_stopped(job.error)]
    advice = "`flask jobs failed` lists its jobs. Retry them once the cause is fixed, or forget them."
    for job in jobs:
        may_be_intended = is_deliberate(job.error) and len(jobs) < IN_A_ROW
        # A scheduled job has no user who could see its failure.
        if not may_be_intended or name in snapshot.scheduled_names:
            cause = f"it failed permanently with {name_error(job.error)}"
            setback = _Setback(job.failed_at, job.envelope.queue, cause, advise_on_circuit(job.error, advice), lost=1)
            yield setback._replace(may_be_intended=may_be_intended, error_key=key_of_error(job.error))


def _find_pending(snapshot: Snapshot, outcomes: Mapping[str, NameOutcomes]) -> dict[str, _Setback]:
    """Return the oldest setback of a queued job, by name. A running job counts only if it was noted before."""
    paused = {queue.name for queue in snapshot.queues if queue.is_paused}
    sampled = [job for job in snapshot.sampled_jobs if job.state is not State.RESERVED]
    noted = [snapshot.related_jobs.get(last.pending_id) for last in outcomes.values()]
    oldest: dict[str, _Setback] = {}
    for job in filter(None, (*sampled, *noted)):
        setback = _find_setback(job, outcomes.get(job.name, NameOutcomes()))
        if setback is not None and job.envelope.queue not in paused:
            oldest[job.name] = min(setback, oldest.get(job.name, setback), key=lambda each: each.since + each.grace)
    return oldest


def _find_setback(job: StoredJob, last: NameOutcomes) -> _Setback | None:
    """Describe the job's attempts since its last checkpoint, wait or manual retry."""
    newest_first = reversed(job.history)
    entries = [*takewhile(lambda one: one.event is not Event.RETRIED and not history.has_paused([one]), newest_first)]
    if not entries:
        return None
    advice = f"`flask jobs explain {job.envelope.id}` shows the history of one of its jobs."
    is_truncated = len(entries) >= history.ENTRIES
    since = last.pending_since if is_truncated and last.pending_id == job.envelope.id else entries[-1].at
    setback = partial(
        _Setback, since, job.envelope.queue, advice=advice, pending_id=job.envelope.id, is_truncated=is_truncated
    )
    latest = entries[0]
    hold = hold_of(entries[0])
    if hold in OUTAGES:  # one alert covers all names
        return None
    if history.failing_since(job.history) and (error := latest_error(job)) is not None:
        cause = f"its attempts fail with {name_error(error)}, and it is retrying"
        return setback(cause, error_key=key_of_error(error))
    if latest.event is Event.RELEASED and latest.seconds is None and hold is None:
        return setback("it is waiting for a rate limit", grace=_QUOTA_GRACE, may_be_intended=True)
    if len(entries) >= IN_A_ROW:  # fewer releases are a deliberate delay
        cause = "its attempts keep being released" if hold is None else hold.value
        return setback(cause, error_key=key_of_circuit(pause_of_release(latest.reason)))
    return None


def _describe(name: str, setback: _Setback, last: NameOutcomes, *, now: float) -> Finding:
    title = f"{name} is not succeeding"
    problem = f"{title}: {setback.cause}."
    if last.succeeded_at:
        problem += f" It last succeeded {duration(now - last.succeeded_at)} ago."
    return Finding(
        UNSUCCESSFUL,
        problem,
        setback.advice,
        name,
        title=title,
        job_name=name,
        error_key=setback.error_key,
        may_be_intended=setback.may_be_intended,
    )
