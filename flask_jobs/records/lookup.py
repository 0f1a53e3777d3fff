"""Implements `Jobs.find_job` and `Jobs.results`, which read the status and results of jobs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from .. import clock
from ..control import running
from ..dispatch import transactions
from ..dispatch.pusher import PendingPush
from ..dispatch.results import Dispatched, Status
from ..driver import Driver, Inspectable, KeepsRecords, StoresFailedJobs, history, validation
from ..driver.operator_capabilities import RemembersEnds
from ..driver.pushes import pushes_in
from ..driver.stored import FailedJob, State, StoredJob, StoredRecord
from ..drivers.fake import FakeDriver
from ..errors import CapabilityMissing, InvalidArgument, MalformedEnvelope, NewerVersion, UnknownJob
from ..execution.pipeline import JobRun
from ..job import Job
from ..registry.options import read_or_default
from ..serializer.records import RecordData
from .info import JobInfo, JobState
from .service import AppRecords, require_records, store_of

_FIRST_POLL_INTERVAL, _MAX_POLL_INTERVAL = 0.02, 0.5

_PAGE_SIZE = 100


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
        deferred_name = self._name_if_deferred(job_id)
        is_deferred |= deferred_name is not None
        if seconds:
            self._check_deadlock(is_deferred)
        if is_deferred:
            return JobInfo(job_id, deferred_name, JobState.WAITING) if self._matches(deferred_name) else None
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
        driver = run.driver if isinstance(run, JobRun) and owner == own and connection is None else None
        name = connection or self._connection or self._context.config.default
        return self._values(require_records(driver or self._driver(connection, owner), name), owner)

    def _values(self, driver: KeepsRecords, owner: str) -> Iterator[Any]:
        after = None
        while page := driver.records(owner, after=after, limit=_PAGE_SIZE):
            for data in map(self._records.load, page):
                if data.has_value and self._matches(data.name):
                    yield self._records.result_of(data.name, data)
            after = page[-1].first_id

    def _driver(self, connection: str | None, subject: str) -> Driver:
        driver = store_of(self._context.connections.driver(connection or self._connection, subject))
        if not driver.durable and isinstance(driver, KeepsRecords):  # no worker sweeps in-memory records
            driver.delete_old_records()
        return driver

    def _matches(self, name: str | None) -> bool:
        if self._name is None or name is None:
            return True
        registry = self._context.registry
        with suppress(UnknownJob):
            return registry.job_class(name) is registry.job_class(self._name)
        return False

    def _name_if_deferred(self, job_id: str) -> str | None:
        queued = transactions.queued_for(self._context.sessions.existing(), self._context.dispatcher)
        pushes = (push for item in queued if isinstance(item, PendingPush) for push in pushes_in(item.package))
        return next((push.envelope.name for push in pushes if push.envelope.id == job_id), None)

    def _check_deadlock(self, is_deferred: bool) -> None:
        if running.get(None) is not None:
            raise InvalidArgument("A job cannot wait for another job, which may need its worker. Use a chain or batch.")
        if is_deferred:
            raise InvalidArgument("Cannot wait for a job that is stored only when the session commits. Commit first.")
        if self._context.sessions.holds_sqlite_lock():
            raise InvalidArgument("Cannot wait for a job while the session holds SQLite's write lock. Commit first.")

    def _poll(self, driver: Inspectable, job_id: str, seconds: float) -> JobInfo[Any] | None:
        deadline, pause = clock.monotonic() + seconds, _FIRST_POLL_INTERVAL
        while (info := self._read(driver, job_id)) is not None and self._matches(info.name):
            if info.has_ended or (left := deadline - clock.monotonic()) <= 0:
                return info
            time.sleep(min(pause, left))
            pause = min(1.5 * pause, _MAX_POLL_INTERVAL)
        return None

    def _read(self, driver: Inspectable, job_id: str) -> JobInfo[Any] | None:
        find_record = driver.find_record if isinstance(driver, KeepsRecords) else lambda job_id: None
        record = find_record(job_id)
        while True:
            current = job_id if record is None else record.job_id
            # After a manual retry, the record has a new id, and a new job may have reused the original id.
            job = _find(driver, current) or (None if current == job_id else _find(driver, job_id))
            if job is not None:
                # Read the record again if the job may have yielded meanwhile, which moves its progress into the record.
                is_released = isinstance(job, StoredJob) and job.progress is None and job.history
                return self._describe(job, find_record(job.envelope.id) if is_released else record)
            # The job may have finished or been retried since the record was read.
            record = find_record(job_id) or (record and find_record(record.first_id))
            if record is None or record.job_id == current:
                return self._describe_ended(driver, current, record)

    def _describe(self, job: StoredJob | FailedJob, record: StoredRecord | None) -> JobInfo[Any]:
        data = RecordData()
        if record is not None and record.job_id == job.envelope.id:
            with suppress(MalformedEnvelope, NewerVersion):  # only the progress is needed
                data = self._records.load(record)
        if isinstance(job, FailedJob):
            error = f"{job.error.type}: {job.error.message}".splitlines()[0][:500]
            return JobInfo(job.envelope.id, job.name, JobState.FAILED, job.counters.attempts, data.progress, error)
        return JobInfo(
            id=job.envelope.id,
            name=job.name,
            state=JobState.RUNNING if job.state is State.RESERVED else JobState.WAITING,
            attempt=job.counters.attempts,
            progress=job.progress or (data.progress if data.belongs_to(job) else None),
            error=history.latest_failure(job.history),
        )

    def _describe_ended(self, driver: Inspectable, job_id: str, record: StoredRecord | None) -> JobInfo[Any] | None:
        if record is None and (not isinstance(driver, RemembersEnds) or driver.ended_at(job_id) is None):
            return None
        data = RecordData() if record is None else self._records.load(record)
        state = JobState.DONE if data.has_value else JobState.ENDED
        decode = partial(self._records.result_of, data.name or self._name, data)
        return JobInfo(job_id, data.name, state, data.attempt, data.progress, None, decode)


def _find(driver: Inspectable, job_id: str) -> StoredJob | FailedJob | None:
    # Check the failed jobs last, so that a job that fails between the two reads is still found.
    job = driver.find_in_store(job_id)
    return driver.find_failed(job_id) if job is None and isinstance(driver, StoresFailedJobs) else job
