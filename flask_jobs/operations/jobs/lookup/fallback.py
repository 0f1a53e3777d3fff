"""Reads the notes about jobs that have left the store.

They stand in for the history where it has no entry. They also have four details that it lacks: when a job started, its
last progress, the metadata of a removed job, and the operator who removed it.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from ....driver import (
    PORTION,
    Driver,
    Inspectable,
)
from ....driver.envelope import Event
from ....execution.attempt_log import DONE
from ....records.endings import find_ending
from ....records.info import JobInfo, JobOutcome, JobState
from ....records.service import AppRecords
from ....serializer.records import RecordData
from ...notes.audit_log import Action, actions_on
from ...notes.finished import ended_at, find_finished
from ...notes.kinds import AUDIT_LOG, REMOVED_IDS, RETRIED_IDS, NoteAccess
from ..browsing import AnyJob, first_newer
from .infos import with_outcome


class FallbackReader:
    """Looks up one job at a time, with several reads each."""

    def __init__(self, records: AppRecords, driver: Inspectable) -> None:
        self._records = records
        self._driver = driver

    def read_ending(self, job_id: str, data: RecordData) -> RecordData:
        """Complete the record of a job that is no longer stored with whatever else is known about its end."""
        if data.finished:
            return data if data.ended_at else replace(data, ended_at=ended_at(self._driver, job_id))
        ending = find_ending(self._records, self._driver, job_id) or RecordData()
        data = replace(data, progress=ending.progress or data.progress)
        if ending.end_reason is not None:
            known = ("name", "pushed_at", "queue", "ended_at", "meta", "end_reason")
            return replace(data, **{field: getattr(ending, field) for field in known})
        if (at := ended_at(self._driver, job_id)) is None or self._driver.was_cancelled(job_id):
            return data if at is None else replace(data, ended_at=at, end_reason="cancelled")
        if (job := find_finished(self._driver, job_id, ended_at=at)) is None:
            return replace(data, ended_at=at)
        started_at = data.started_at or (job.started_at if job.attempts == 1 else None)
        data = replace(data, name=job.name, queue=job.queue, attempt=job.attempts, started_at=started_at, ended_at=at)
        return data if job.outcome == DONE else replace(data, end_reason="skipped")

    def search(self, job_id: str, info: JobInfo[Any] | None) -> JobInfo[Any] | str | None:
        """Scan the finished jobs and the audit log for a job without an outcome. A string is the id of its retry."""
        if (finished := find_finished(self._driver, job_id)) is not None:
            return info or JobInfo(job_id, finished.name, JobState.ENDED, finished.attempts, queue=finished.queue)
        if (new_id := id_of_retry(self._driver, job_id)) is not None:
            return new_id
        if (removal := find_removal(self._driver, job_id)) is None:
            return info
        outcome: JobOutcome = "forgotten" if removal.what == "forget" else "cancelled"
        return with_outcome(info or JobInfo(job_id, None, JobState.ENDED), outcome)


def id_of_retry(driver: Inspectable, old_id: str) -> str | None:
    """Return the id of a later run of this job, or None. That run may have been retried in turn."""
    return _logged_retry(driver, old_id) or first_newer(driver, old_id, lambda job: _is_retry_of(job, old_id))


def find_removal(driver: Driver, job_id: str) -> Action | None:
    """Return the action by which an operator deleted or cancelled this job, or None."""
    actions = (action for kind in (AUDIT_LOG, REMOVED_IDS) for action in actions_on(driver, job_id, kind=kind))
    return next((action for action in actions if action.what in ("forget", "cancel") and not action.refused), None)


def _logged_retry(driver: Driver, old_id: str) -> str | None:
    for action in actions_on(driver, old_id):
        if (new_id := dict(zip(action.ids, action.new_ids, strict=False)).get(old_id)) is not None:
            return new_id
    for note in NoteAccess(driver).newest(RETRIED_IDS, limit=PORTION):
        if old_id in note.text and (new_id := json.loads(note.text).get(old_id)) is not None:
            return str(new_id)
    return None


def _is_retry_of(job: AnyJob, old_id: str) -> bool:
    """Whether the job is a direct or indirect retry of `old_id`."""
    return job.envelope.retried_from == old_id or any(
        entry.event is Event.RETRIED and entry.reason.endswith(old_id) for entry in job.history
    )
