"""Remembers why a job ended without running to completion, and the last progress that a job reported.

Such a job may have no record, and only its worker can write one. The same content is therefore stored in a note.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from .. import clock
from .._internal import log
from .._internal.app_warnings import warn
from ..driver import Driver, KeepsNotes
from ..driver.envelope import Progress, Reservation
from ..driver.notes import Note
from ..driver.stored import FailedJob, StoredJob, StoredRecord
from ..errors import MalformedEnvelope, NewerVersion, SchemaMissing
from ..events import log_fields
from ..execution.attempt import Attempt
from ..execution.outcome import Done, Skipped, Yielded
from ..serializer.metadata import options_of
from ..serializer.records import RecordData, load_record
from ..serializer.signing import Unsigned
from .meta import STATUS_RETENTION, tracks_status
from .service import AppRecords

logger = logging.getLogger(__name__)

_KIND = "ended-jobs"

_MAX_STORED = 10_000
_MAX_IN_MEMORY = 1_000

# The characters of a progress message that are kept. Even if all need escaping, they fit into a note.
_MAX_MESSAGE = 2_000


def remember_ending(records: AppRecords, attempt: Attempt) -> None:
    """Store why the job was skipped, or else the attempt's last progress, which its settlement clears."""
    match attempt.outcome:
        case Skipped(has_expired=has_expired):
            # A plain job is left to the list of finished jobs, which costs no statement.
            has_details = attempt.progress is not None or records.options_for(attempt.reservation.envelope) is not None
            if has_expired or not attempt.driver.durable or has_details:
                reason = "expired" if has_expired else "skipped"
                _remember(records, attempt.driver, attempt.reservation, reason, progress=attempt.progress)
        case Yielded() | Done(has_result=True):  # the record has the progress already
            pass
        case _ if attempt.progress is not None:
            _remember(records, attempt.driver, attempt.reservation, None, progress=attempt.progress)
    if attempt.swallowed is not None and isinstance(attempt.outcome, Done):
        _report_swallowed(records, attempt)


def _report_swallowed(records: AppRecords, attempt: Attempt) -> None:
    """Warn about a job that succeeded by swallowing its interruption, and store the warning for the job's page."""
    job = attempt.reservation
    names = (attempt.reservation.envelope.id, attempt.reservation.envelope.name)
    message = (
        f"It caught {type(attempt.swallowed).__name__} and returned, so it counts as succeeded and will not run again, "
        "although its work may be incomplete. Replace a bare `except:` with `except Exception:`, and do not `return` "
        "in a `finally` block."
    )
    if warn(logger, "swallowed-interruption", "Job %s (%s): %s", *names, message, fields=log_fields(job)):
        # Not in the job's record: a failure to write that would change the outcome.
        _remember(
            records, attempt.driver, job, None, progress=attempt.progress, warnings={"swallowed-interruption": message}
        )


def find_progress(records: AppRecords, driver: Driver, job: Reservation | StoredJob | FailedJob) -> Progress | None:
    """Return the last progress of the job's earlier attempts, or None."""
    ending = find_ending(records, driver, job.envelope.id)
    return ending.progress if ending is not None and ending.belongs_to(job) else None


def remember_removal(records: AppRecords, driver: Driver, job: StoredJob | FailedJob, reason: str) -> None:
    """Store that a job was cancelled or forgotten, if its dispatch asked to keep its status."""
    if tracks_status(options_of(job.envelope)):
        _remember(records, driver, job, reason)


def find_ending(records: AppRecords, driver: Driver, job_id: str) -> RecordData | None:
    """Return what was stored when the job was skipped or removed, or None. Mere progress has no `end_reason`."""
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


def _remember(
    records: AppRecords,
    driver: Driver,
    job: Reservation | StoredJob | FailedJob,
    reason: str | None,
    *,
    progress: Progress | None = None,
    warnings: Mapping[str, str] | None = None,
) -> None:
    if not isinstance(driver, KeepsNotes):
        return
    envelope = job.envelope
    options = records.options_for(job.envelope)
    meta = records.meta_of(envelope)
    now = clock.now()
    data = RecordData(envelope.name, job.pushed_at, queue=envelope.queue, ended_at=now, meta=meta, end_reason=reason)
    if warnings:
        data = replace(data, warnings=dict(warnings))
    try:
        if progress is None and job.history:
            progress = find_progress(records, driver, job)
        if progress is not None:
            data = replace(data, progress=replace(progress, message=progress.message[:_MAX_MESSAGE]))
        text = records.dump(StoredRecord(envelope.id, envelope.id, None, "", ""), data)
        note = Note(_KIND, envelope.id, text, (options and options.keep_result) or STATUS_RETENTION)
        with suppress(SchemaMissing):  # reported by `flask jobs status` and at worker startup
            driver.write_notes([note], keep=_MAX_STORED if driver.durable else _MAX_IN_MEMORY)
    except Exception:  # the attempt has ended either way, and a third-party driver may raise anything
        detail = "warning" if warnings else "last progress"
        what = f"the {detail} of job {envelope.id}" if reason is None else f"that job {envelope.id} was {reason}"
        log.exception(logger, "Could not store %s.", what, level=logging.WARNING)
