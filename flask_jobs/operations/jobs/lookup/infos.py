"""Builds a `JobInfo` from a live job or an outcome, with the details in its record."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Self, cast

from .... import clock
from ...._internal.ids import MAX_PART, created_at, part_id
from ....app_state import current_state
from ....driver import (
    history,
)
from ....driver.envelope import Ending, Envelope, Progress, Ties
from ....driver.lookups import LookupResult
from ....driver.stored import FailedJob, State, StoredOutcome, StoredRecord
from ....errors import MalformedEnvelope, NewerVersion
from ....records.info import EndReason, JobInfo, JobOutcome, JobState
from ....records.service import AppRecords
from ....serializer.codec import JSON
from ....serializer.records import RecordData
from ..browsing import AnyJob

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


def describe_stored(
    records: AppRecords, job: AnyJob, record: StoredRecord | None, *, last_progress: Progress | None = None
) -> JobInfo[Any]:
    """Describe a waiting, running or failed job."""
    data = RecordData()
    with suppress(MalformedEnvelope, NewerVersion):  # the job's worker reports this
        data = load_data(records, record)
    data = data if data.belongs_to(job) else RecordData()
    started_at = (data.started_at if data.pushed_at == job.pushed_at else None) or history.first_start(job)
    info = describe_envelope(records, job.envelope, data.meta_updates)
    info = replace(info, attempt=job.counters.attempts, dispatched_at=as_time(job.pushed_at))
    if isinstance(job, FailedJob):
        checkpointed = data.progress if data.steps or data.cursors else None  # a retry resumes from there
        return replace(
            info,
            state=JobState.FAILED,
            outcome="failed",
            progress=checkpointed or last_progress or data.progress,
            error=f"{job.error.type}: {job.error.message}".splitlines()[0][:500],
            started_at=as_time(started_at),
            ended_at=as_time(job.failed_at),
        )
    if job.state is State.RESERVED and record is not None:
        started_at = started_at or created_at(record.stamp)
    position = job.line
    return replace(
        info,
        state=JobState.RUNNING if job.state is State.RESERVED else JobState.WAITING,
        progress=job.progress or data.progress,
        error=history.latest_failure(job.history),
        started_at=as_time(started_at),
        blocked_by=position.first if position is not None and position.has_failed else None,
    )


def describe_ended(records: AppRecords, job_id: str, data: RecordData, lookup: LookupResult) -> JobInfo[Any]:
    """Describe a job that has left the store."""
    if (stored := lookup.outcomes.get(job_id)) is not None:
        data = _with_outcome(data, stored)
    workflow_id = lookup.workflow_of(job_id)
    is_unused_catch = (
        was_never_queued(stored) and job_id == part_id(workflow_id, MAX_PART) and workflow_id not in lookup.batches
    )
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
        chain=workflow_id if workflow_id in lookup.chains or is_unused_catch else None,
        batch=workflow_id if workflow_id in lookup.batches else None,
        _decode_value=_Decoder(records, AppRecords.result_of, data.name, data),
        _decode_meta=_meta_decoder(records, {**data.meta, **data.meta_updates}),
    )
    outcome = _OUTCOMES.get(None if stored is None else stored.outcome) or ("succeeded" if data.finished else None)
    return info if outcome is None else with_outcome(info, outcome)


def describe_unstored(records: AppRecords, job_id: str, meta: Mapping[str, JSON]) -> JobInfo[Any]:
    """Describe a link or callback of which only its workflow's metadata is known."""
    return JobInfo(job_id, None, JobState.ENDED, _decode_meta=_meta_decoder(records, meta))


def is_final(stored: StoredOutcome | None) -> bool:
    """Whether this entry of the history says how the job has ended."""
    return stored is not None and stored.retried_as is None and stored.outcome in _OUTCOMES


def was_never_queued(stored: StoredOutcome | None) -> bool:
    """Whether this is the outcome of a job that its workflow has dropped."""
    return stored is not None and stored.outcome == "skipped" and not stored.attempts


def name_status(info: JobInfo[Any]) -> str:
    """Return the job's outcome, which may be "unknown", or its state if it has not ended."""
    return (info.outcome or info.reason or "unknown") if info.has_ended else info.state.value


def load_data(records: AppRecords, record: StoredRecord | None) -> RecordData:
    """Parse a record that may be missing."""
    return RecordData() if record is None else records.load(record)


def with_outcome(info: JobInfo[Any], outcome: JobOutcome) -> JobInfo[Any]:
    """Return a copy with this outcome, and the reason that goes with it."""
    return replace(info, outcome=outcome, reason=_REASONS.get(outcome))


def as_time(timestamp: float | None) -> datetime | None:
    """Convert a timestamp that may be unknown."""
    return None if timestamp is None else clock.as_datetime(timestamp)


def _with_outcome(data: RecordData, stored: StoredOutcome) -> RecordData:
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
