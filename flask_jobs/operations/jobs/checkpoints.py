"""Summarizes a job's steps, cursors and result for display, and discards them to retry the job from scratch."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from ..._internal.redaction import HIDDEN
from ...app_state import BoundConnection
from ...driver import UNFINISHED_RECORD, Driver, KeepsRecords, StoresFailedJobs
from ...driver.envelope import Envelope
from ...driver.stored import StoredJob, StoredRecord
from ...errors import MalformedEnvelope, NewerVersion, UnknownJob
from ...serializer.describing import readable
from ...serializer.records import RecordData
from ..notes.finished import finished_body
from .browsing import AnyJob
from .lookup import find_record


@dataclass(frozen=True, slots=True)
class RecordSummary:
    """A job's completed steps, cursors and result, as text. If the record is unreadable, `problem` says why."""

    name: str | None = None
    steps: Sequence[str] = ()
    cursors: Mapping[str, str] = field(default_factory=dict)
    result: str | None = None
    finished: bool = False
    problem: str | None = None

    def facts(self) -> list[tuple[str, str]]:
        """Return labels and values for display, or nothing if the job has no record."""
        facts = [
            ("completed steps", ", ".join(self.steps)),
            *((f"cursor {name}", value) for name, value in self.cursors.items()),
            ("result", self.result),
            ("problem", self.problem),
        ]
        return [(label, value) for label, value in facts if value]

    def lines(self) -> list[str]:
        """Format the summary with one label and value per line."""
        return [f"{label[0].upper()}{label[1:]}: {value}" for label, value in self.facts()]

    def document(self) -> dict[str, Any]:
        """Return the "record" entry of the job's JSON document, or an empty dict if there is no record."""
        if self.name is None and self.problem is None:
            return {}
        checkpoints = {"steps": list(self.steps), "cursors": dict(self.cursors)}
        return {"record": {**checkpoints, "finished": self.finished, "result": self.result, "problem": self.problem}}

    def explain_end(self) -> str:
        """Describe the outcome of a job when only its record remains."""
        return "The job succeeded." if self.finished else "The job has ended, and no success was recorded."


def summarize_record(bound: BoundConnection, job: AnyJob | str, *, hide_values: bool = False) -> RecordSummary:
    """Summarize a job's record without running application code. Pass the id if the job is no longer stored."""
    record = _own_record(bound.driver, job if isinstance(job, str) else job.envelope.id)
    try:
        data = RecordData() if record is None else bound.state.records.load(record)
    except (MalformedEnvelope, NewerVersion) as error:
        return RecordSummary(problem=str(error))
    if record is None or data.name is None or (isinstance(job, StoredJob) and not data.belongs_to(job)):
        return RecordSummary()
    is_sensitive = data.is_sensitive or _may_be_sensitive(bound, data.name)
    redact = _name_redactor(bound, job, record=record, name=data.name) if is_sensitive else str
    hide_values = hide_values or is_sensitive
    cursors: dict[str, str] = {}
    for number, (name, value) in enumerate(data.cursors.items(), start=1):
        label = redact(name)
        cursors[f"{label} ({number})" if label in cursors else label] = HIDDEN if hide_values else readable(value)
    steps, result = list(map(redact, data.steps)), HIDDEN if hide_values else readable(data.value)
    return RecordSummary(data.name, steps, cursors, result if data.has_value else None, data.finished)


@contextmanager
def discarding_checkpoints(driver: StoresFailedJobs, job_id: str) -> Iterator[None]:
    """Clear a failed job's record, and restore it afterwards unless the block retries the job.

    A crash within the block leaves the failed job without its checkpoints.
    """
    # Read the record first. A concurrent retry then makes the write fail, so a running job keeps its checkpoints.
    while (record := _own_record(driver, job_id)) is not None and driver.find_failed(job_id) is not None:
        assert isinstance(driver, KeepsRecords)
        if (emptied := driver.write_record(record, "", UNFINISHED_RECORD)) is not None:
            try:
                yield
            finally:
                driver.write_record(emptied, record.text, UNFINISHED_RECORD)  # a no-op if a retry moved the record
            return
    yield


def _own_record(driver: Driver, job_id: str) -> StoredRecord | None:
    record = find_record(driver, job_id)
    return record if record is not None and record.job_id == job_id else None


def _name_redactor(
    bound: BoundConnection, job: AnyJob | str, *, record: StoredRecord, name: str
) -> Callable[[str], str]:
    """Return a function that redacts step and cursor names, entirely if the job's arguments are unknown."""
    body = finished_body(bound.driver, job) if isinstance(job, str) else job.envelope.body
    # A retry may have edited the arguments that the names were derived from.
    if body is None or record.first_id != record.job_id:
        return lambda _: HIDDEN
    envelope, serializer = Envelope(record.job_id, name, "", body), bound.state.serializer
    return serializer.redactor(envelope) or (str if serializer.open_fields(envelope) else lambda _: HIDDEN)


def _may_be_sensitive(bound: BoundConnection, name: str) -> bool:
    try:
        return bool(bound.state.registry.job_class(name).sensitive)
    except UnknownJob:
        return True
