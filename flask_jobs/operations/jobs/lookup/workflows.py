"""Describes the links and callbacks that their workflow has not queued, and which have no entry of their own."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from ...._internal.ids import MAX_PART, created_at, part_id, split_part_id
from ....dispatch.planned import find_planned
from ....driver import (
    Inspectable,
    KeepsHistory,
    StoresFailedJobs,
)
from ....driver.lookups import look_up_jobs
from ....driver.pushes import BATCH_PARTS, FIRST_MEMBER_PART, Role
from ....driver.stored import FailedJob, StoredBatch, StoredChain
from ....records.info import JobInfo, JobOutcome, JobState
from ....records.service import AppRecords
from ....serializer.codec import JSON
from ..browsing import failed_jobs, find_record, find_workflow
from .fallback import FallbackReader
from .infos import as_time, describe_envelope, describe_unstored, load_data, with_outcome

_SEARCHED_FAILED_JOBS = 1_000


def describe_planned(records: AppRecords, driver: Inspectable, job_id: str) -> JobInfo[Any] | None:
    """Describe a link or callback that may still run."""
    if (planned := find_planned(driver, job_id)) is None:
        return None
    envelope, workflow = planned
    info = replace(describe_envelope(records, envelope), dispatched_at=as_time(workflow.created_at))
    return replace(info, blocked_by=_find_blocker(driver, workflow, job_id))


def describe_unrun(
    records: AppRecords, driver: Inspectable, job_id: str, find_last_link: Callable[[str], JobInfo[Any] | None]
) -> JobInfo[Any] | None:
    """Describe a link or callback whose workflow has ended without it."""
    workflow_id, number = split_part_id(job_id)
    if not number or created_at(job_id) is None:
        return None
    workflow = find_workflow(driver, workflow_id)
    if isinstance(workflow, StoredBatch):
        return _describe_callback(records, driver, job_id, workflow) if number in BATCH_PARTS.values() else None
    last = find_last_link(job_id)
    if last is None or last.state in (JobState.WAITING, JobState.RUNNING, JobState.FAILED):
        return None
    info = replace(describe_unstored(records, job_id, meta_of_workflow(records, driver, job_id)), chain=workflow_id)
    if (outcome := _outcome_after(last, is_catch=number == MAX_PART)) is None:
        return info
    return replace(with_outcome(info, outcome), ended_at=last.ended_at)


def meta_of_workflow(records: AppRecords, driver: Inspectable, job_id: str) -> Mapping[str, JSON]:
    """Return the dispatch metadata of the first link or member of this job's workflow."""
    is_batch = isinstance(find_workflow(driver, part_id(job_id, 0)), StoredBatch)
    first_id = part_id(job_id, FIRST_MEMBER_PART if is_batch else 1)
    record = find_record(driver, first_id)
    current_id = first_id if record is None else record.job_id
    lookup = look_up_jobs(driver, [current_id])
    if current_id in lookup.jobs:
        return records.meta_of(lookup.jobs[current_id].envelope)
    return (
        FallbackReader(records, driver).read_ending(first_id, load_data(records, lookup.records.get(current_id))).meta
    )


def _describe_callback(records: AppRecords, driver: Inspectable, job_id: str, batch: StoredBatch) -> JobInfo[Any]:
    number = split_part_id(job_id)[1]
    is_then = number == BATCH_PARTS[Role.THEN]
    info = describe_unstored(records, job_id, meta_of_workflow(records, driver, job_id))
    info = replace(info, batch=batch.id, dispatched_at=as_time(batch.created_at))
    may_run = batch.finished_at is None or (is_then and batch.failed and not batch.cancelled_at)
    if may_run and not isinstance(driver, KeepsHistory):  # such a driver cannot list planned callbacks
        return replace(info, state=JobState.WAITING)
    for callback in driver.planned_callbacks(batch.id) if isinstance(driver, KeepsHistory) else ():
        if callback.id == job_id:
            info = replace(info, name=callback.name, queue=callback.queue)
    is_skipped = batch.cancelled_at if is_then else number == BATCH_PARTS[Role.CATCH] and not batch.failed
    return replace(with_outcome(info, "skipped"), ended_at=as_time(batch.finished_at)) if is_skipped else info


def _find_blocker(driver: Inspectable, workflow: StoredChain | StoredBatch, job_id: str) -> str | None:
    """Return the id of a failed job that must be retried or forgotten before this link or callback can run."""
    if not isinstance(driver, StoresFailedJobs):
        return None
    if isinstance(workflow, StoredChain):
        return None if driver.find_failed(workflow.job_id) is None else workflow.job_id
    if not workflow.failed or job_id != part_id(workflow.id, BATCH_PARTS[Role.THEN]):
        return None
    members = failed_jobs(driver, limit=_SEARCHED_FAILED_JOBS, convert=_as_member)
    return next((member_id for batch_id, member_id in members if batch_id == workflow.id), None)


def _outcome_after(last: JobInfo[Any], *, is_catch: bool) -> JobOutcome | None:
    """Return the outcome of a job whose chain has ended with the link `last`, or None if that does not tell."""
    if last.reason in ("cancelled", "forgotten"):
        return last.reason
    was_duplicate = last.outcome == "skipped" and not last.attempt
    return "skipped" if is_catch or was_duplicate else None


def _as_member(job: FailedJob) -> tuple[str | None, str]:
    """Return the id of the batch whose member the job is, if any, and the job's id."""
    ties = job.envelope.ties
    return None if ties is None or ties.is_callback else ties.batch, job.envelope.id
