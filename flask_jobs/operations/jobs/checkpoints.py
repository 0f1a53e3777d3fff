"""Summarizes a job's steps, cursors and result for display, and discards them to retry the job from scratch."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from ..._internal.redaction import HIDDEN
from ...app_state import BoundConnection
from ...driver import UNFINISHED_RECORD, Driver, Inspectable, KeepsRecords, StoresFailedJobs
from ...driver.envelope import Envelope, Progress
from ...driver.stored import StoredRecord
from ...errors import MalformedEnvelope, NewerVersion, UnknownJob
from ...records.endings import find_ending
from ...serializer.codec import JSON
from ...serializer.describing import readable
from ...serializer.records import WAIT_PREFIX, RecordData
from ..notes.finished import finished_body
from .browsing import AnyJob, find_record
from .lookup.fallback import FallbackReader


@dataclass(frozen=True, slots=True)
class RecordSummary:
    """A job's steps, cursors, metadata, result and warnings, as text. If they are unreadable, `problem` says why."""

    name: str | None = None
    steps: Sequence[str] = ()
    cursors: Mapping[str, str] = field(default_factory=dict)
    result: str | None = None
    finished: bool = False
    problem: str | None = None
    meta: Mapping[str, str] = field(default_factory=dict)
    end_reason: str | None = None
    step_times: Sequence[float] = ()
    started_at: float | None = None
    run_seconds: float = 0.0
    progress: Progress | None = None
    warnings: Mapping[str, str] = field(default_factory=dict)

    def facts(self) -> list[tuple[str, str]]:
        """Return labels and values for display, or nothing if the job has no record."""
        facts = [
            *(("warning", text) for text in self.warnings.values()),
            ("completed steps", ", ".join(self.steps)),
            *((f"cursor {name}", value) for name, value in self.cursors.items()),
            *((f"meta {name}", value) for name, value in self.meta.items()),
            ("result", self.result),
            ("problem", self.problem),
        ]
        return [(label, value) for label, value in facts if value]

    def lines(self) -> list[str]:
        """Format the summary with one label and value per line."""
        return [f"{label[0].upper()}{label[1:]}: {value}" for label, value in self.facts()]

    def document(self) -> dict[str, Any]:
        """Return the "record" entry of the job's JSON document, or an empty dict if there is no record."""
        optional = {"meta": self.meta, "reason": self.end_reason, "warnings": self.warnings}
        status = {key: value for key, value in optional.items() if value}
        if self.name is None and self.problem is None:
            return status
        checkpoints = {"steps": list(self.steps), "cursors": dict(self.cursors)}
        ending = {"finished": self.finished, "result": self.result, "problem": self.problem}
        return {**status, "record": {**checkpoints, **ending}}


def summarize_record(bound: BoundConnection, job: AnyJob | str, *, hide_values: bool = False) -> RecordSummary:
    """Summarize a job's record without running application code. Pass the id if the job is no longer stored."""
    record = _own_record(bound.driver, job if isinstance(job, str) else job.envelope.id)
    try:
        data = RecordData() if record is None else bound.state.records.load(record)
    except (MalformedEnvelope, NewerVersion) as error:
        return RecordSummary(problem=str(error))
    if isinstance(job, str):
        data = FallbackReader(bound.state.records, bound.require(Inspectable)).read_ending(job, data)
        if (ending := find_ending(bound.state.records, bound.driver, job)) is not None:
            data = replace(data, warnings={**data.warnings, **ending.warnings})
    else:
        data = replace(data if data.belongs_to(job) else RecordData(), meta=bound.state.records.meta_of(job.envelope))
    if (name := data.name if isinstance(job, str) else job.name) is None:
        return RecordSummary(end_reason=data.end_reason, warnings=data.warnings)
    is_sensitive = data.is_sensitive or _may_be_sensitive(bound, name)
    redact = _name_redactor(bound, job, record=record, name=name) if is_sensitive else str
    show: Callable[[JSON], str] = (lambda _: HIDDEN) if hide_values or is_sensitive else readable

    def as_text(values: Mapping[str, JSON]) -> dict[str, str]:
        texts: dict[str, str] = {}
        for number, (key, value) in enumerate(values.items(), start=1):
            texts[f"{label} ({number})" if (label := redact(key)) in texts else label] = show(value)
        return texts

    return RecordSummary(
        name=data.name if data.revision or data.end_reason else None,
        steps=list(map(redact, data.steps)),
        cursors=as_text({key: value for key, value in data.cursors.items() if not key.startswith(WAIT_PREFIX)}),
        result=show(data.value) if data.has_value else None,
        finished=data.finished,
        meta=as_text({**data.meta, **data.meta_updates}),
        end_reason=data.end_reason,
        step_times=data.step_times,
        started_at=data.started_at,
        run_seconds=data.run_seconds,
        progress=data.progress,
        warnings=data.warnings,  # the worker has redacted the names in them
    )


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
    bound: BoundConnection, job: AnyJob | str, *, record: StoredRecord | None, name: str
) -> Callable[[str], str]:
    """Return a function that redacts step and cursor names, entirely if the job's arguments are unknown."""
    body = finished_body(bound.driver, job) if isinstance(job, str) else job.envelope.body
    # A retry may have edited the arguments that the names were derived from.
    if body is None or (record is not None and record.first_id != record.job_id):
        return lambda _: HIDDEN
    envelope = Envelope("", name, "", body)
    serializer = bound.state.serializer
    return serializer.redactor(envelope) or (str if serializer.open_fields(envelope) else lambda _: HIDDEN)


def _may_be_sensitive(bound: BoundConnection, name: str) -> bool:
    try:
        return bool(bound.state.registry.job_class(name).sensitive)
    except UnknownJob:
        return True
