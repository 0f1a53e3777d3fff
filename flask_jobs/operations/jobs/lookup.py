"""From the id of a failed job to the job that has replaced it, and other searches among newer jobs."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from ...driver import Driver, Inspectable, KeepsNotes, StoresFailedJobs
from ...envelope import Event
from ...errors import ConnectionLost, SchemaMissing, StoreRefused
from ...ids import new_id
from ...pushes import Note
from ..records.audit_log import actions_on
from ..records.notes import NoteReader
from .browsing import AnyJob, failed_jobs, stored_jobs

_SEARCHED_JOBS = 1_000
"""Newer jobs that are searched, of those that wait or run, and of those that have failed."""

# Old and new ids of jobs that were retried together, so many in each note.
_KIND, _JOBS_PER_NOTE = "retries", 500

_MOST_NOTES, _KEPT_FOR = 100, 7 * 86_400.0


def note_retries(driver: Driver, pairs: Sequence[tuple[str, str]]) -> None:
    """Note old and new ids of jobs that were retried together. Never raises if the store is away: it is done."""
    if not pairs or not isinstance(driver, KeepsNotes):
        return
    portions = (pairs[start : start + _JOBS_PER_NOTE] for start in range(0, len(pairs), _JOBS_PER_NOTE))
    notes = [Note(_KIND, new_id(), json.dumps(dict(portion)), _KEPT_FOR) for portion in portions]
    with suppress(ConnectionLost, SchemaMissing, StoreRefused):
        driver.write_notes(notes, keep=_MOST_NOTES)


def id_of_retry(driver: Inspectable, old_id: str) -> str | None:
    """Return the id of the job that retries this one, directly or after further retries.

    If that job has ended, the log of actions tells its id, or the notes of the latest 50,000 jobs that were retried
    together. Otherwise None.
    """
    return first_newer(driver, old_id, lambda job: _repeats(job, old_id)) or _noted_retry(driver, old_id)


def first_newer(driver: Inspectable, old_id: str, is_wanted: Callable[[AnyJob], bool]) -> str | None:
    """Return the id of the first wanted job that was made after the one with this id. Ids grow with time."""

    def summary(job: AnyJob) -> dict[str, Any]:
        return {"id": job.envelope.id, "is_wanted": is_wanted(job)}

    newer = stored_jobs(driver, driver.queues(), state=None, after=old_id, limit=_SEARCHED_JOBS, convert=summary)
    failed: Iterator[dict[str, Any]] = iter(())
    if isinstance(driver, StoresFailedJobs):
        failed = failed_jobs(driver, queue=None, name=None, before=None, limit=_SEARCHED_JOBS, convert=summary)
    return next((job["id"] for jobs in (newer, failed) for job in jobs if job["is_wanted"]), None)


def _noted_retry(driver: Inspectable, old_id: str) -> str | None:
    for action in actions_on(driver, old_id):
        new_id = dict(zip(action.ids, action.new_ids, strict=False)).get(old_id)
        if new_id is not None:
            return _noted_retry(driver, new_id) or new_id
    for note in NoteReader(driver).newest(_KIND, limit=_MOST_NOTES):
        if old_id in note.text and (new_id := json.loads(note.text).get(old_id)) is not None:
            return _noted_retry(driver, new_id) or str(new_id)
    return None


def _repeats(job: AnyJob, old_id: str) -> bool:
    """Whether the job is a retry of this one. Its history names the jobs that it repeats through other retries."""
    return job.envelope.retried_from == old_id or any(
        entry.event is Event.RETRIED and entry.reason.endswith(old_id) for entry in job.history
    )
