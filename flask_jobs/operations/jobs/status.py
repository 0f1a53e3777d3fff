"""Implements `Jobs.find_job`, `Jobs.results` and `Jobs.workers`, which report on jobs and workers to the app."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, Self, cast

from ... import clock
from ..._internal.ids import MAX_PART, part_id, split_part_id
from ...app_state import current_state
from ...control import running
from ...dispatch.pusher import PendingPush
from ...dispatch.results import Dispatched, Status
from ...driver import Driver, Inspectable, KeepsRecords, StoresFailedJobs, history, validation
from ...driver.envelope import Envelope
from ...driver.pushes import BATCH_PARTS, FIRST_MEMBER_PART, Role, pushes_in
from ...driver.stored import FailedJob, State, StoredBatch, StoredChain, StoredJob, StoredRecord
from ...drivers.fake import FakeDriver
from ...errors import CapabilityMissing, InvalidArgument, MalformedEnvelope, NewerVersion, UnknownJob
from ...execution.pipeline import JobRun
from ...job import Job
from ...records.batches import BatchRecords, expired_results, records_in
from ...records.info import EndReason, JobInfo, JobState, WorkerInfo
from ...records.service import AppRecords, require_records, store_of
from ...registry.options import read_or_default
from ...serializer.codec import JSON
from ...serializer.records import RecordData
from ...sessions import transactions
from ..notes.heartbeats import read_heartbeats
from .lookup import find_record, find_workflow, read_ending, running_since

_FIRST_POLL_INTERVAL, _MAX_POLL_INTERVAL = 0.02, 0.5

_SEARCHED_LINKS = 100


class JobLookup:
    """Looks up jobs of the class or task given as `of`, or all jobs if `of` is None."""

    def __init__(self, records: AppRecords, of: Any) -> None:
        self._records = records
        self._context = context = records.context
        self._name = None if of is None else context.registry.name_of(of)
        cls = Job if self._name is None else context.registry.job_class(self._name)
        self._connection = read_or_default(cls, "connection")

    def find(self, job: object, *, wait: object, connection: str | None) -> JobInfo[Any] | None:
        """Return the status of a job, waiting up to `wait` seconds for it to finish."""
        seconds = validation.seconds(wait, what="wait")
        is_deferred = isinstance(job, Dispatched) and job.status is Status.DEFERRED
        if isinstance(job, Dispatched):
            connection = connection or job.connection
            job = job.holder or job.id
        try:
            job_id = validation.job_id(job)
        except InvalidArgument:
            return None
        deferred = self._find_deferred(job_id)
        is_deferred |= deferred is not None
        if seconds:
            self._check_deadlock(is_deferred)
        if is_deferred:
            info = JobInfo(job_id, None, JobState.WAITING) if deferred is None else self._describe_envelope(deferred)
            return info if self._matches(info.name) else None
        driver = self._driver(connection, job_id)
        if not isinstance(driver, Inspectable):
            raise CapabilityMissing("find_job() requires a connection whose driver implements Inspectable.")
        return self._poll(driver, job_id, 0 if isinstance(driver, FakeDriver) else seconds)

    def results(self, *, within: object, connection: str | None) -> Iterator[Any]:
        """Validate the arguments eagerly, and return a lazy iterator over the results of a chain or batch."""
        options = self._records.options_of(self._name or "")
        if options is None or options.keep_result is None:
            raise InvalidArgument(f"{self._name} stores no results. Add keep_result=3600 (seconds) to its options.")
        run = running.get(None)
        own = None if run is None else run.reservation.envelope.owner
        owner = own if within is None else validation.job_id(within)
        if owner is None:
            raise InvalidArgument("No job of a chain or batch is running. Pass the id of one as within=.")
        driver = None
        if isinstance(run, JobRun) and connection is None and (owner == own or find_workflow(run.driver, owner)):
            driver = _swept_store(run.driver)
        name = connection or self._connection or self._context.config.default
        return self._values(require_records(driver or self._driver(connection, owner), name), owner)

    def _values(self, driver: KeepsRecords, owner: str) -> Iterator[Any]:
        assert self._name is not None
        expected = BatchRecords(self._records).require_results(driver, owner, self._name)
        for data in map(self._records.load, records_in(driver, owner)):
            if data.has_value and self._matches(data.name):
                expected -= 1
                yield self._records.result_of(data.name, data)
        if expected > 0:  # they expired during the iteration
            raise expired_results(owner, self._name)

    def _driver(self, connection: str | None, subject: str) -> Driver:
        return _swept_store(self._context.connections.driver(connection or self._connection, subject))

    def _matches(self, name: str | None) -> bool:
        if self._name is None or name is None:
            return True
        registry = self._context.registry
        with suppress(UnknownJob):
            return registry.job_class(name) is registry.job_class(self._name)
        return False

    def _find_deferred(self, job_id: str) -> Envelope | None:
        queued = transactions.queued_for(self._context.sessions.existing(), self._context.dispatcher)
        pushes = (push for item in queued if isinstance(item, PendingPush) for push in pushes_in(item.package))
        return next((push.envelope for push in pushes if push.envelope.id == job_id), None)

    def _check_deadlock(self, is_deferred: bool) -> None:
        if running.get(None) is not None:
            raise InvalidArgument("A job cannot wait for another job, which may need its worker. Use a chain or batch.")
        if is_deferred:
            raise InvalidArgument("Cannot wait for a job that is stored only when the session commits. Commit first.")
        if self._context.sessions.holds_sqlite_lock():
            raise InvalidArgument("Cannot wait for a job while the session holds SQLite's write lock. Commit first.")

    def _poll(self, driver: Inspectable, job_id: str, seconds: float) -> JobInfo[Any] | None:
        deadline, pause = clock.monotonic() + seconds, _FIRST_POLL_INTERVAL
        while (info := self._read_or_predict(driver, job_id)) is not None and self._matches(info.name):
            if info.has_ended or (left := deadline - clock.monotonic()) <= 0:
                return info
            time.sleep(min(pause, left))
            pause = min(1.5 * pause, _MAX_POLL_INTERVAL)
        return None

    def _read(self, driver: Inspectable, job_id: str) -> JobInfo[Any] | None:
        record = find_record(driver, job_id)
        while True:
            current = job_id if record is None else record.job_id
            # After a manual retry, the record has a new id, and a new job may have reused the original id.
            job = _find(driver, current) or (None if current == job_id else _find(driver, job_id))
            if job is not None:
                # Read the record again if the job may have yielded meanwhile, which moves its progress into the record.
                is_released = isinstance(job, StoredJob) and job.progress is None and job.history
                return self._describe(driver, job, find_record(driver, job.envelope.id) if is_released else record)
            # The job may have been queued, finished or been retried since the record was read.
            had_record = record is not None
            record = find_record(driver, job_id) or (record and find_record(driver, record.first_id))
            if record is None or (had_record and record.job_id == current):
                return self._describe_ended(driver, current, record)

    def _read_or_predict(self, driver: Inspectable, job_id: str) -> JobInfo[Any] | None:
        info = self._read(driver, job_id)
        if info is not None and info.state is not JobState.ENDED:
            return info
        if (part := info or self._describe_part(driver, job_id)) is not None and not part.has_ended:
            return part
        # A link or callback may have been queued since it was looked for. From now on, it cannot appear any more.
        return self._read(driver, job_id) or part

    def _describe(self, driver: Inspectable, job: StoredJob | FailedJob, record: StoredRecord | None) -> JobInfo[Any]:
        data, is_own = RecordData(), record is not None and record.job_id == job.envelope.id
        if record is not None and is_own:
            with suppress(MalformedEnvelope, NewerVersion):  # the job's worker reports this
                data = self._records.load(record)
        data = data if data.belongs_to(job) else RecordData()
        started_at = (data.started_at if data.pushed_at == job.pushed_at else None) or history.first_start(job)
        info = self._describe_envelope(job.envelope, data.meta_updates)
        info = replace(info, attempt=job.counters.attempts, progress=data.progress, dispatched_at=_time(job.pushed_at))
        if isinstance(job, FailedJob):
            error = f"{job.error.type}: {job.error.message}".splitlines()[0][:500]
            return replace(
                info, state=JobState.FAILED, error=error, started_at=_time(started_at), ended_at=_time(job.failed_at)
            )
        if job.state is State.RESERVED:
            started_at = started_at or running_since(driver, job, record if is_own else None)
        return replace(
            info,
            state=JobState.RUNNING if job.state is State.RESERVED else JobState.WAITING,
            progress=job.progress or data.progress,
            error=history.latest_failure(job.history),
            started_at=_time(started_at),
        )

    def _describe_envelope(self, envelope: Envelope, meta_updates: Mapping[str, JSON] | None = None) -> JobInfo[Any]:
        meta = self._meta_decoder({**self._records.meta_of(envelope), **(meta_updates or {})})
        return JobInfo(envelope.id, envelope.name, JobState.WAITING, queue=envelope.queue, _decode_meta=meta)

    def _describe_ended(self, driver: Inspectable, job_id: str, record: StoredRecord | None) -> JobInfo[Any] | None:
        data = read_ending(
            self._records, driver, job_id, RecordData() if record is None else self._records.load(record)
        )
        if record is None and data.ended_at is None:
            return None
        return JobInfo(
            job_id,
            data.name,
            JobState.DONE if data.has_value else JobState.ENDED,
            data.attempt,
            data.progress,
            queue=data.queue,
            dispatched_at=_time(data.pushed_at),
            started_at=_time(data.started_at),
            ended_at=_time(data.ended_at),
            reason=cast("EndReason | None", data.end_reason),
            _decode_value=_Decoder(self._records, AppRecords.result_of, data.name or self._name, data),
            _decode_meta=self._meta_decoder({**data.meta, **data.meta_updates}),
        )

    def _describe_part(self, driver: Inspectable, job_id: str) -> JobInfo[Any] | None:
        """Describe a link or callback that has not been queued, from the workflow that its id refers to."""
        workflow_id, number = split_part_id(job_id)
        match find_workflow(driver, workflow_id) if number else None:
            case StoredChain() as chain:
                for envelope in (*chain.waiting, chain.catch):
                    if envelope is not None and envelope.id == job_id:
                        return replace(self._describe_envelope(envelope), dispatched_at=_time(chain.created_at))
                return None
            case StoredBatch() as batch:
                if number not in BATCH_PARTS.values():
                    return None
                info = self._describe_unqueued(driver, job_id, part_id(workflow_id, FIRST_MEMBER_PART))
                return _describe_callback(replace(info, dispatched_at=_time(batch.created_at)), batch, number)
        return self._describe_dropped_link(driver, job_id)

    def _describe_dropped_link(self, driver: Inspectable, job_id: str) -> JobInfo[Any] | None:
        """Describe a job whose chain has ended before reaching it."""
        chain_id, number = split_part_id(job_id)
        first_id = part_id(chain_id, 1)
        if number < 2 or (first := self._read(driver, first_id)) is None or not first.has_ended:
            return None
        last = first
        for link in range(2, min(number, _SEARCHED_LINKS)):
            following = self._read(driver, part_id(chain_id, link))
            if following is None:
                break
            last = following
        info = replace(self._describe_unqueued(driver, job_id, first_id), state=JobState.ENDED)
        if last.reason in ("cancelled", "forgotten"):
            return replace(info, reason=last.reason, ended_at=last.ended_at)
        # A catch job is skipped if its chain succeeds. Of any other job, only the end of the chain is known.
        if number == MAX_PART:
            return replace(info, reason="skipped", ended_at=last.ended_at)
        return info

    def _describe_unqueued(self, driver: Inspectable, job_id: str, sibling_id: str) -> JobInfo[Any]:
        """Describe a job that cannot be read, with the dispatch metadata of another job of its workflow."""
        record = find_record(driver, sibling_id)
        if (sibling := _find(driver, sibling_id if record is None else record.job_id)) is not None:
            meta: Mapping[str, JSON] = self._records.meta_of(sibling.envelope)
        else:
            record = find_record(driver, sibling_id)
            data = RecordData() if record is None else self._records.load(record)
            meta = read_ending(self._records, driver, sibling_id, data).meta
        return JobInfo(job_id, None, JobState.WAITING, _decode_meta=self._meta_decoder(meta))

    def _meta_decoder(self, meta: Mapping[str, JSON]) -> _Decoder | None:
        return _Decoder(self._records, AppRecords.decode_meta, meta) if meta else None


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


def live_workers(driver: Driver, queue: str | None) -> list[WorkerInfo]:
    """Return the started workers of all supervisors that are reporting, optionally only those of one queue."""
    return [
        WorkerInfo(
            host=report.host,
            pid=worker.pid,
            queues=report.queues,
            pool=report.name,
            job_ids=tuple(job.id for job in worker.jobs),
            is_paused=report.is_paused or worker.is_paused or worker.is_in_maintenance,
            is_stopping=worker.is_stopping,
        )
        for report in read_heartbeats(driver)
        if not report.is_silent and queue in (None, *report.queues)
        for worker in report.workers
        if worker.is_ready
    ]


def _describe_callback(info: JobInfo[Any], batch: StoredBatch, number: int) -> JobInfo[Any]:
    """Add the state of a callback that is not stored, and is not known to have run."""
    is_then = number == BATCH_PARTS[Role.THEN]
    if batch.finished_at is None or (is_then and batch.failed and not batch.cancelled_at):  # a retry may yet succeed
        return info
    is_skipped = batch.cancelled_at if is_then else number == BATCH_PARTS[Role.CATCH] and not batch.failed
    ended = replace(info, state=JobState.ENDED)
    return replace(ended, reason="skipped", ended_at=_time(batch.finished_at)) if is_skipped else ended


def _swept_store(driver: Driver) -> Driver:
    store = store_of(driver)
    if not store.durable and isinstance(store, KeepsRecords):  # no worker sweeps in-memory records
        store.delete_old_records()
    return store


def _time(timestamp: float | None) -> datetime | None:
    return None if timestamp is None else clock.as_datetime(timestamp)


def _find(driver: Inspectable, job_id: str) -> StoredJob | FailedJob | None:
    # Check the failed jobs last, so that a job that fails between the two reads is still found.
    job = driver.find_in_store(job_id)
    return driver.find_failed(job_id) if job is None and isinstance(driver, StoresFailedJobs) else job
