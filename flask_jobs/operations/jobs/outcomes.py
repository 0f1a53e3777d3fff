"""Words the resolver's answer for the CLI and the dashboard, when a job has ended or is not queued yet."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ... import clock
from ...app_state import BoundConnection
from ...driver import Inspectable, KeepsHistory
from ...errors import MalformedEnvelope, NewerVersion, SchemaMissing
from ...execution.attempt_log import DONE, SKIPPED
from ...records.info import JobInfo, JobOutcome, JobState
from ..advice import qualify_advice
from ..formatting import iso, relative
from ..notes.finished import EndedJob, find_finished
from .audit_trail import find_removal, id_of_retry
from .browsing import AnyJob
from .describing import with_outcome
from .explain import explain_finished
from .lookup import find_stored_job
from .resolver import JobResolver

_ENDINGS = {
    "succeeded": "succeeded",
    "cancelled": "was cancelled",
    "expired": "expired before it started",
    "forgotten": "failed and was deleted",
    "skipped": "was skipped",
    "discarded": "was discarded, because the session that dispatched it closed without a commit",
}

# How the list of finished jobs spells each outcome that it can hold.
_AS_FINISHED = {"succeeded": DONE, "skipped": SKIPPED, "expired": SKIPPED}


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class UnstoredJob:
    """A job that has ended or is not queued yet. `finished` has its host and run time, if they were sampled."""

    info: JobInfo[Any]
    sentence: str
    finished: EndedJob | None = None


def look_up_job(bound: BoundConnection, job_id: str) -> AnyJob | UnstoredJob | None:
    """Return the job with this id or its latest retry, or None if nothing is known about it."""
    driver = bound.require(Inspectable)
    if (job := find_stored_job(driver, job_id)) is not None:
        return job
    info = resolve_job(bound, job_id)
    if info is None or name_status(info) == "unknown":
        return _look_outside_history(bound, job_id if info is None else info.id, info)
    if info.state in (JobState.DONE, JobState.ENDED):
        return _describe_ended(bound, info)
    return find_stored_job(driver, info.id) or UnstoredJob(info, _explain_planned(info))


def id_of(job: AnyJob | UnstoredJob) -> str:
    """Return the id of a job that `look_up_job` has found."""
    return job.info.id if isinstance(job, UnstoredJob) else job.envelope.id


def resolve_job(bound: BoundConnection, job_id: str) -> JobInfo[Any] | None:
    """Return the resolver's answer. An ended job whose record is unreadable has an unknown outcome."""
    try:
        return JobResolver(bound.state.records, bound.require(Inspectable)).resolve(job_id)
    except (MalformedEnvelope, NewerVersion):  # the summary of the record reports this
        return JobInfo(job_id, None, JobState.ENDED)


def name_status(info: JobInfo[Any]) -> str:
    """Return the job's outcome, which may be "unknown", or its state if it has not ended."""
    return (info.outcome or info.reason or "unknown") if info.has_ended else info.state.value


def describe_reach(bound: BoundConnection) -> str:
    """Return a sentence that says how far back the history reaches."""
    driver = bound.driver
    if not isinstance(driver, KeepsHistory):
        return "This connection's driver keeps no history."
    if not driver.keep_history:
        return "No history is kept, because keep_history is 0."
    with suppress(SchemaMissing):
        if (start := driver.history_start()) is None:
            return "The history is empty."
        return f"The history reaches back to {iso(start)} ({relative(start, clock.now())})."
    return qualify_advice(bound, "No history is kept until you run `flask jobs init-db`.")


def _look_outside_history(
    bound: BoundConnection, job_id: str, info: JobInfo[Any] | None
) -> AnyJob | UnstoredJob | None:
    """Look up a job that has no outcome in the samples of finished jobs and in the audit trail."""
    driver = bound.require(Inspectable)
    if (finished := find_finished(driver, job_id)) is not None:
        info = info or JobInfo(job_id, finished.name, JobState.ENDED, finished.attempts, queue=finished.queue)
        return UnstoredJob(info, explain_finished(finished, clock.now()), finished)
    if (new_id := id_of_retry(driver, job_id)) is not None:
        return look_up_job(bound, new_id) or _describe_ended(bound, JobInfo(new_id, None, JobState.ENDED))
    if (removal := find_removal(driver, job_id)) is not None:
        outcome: JobOutcome = "forgotten" if removal.what == "forget" else "cancelled"
        info = with_outcome(info or JobInfo(job_id, None, JobState.ENDED), outcome)
    return None if info is None else _describe_ended(bound, info)


def _describe_ended(bound: BoundConnection, info: JobInfo[Any]) -> UnstoredJob:
    status = name_status(info)
    if status == "unknown":
        return UnstoredJob(info, f"The job has ended, and its outcome is unknown. {describe_reach(bound)}")
    finished = find_finished(bound.driver, info.id) if status in _AS_FINISHED else None
    # A sample with another outcome belongs to an earlier job with the same id.
    if finished is not None and finished.outcome == _AS_FINISHED[status]:
        return UnstoredJob(info, explain_finished(finished, clock.now(), has_expired=status == "expired"), finished)
    if status == "forgotten" and info.chain is not None and info.name is None:
        return UnstoredJob(info, "The job never ran, because an earlier link failed and was deleted.")
    return UnstoredJob(info, f"The job {_ENDINGS[status]}.")


def _explain_planned(info: JobInfo[Any]) -> str:
    if info.state is not JobState.WAITING or not (info.chain or info.batch):  # it left the store between two reads
        return "The job has just changed its state. Look it up again."
    workflow = f"chain {info.chain}" if info.chain else f"batch {info.batch}"
    blocked = f" It is blocked by the failed job {info.blocked_by}." if info.blocked_by else ""
    return f"The job is waiting for its {workflow} to queue it.{blocked}"
