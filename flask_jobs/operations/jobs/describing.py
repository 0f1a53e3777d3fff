"""Builds a `JobInfo` from a stored job or its outcome, with the details in its record."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Self, cast

from ... import clock
from ..._internal.ids import part_id, split_part_id
from ...app_state import current_state
from ...driver import Inspectable, history
from ...driver.envelope import Ending, Envelope, Ties
from ...driver.pushes import FIRST_MEMBER_PART
from ...driver.stored import FailedJob, State, StoredBatch, StoredOutcome, StoredRecord
from ...errors import MalformedEnvelope, NewerVersion
from ...records.info import EndReason, JobInfo, JobOutcome, JobState
from ...records.service import AppRecords
from ...serializer.codec import JSON
from ...serializer.records import RecordData
from ..notes.finished import ended_at
from .browsing import AnyJob
from .lookup import find_in_store, find_record, find_workflow, read_ending, running_since

_SEARCHED_LINKS = 100

# "failed" is missing on purpose. If that is the last entry of a job that is gone, an older release has removed the job.
_OUTCOMES: Mapping[Ending | None, JobOutcome] = {
    "succeeded": "succeeded",
    "returned": "succeeded",
    "cancelled": "cancelled",
    "expired": "expired",
    "skipped": "skipped",
    "forgotten": "forgotten",
    "discarded": "discarded",
}

# A discarded job needs a reason, because programs that predate `outcome` read a missing one as success.
_REASONS: Mapping[JobOutcome, EndReason] = {
    "cancelled": "cancelled",
    "expired": "expired",
    "skipped": "skipped",
    "forgotten": "forgotten",
    "discarded": "cancelled",
}


class JobDescriber:
    """Describes the jobs of one store."""

    def __init__(self, records: AppRecords, driver: Inspectable) -> None:
        self._records = records
        self._driver = driver

    def describe_envelope(self, envelope: Envelope) -> JobInfo[Any]:
        """Describe a job that has not started."""
        return describe_envelope(self._records, envelope)

    def describe_stored(self, job: AnyJob, record: StoredRecord | None) -> JobInfo[Any]:
        """Describe a waiting, running or failed job."""
        record = record if record is not None and record.job_id == job.envelope.id else None
        data = RecordData()
        with suppress(MalformedEnvelope, NewerVersion):  # the job's worker reports this
            data = self._load(record)
        data = data if data.belongs_to(job) else RecordData()
        started_at = (data.started_at if data.pushed_at == job.pushed_at else None) or history.first_start(job)
        info = describe_envelope(self._records, job.envelope, data.meta_updates)
        info = replace(info, attempt=job.counters.attempts, dispatched_at=as_time(job.pushed_at))
        if isinstance(job, FailedJob):
            return replace(
                info,
                state=JobState.FAILED,
                outcome="failed",
                progress=data.progress,
                error=f"{job.error.type}: {job.error.message}".splitlines()[0][:500],
                started_at=as_time(started_at),
                ended_at=as_time(job.failed_at),
            )
        if job.state is State.RESERVED:
            started_at = started_at or running_since(self._driver, job, record)
        line = job.line
        return replace(
            info,
            state=JobState.RUNNING if job.state is State.RESERVED else JobState.WAITING,
            progress=job.progress or data.progress,
            error=history.latest_failure(job.history),
            started_at=as_time(started_at),
            blocked_by=line.first if line is not None and line.has_failed else None,
        )

    def describe_ended(
        self, job_id: str, record: StoredRecord | None, stored: StoredOutcome | None
    ) -> JobInfo[Any] | None:
        """Describe a job that has left the store, or return None if it has left no trace."""
        record = record if record is not None and record.job_id == job_id else None
        data = read_ending(self._records, self._driver, job_id, self._load(record))
        if stored is not None:
            data = _with_history(data, stored)
            if stored.outcome == "skipped" and not stored.attempts:  # a duplicate was never stored
                data = replace(data, meta=self._meta_of_workflow(job_id))
        if record is None and data.ended_at is None:
            return None
        info: JobInfo[Any] = JobInfo(
            job_id,
            data.name,
            JobState.DONE if data.has_value else JobState.ENDED,
            data.attempt,
            data.progress,
            queue=data.queue,
            dispatched_at=as_time(data.pushed_at),
            started_at=as_time(data.started_at),
            ended_at=as_time(data.ended_at),
            reason=cast("EndReason | None", data.end_reason),
            _decode_value=_Decoder(self._records, AppRecords.result_of, data.name, data),
            _decode_meta=_meta_decoder(self._records, {**data.meta, **data.meta_updates}),
        )
        info = self._with_workflow(info, None if record is None else record.owner)
        outcome = _OUTCOMES.get(None if stored is None else stored.outcome) or ("succeeded" if data.finished else None)
        return info if outcome is None else with_outcome(info, outcome)

    def has_lost_result(self, stored: StoredOutcome | None) -> bool:
        """Whether a job without a record once had a result, and its id is past `remember_ids`."""
        return stored is not None and stored.outcome == "returned" and ended_at(self._driver, stored.job_id) is None

    def describe_unstored(self, job_id: str) -> JobInfo[Any]:
        """Describe a link or callback of which only its workflow's metadata is known."""
        meta = _meta_decoder(self._records, self._meta_of_workflow(job_id))
        return JobInfo(job_id, None, JobState.WAITING, _decode_meta=meta)

    def find_last_link(self, chain_id: str, *, before: int) -> JobInfo[Any] | None:
        """Describe the last known link of a chain that has ended without a trace in the history."""
        last = None
        for number in range(1, min(before, _SEARCHED_LINKS)):
            record = find_record(self._driver, link_id := part_id(chain_id, number))
            if (link := self.describe_ended(link_id if record is None else record.job_id, record, None)) is None:
                break
            last = link
        return last

    def _meta_of_workflow(self, job_id: str) -> Mapping[str, JSON]:
        """Return the dispatch metadata of the first link or member of this job's workflow."""
        is_batch = isinstance(find_workflow(self._driver, part_id(job_id, 0)), StoredBatch)
        first_id = part_id(job_id, FIRST_MEMBER_PART if is_batch else 1)
        record = find_record(self._driver, first_id)
        if (first := find_in_store(self._driver, first_id if record is None else record.job_id)) is not None:
            return self._records.meta_of(first.envelope)
        return read_ending(self._records, self._driver, first_id, self._load(find_record(self._driver, first_id))).meta

    def _with_workflow(self, info: JobInfo[Any], owner: str | None) -> JobInfo[Any]:
        workflow = find_workflow(self._driver, owner or split_part_id(info.id)[0])
        if isinstance(workflow, StoredBatch):
            return replace(info, batch=workflow.id)
        return info if workflow is None else replace(info, chain=workflow.id)

    def _load(self, record: StoredRecord | None) -> RecordData:
        return RecordData() if record is None else self._records.load(record)


