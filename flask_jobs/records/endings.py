"""Remembers why a job ended without running to completion.

Such a job may have no record, and only its worker can write one. The same content is therefore stored in a note.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from .. import clock
from .._internal import log
from ..driver import Driver, KeepsNotes
from ..driver.envelope import Reservation
from ..driver.notes import Note
from ..driver.stored import FailedJob, StoredJob, StoredRecord
from ..errors import MalformedEnvelope, NewerVersion, SchemaMissing, StoreError
from ..execution.outcome import Skipped
from ..execution.pipeline import JobRun
from ..serializer.metadata import options_of
from ..serializer.records import RecordData, load_record
from ..serializer.signing import Unsigned
from .meta import STATUS_RETENTION, tracks_status
from .service import AppRecords

logger = logging.getLogger(__name__)

_KIND = "ended-jobs"

_MAX_STORED, _MAX_IN_MEMORY = 10_000, 1_000


def remember_skip(records: AppRecords, run: JobRun, skipped: Skipped) -> None:
    """Store why the job was skipped. A plain job is left to the list of finished jobs, which costs no statement."""
    if skipped.has_expired or not run.driver.durable or records.options_for(run.reservation.envelope) is not None:
        _remember(records, run.driver, run.reservation, "expired" if skipped.has_expired else "skipped")


def remember_removal(records: AppRecords, driver: Driver, job: StoredJob | FailedJob, reason: str) -> None:
    """Store that a job was cancelled or forgotten, if its dispatch asked to keep its status."""
    if tracks_status(options_of(job.envelope)):
        _remember(records, driver, job, reason)


def find_ending(records: AppRecords, driver: Driver, job_id: str) -> RecordData | None:
    """Return what was stored when the job was skipped or removed, or None."""
    with suppress(SchemaMissing, MalformedEnvelope, NewerVersion):
        if isinstance(driver, KeepsNotes) and (note := driver.find_note(_KIND, job_id)) is not None:
            return records.load(StoredRecord(job_id, job_id, None, "", note.text))
    return None


def was_noted_as_expired(driver: Driver, job: Reservation) -> bool:
    """Whether a worker has stored that the job expired. Ignores the signature, as the worker may have a newer key."""
    job_id = job.envelope.id
    with suppress(SchemaMissing, MalformedEnvelope, NewerVersion):
        if isinstance(driver, KeepsNotes) and (note := driver.find_note(_KIND, job_id)) is not None:
            data = load_record(StoredRecord(job_id, job_id, None, "", note.text), Unsigned())
            return data.end_reason == "expired" and data.belongs_to(job)
    return False


def _remember(records: AppRecords, driver: Driver, job: Reservation | StoredJob | FailedJob, reason: str) -> None:
    if not isinstance(driver, KeepsNotes):
        return
    envelope, options = job.envelope, records.options_for(job.envelope)
    meta, now = records.meta_of(envelope), clock.now()
    data = RecordData(envelope.name, job.pushed_at, queue=envelope.queue, ended_at=now, meta=meta, end_reason=reason)
    text = records.dump(StoredRecord(envelope.id, envelope.id, None, "", ""), data)
    note = Note(_KIND, envelope.id, text, (options and options.keep_result) or STATUS_RETENTION)
    try:
        with suppress(SchemaMissing):  # reported by `flask jobs status` and at worker startup
            driver.write_notes([note], keep=_MAX_STORED if driver.durable else _MAX_IN_MEMORY)
    except StoreError:  # the job has ended either way
        log.exception(logger, "Could not store that job %s was %s.", envelope.id, reason, level=logging.WARNING)
