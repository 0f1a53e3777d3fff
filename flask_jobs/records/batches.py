"""What a batch's row does not store: its metadata, and how many results its members should have left."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from .._internal import log
from .._internal.ids import part_id
from ..control import running
from ..dispatch.builder import MEMBER_PARTS
from ..driver import Driver, Inspectable, KeepsLocks, KeepsRecords, RunsBatches, StoresFailedJobs
from ..driver.pushes import BATCH_PARTS, Push
from ..driver.stored import StoredRecord
from ..errors import JobsError, MalformedEnvelope, NewerVersion, NoResult, UnknownJob
from ..serializer.codec import JSON
from ..serializer.metadata import Metadata
from .meta import encoded_meta_option
from .service import AppRecords, store_of

logger = logging.getLogger(__name__)

# How much longer than `keep_result` the members stay counted, in seconds.
_COUNT_RETENTION = 90 * 86_400.0

_PAGE_SIZE = 100


def records_in(driver: KeepsRecords, owner: str) -> Iterator[StoredRecord]:
    """Yield the records of a chain or batch in dispatch order."""
    after = None
    while page := driver.records(owner, after=after, limit=_PAGE_SIZE):
        yield from page
        after = page[-1].first_id


class BatchRecords:
    """Reads the records of a batch's members on behalf of the whole batch."""

    def __init__(self, records: AppRecords) -> None:
        self._records = records

    def count_members(self, driver: Driver, batch_id: str, stored: Sequence[Push]) -> None:
        """Count the newly stored members that set `keep_result`, by job name.

        A crash before this call leaves the count too low, so that `require_results` may miss an expired result.
        """
        if not isinstance(driver, KeepsLocks):
            return
        try:
            for name, count in Counter(push.envelope.name for push in stored).items():
                if (options := self._records.options_of(name)) is not None and options.keep_result is not None:
                    driver.store.tally(_key(batch_id, name), count, seconds=options.keep_result + _COUNT_RETENTION)
        except JobsError:  # the dispatch has succeeded either way
            log.exception(logger, "Could not count the members of batch %s.", batch_id, level=logging.WARNING)

    def require_results(self, driver: KeepsRecords, batch_id: str, name: str) -> int:
        """Raise `NoResult` if results of this job have expired. Return how many results a reader must at least find."""
        if not isinstance(driver, KeepsLocks) or not isinstance(driver, RunsBatches):
            return 0
        batch = driver.batch(batch_id)
        key = _key(batch_id, name)
        if batch is not None and (batch.pending or batch.failed or batch.callbacks):
            return 0  # its records do not expire yet
        if not (dispatched := driver.store.counts([key])[key]):
            return 0
        has_value = Counter(self._find_values(driver, batch_id, name))
        # Any skipped member might be of this job. A pruned batch has lost that count, so one result must suffice.
        skipped = dispatched - 1 if batch is None else batch.skipped
        if has_value[True] + max(skipped, has_value[False]) < dispatched:
            raise expired_results(batch_id, name)
        return has_value[True]

    def inherited_options(self, driver: Driver, batch_id: str) -> Metadata:
        """Return the dispatch options that give a new member the metadata of its batch."""
        attempt = running.get(None)
        if attempt is not None and attempt.reservation.envelope.owner == batch_id:
            meta: Mapping[str, JSON] = self._records.meta_of(attempt.reservation.envelope)
        else:
            meta = next(filter(None, self._find_meta(store_of(driver), batch_id)), {})
        return encoded_meta_option(meta) if meta else {}

    def _find_values(self, driver: KeepsRecords, batch_id: str, name: str) -> Iterator[bool]:
        """Yield whether there is a result, for each member's record that may belong to this job."""
        callbacks = {part_id(batch_id, number) for number in BATCH_PARTS.values()}
        job_class = self._records.resources.registry.job_class
        for record in records_in(driver, batch_id):
            data = self._records.load(record)
            with suppress(UnknownJob):
                if record.first_id not in callbacks and job_class(data.name or name) is job_class(name):
                    yield data.has_value

    def _find_meta(self, driver: Driver, batch_id: str) -> Iterator[Mapping[str, JSON]]:
        """Yield the dispatch metadata of the first members. One that was not skipped is stored, or has a record."""
        batch = driver.batch(batch_id) if isinstance(driver, RunsBatches) else None
        if batch is None or not isinstance(driver, Inspectable) or not isinstance(driver, KeepsRecords):
            return
        for number in MEMBER_PARTS[: batch.skipped + 1]:
            yield self._meta_of_job(driver, part_id(batch_id, number))
        # Read the records last, so that a member that ends meanwhile is still found.
        for record in driver.records(batch_id, limit=len(MEMBER_PARTS)):
            with suppress(MalformedEnvelope, NewerVersion):  # the member's worker reports this
                yield self._records.load(record).meta if record.text else self._meta_of_job(driver, record.job_id)

    def _meta_of_job(self, driver: Inspectable, job_id: str) -> Mapping[str, JSON]:
        job = driver.find_in_store(job_id) or (
            driver.find_failed(job_id) if isinstance(driver, StoresFailedJobs) else None
        )
        return {} if job is None else self._records.meta_of(job.envelope)


def expired_results(batch_id: str, name: str) -> NoResult:
    """Return the error for a batch whose results are incomplete."""
    return NoResult(
        f"Results of {name} in the batch {batch_id} have expired. Increase its keep_result, or read them earlier: in "
        "a callback of the batch, or in a step before the job waits again."
    )


def _key(batch_id: str, name: str) -> str:
    return f"flask_jobs:members:{batch_id}:{name}"
