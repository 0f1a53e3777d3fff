"""Looks up a job by id, and collects the details shown by the CLI and the dashboard."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ... import clock
from ..._internal.ids import created_at
from ...app_state import BoundConnection
from ...driver import Driver, Inspectable, KeepsLocks, KeepsRecords, RunsBatches, RunsChains, StoresFailedJobs
from ...driver.stored import State, StoredBatch, StoredChain, StoredJob, StoredRecord
from ...execution.attempt_log import DONE
from ...execution.stop_requests import StopRequest
from ...records.endings import find_ending
from ...records.service import AppRecords
from ...serializer.records import RecordData
from ..advice import qualify_advice
from ..notes.audit_log import Action, actions_on
from ..notes.control_commands import read_commands
from ..notes.finished import ended_at, find_finished
from ..notes.heartbeats import read_heartbeats
from ..notes.queue_marks import is_served
from ..queues import read_pauses, served_queues, similar_queue
from .browsing import AnyJob, failed_jobs, stored_jobs
from .explain import Explanation, explain

_SEARCHED_JOBS = 1_000
"""The maximum number of jobs that `first_newer` scans. It applies separately to stored and failed jobs."""


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class JobReport:
    """The details shown by `flask jobs explain` and the job's page. `is_served` is None without heartbeat support."""

    explanation: Explanation
    is_served: bool | None
    stop_request: StopRequest | None
    actions: Sequence[Action]
    running_since: float | None


def report_on(bound: BoundConnection, job: AnyJob) -> JobReport:
    """Explain a job's state, taking into account its queue, the workers and the audit log."""
    driver = bound.driver
    queue, retried_from = job.envelope.queue, job.envelope.retried_from
    served = is_served(driver.store, queue) if isinstance(driver, KeepsLocks) else None
    if served is False:
        served = queue in served_queues(read_heartbeats(driver))
    stop = find_stop_request(driver, job)
    started, lock_wait = None, ""
    if isinstance(job, StoredJob) and job.state is State.RESERVED:
        starts = (running_since(driver, job, record) for record in (None, find_record(driver, job.envelope.id)))
        # A heartbeat or record may still describe the previous attempt.
        previous = job.history[-1].at if job.history else job.pushed_at - 1
        started = next((at for at in starts if at is not None and at >= previous), None)
        running = (one for report in read_heartbeats(driver) if not report.is_silent for one in report.jobs)
        attempt = job.envelope.id, job.counters.attempts
        lock_wait = next((one.lock_wait for one in running if (one.id, one.attempt) == attempt), "")
    explanation = explain(
        job,
        now=clock.now(),
        pause=read_pauses(driver).get(queue),
        is_served=served,
        similar=similar_queue(queue, served_queues(read_heartbeats(driver))) if served is False else None,
        stopped_by=None if stop is None else stop.by,
        running_since=started,
        lock_wait=lock_wait,
    )
    explanation = replace(explanation, sentence=qualify_advice(bound, explanation.sentence))
    # A retried job does not record when the original job was dispatched.
    since = None if retried_from else min([job.pushed_at, *(entry.at for entry in job.history)])
    actions = actions_on(driver, *filter(None, (job.envelope.id, retried_from)), since=since)
    return JobReport(explanation, served, stop, actions, started)


def running_since(driver: Driver, job: StoredJob, record: StoredRecord | None) -> float | None:
    """Return the start of the job's running attempt, or None if no record or heartbeat tells."""
    if record is not None and (claimed_at := created_at(record.stamp)) is not None:
        return claimed_at
    reports = read_heartbeats(driver)
    ages = (one.seconds + each.seconds_ago for each in reports for one in each.jobs if one.id == job.envelope.id)
    return next((clock.now() - age for age in ages), None)


def find_stop_request(driver: Driver, job: AnyJob) -> StopRequest | None:
    """Return the pending stop request for a running job, or None."""
    return read_commands(driver).stop_of(job) if isinstance(job, StoredJob) and job.state is State.RESERVED else None


def find_stored_job(driver: Inspectable, job_id: str) -> AnyJob | None:
    """Return the waiting, running or failed job with this id."""
    return driver.find(job_id) or (driver.find_failed(job_id) if isinstance(driver, StoresFailedJobs) else None)


def find_in_store(driver: Inspectable, job_id: str) -> AnyJob | None:
    """Like `find_stored_job`, but never contacts a message broker."""
    # Check the failed jobs last, so that a job that fails between the two reads is still found.
    job = driver.find_in_store(job_id)
    return driver.find_failed(job_id) if job is None and isinstance(driver, StoresFailedJobs) else job


def find_workflow(driver: Driver, id_: str) -> StoredChain | StoredBatch | None:
    """Return the chain or batch with this id."""
    chain = driver.chain(id_) if isinstance(driver, RunsChains) else None
    return chain or (driver.batch(id_) if isinstance(driver, RunsBatches) else None)


def find_record(driver: Driver, job_id: str) -> StoredRecord | None:
    """Return the record with the steps and result of this job, or of its latest retry."""
    return driver.find_record(job_id) if isinstance(driver, KeepsRecords) else None


def read_ending(records: AppRecords, driver: Inspectable, job_id: str, data: RecordData) -> RecordData:
    """Complete the record of a job that is no longer stored with whatever else is known about its end."""
    if data.finished:
        return data if data.ended_at else replace(data, ended_at=ended_at(driver, job_id))
    if (ending := find_ending(records, driver, job_id)) is not None:
        known = ("name", "pushed_at", "queue", "ended_at", "meta", "end_reason")
        return replace(data, **{field: getattr(ending, field) for field in known})
    if (at := ended_at(driver, job_id)) is None or driver.was_cancelled(job_id):
        return data if at is None else replace(data, ended_at=at, end_reason="cancelled")
    if (job := find_finished(driver, job_id, ended_at=at)) is None:
        return replace(data, ended_at=at)
    started_at = data.started_at or (job.started_at if job.attempts == 1 else None)
    data = replace(data, name=job.name, queue=job.queue, attempt=job.attempts, started_at=started_at, ended_at=at)
    return data if job.outcome == DONE else replace(data, end_reason="skipped")


def chain_of(driver: Driver, job: AnyJob) -> StoredChain | None:
    """Return the chain that the job belongs to."""
    ties = job.envelope.ties
    if ties is None or ties.chain is None or ties.is_callback or not isinstance(driver, RunsChains):
        return None
    return driver.chain(ties.chain)


def first_newer(driver: Inspectable, old_id: str, predicate: Callable[[AnyJob], bool]) -> str | None:
    """Return the id of the first matching job created after `old_id`. Ids sort by creation time."""

    def summary(job: AnyJob) -> dict[str, Any]:
        return {"id": job.envelope.id, "is_match": predicate(job)}

    newer = stored_jobs(driver, driver.queues(), after=old_id, limit=_SEARCHED_JOBS, convert=summary)
    failed: Iterator[dict[str, Any]] = iter(())
    if isinstance(driver, StoresFailedJobs):
        failed = failed_jobs(driver, limit=_SEARCHED_JOBS, convert=summary)
    return next((job["id"] for jobs in (newer, failed) for job in jobs if job["is_match"]), None)