def describe_envelope(
    records: AppRecords, envelope: Envelope, meta_updates: Mapping[str, JSON] | None = None
) -> JobInfo[Any]:
    """Describe a job from its envelope alone."""
    ties = envelope.ties or Ties()
    return JobInfo(
        envelope.id,
        envelope.name,
        JobState.WAITING,
        queue=envelope.queue,
        chain=ties.chain,
        batch=ties.batch,
        _decode_meta=_meta_decoder(records, {**records.meta_of(envelope), **(meta_updates or {})}),
    )


def with_outcome(info: JobInfo[Any], outcome: JobOutcome) -> JobInfo[Any]:
    """Return a copy with this outcome, and the reason that goes with it."""
    return replace(info, outcome=outcome, reason=_REASONS.get(outcome))


def as_time(timestamp: float | None) -> datetime | None:
    """Convert a timestamp that may be unknown."""
    return None if timestamp is None else clock.as_datetime(timestamp)


def _with_history(data: RecordData, stored: StoredOutcome) -> RecordData:
    return replace(
        data,
        name=data.name or stored.name,
        queue=data.queue or stored.queue,
        attempt=data.attempt or stored.attempts,
        ended_at=data.ended_at or stored.at,
    )


def _meta_decoder(records: AppRecords, meta: Mapping[str, JSON]) -> _Decoder | None:
    return _Decoder(records, AppRecords.decode_meta, meta) if meta else None


class _Decoder:
    """A call of an `AppRecords` method that can be copied and pickled, which the app's own objects cannot.

    Copies share the app. An unpickled decoder has no `records`, and uses those of the current app.
    """

    def __init__(self, records: AppRecords | None, method: Callable[..., Any], *arguments: object) -> None:
        self._records = records
        self._method = method
        self._arguments = arguments

    def __call__(self) -> Any:
        return self._method(self._records or current_state().records, *self._arguments)

    def __deepcopy__(self, memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[object, ...]]:
        return type(self), (None, self._method, *self._arguments)
