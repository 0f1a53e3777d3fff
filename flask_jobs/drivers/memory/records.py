"""Job records in memory."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from heapq import nsmallest

from ..._internal.ids import new_id as new_stamp
from ...driver import PORTION, POSTPONE_RECORD, UNFINISHED_RECORD, KeepsRecords
from ...driver.envelope import Reservation
from ...driver.stored import StoredRecord
from .workflows import Workflows


class Records(Workflows, KeepsRecords):
    """Stores each job record with its expiry time. A record is kept while its chain or batch needs it."""

    def __init__(self, now: Callable[[], float], *, remember_ids: float) -> None:
        super().__init__(now, remember_ids=remember_ids)
        self._records: dict[str, tuple[StoredRecord, float]] = {}

    def claim_record(self, reservation: Reservation, *, create: bool = True) -> StoredRecord | None:
        """Claim and return the job's record, with a new fencing token. Returns None if the reservation is stale."""
        envelope = reservation.envelope
        with self.lock:
            if self.reserved_job(reservation) is None:
                return None
            if envelope.retried_from is not None:
                self.move_record(envelope.retried_from, envelope.id)
            if envelope.id in self._records:
                return self._restamp(*self._records[envelope.id])
            if not create:
                return None
            return self._restamp(StoredRecord.new(envelope, ""), self.now() + UNFINISHED_RECORD)

    def write_record(self, record: StoredRecord, text: str, seconds: float) -> StoredRecord | None:
        """Replace the record's text, unless its fencing token has changed."""
        with self.lock:
            if record.job_id not in self._records or self._records[record.job_id][0].stamp != record.stamp:
                return None
            return self._restamp(replace(record, text=text), self.now() + seconds)

    def find_record(self, job_id: str) -> StoredRecord | None:
        """Look up a record by its job's current or original id."""
        with self.lock:
            if job_id in self._records:
                return self._records[job_id][0]
            for record, _ in reversed(self._records.values()):
                if record.first_id == job_id:
                    return record
            return None

    def records(self, owner: str, *, after: str | None = None, limit: int = 50) -> list[StoredRecord]:
        """Return a page of the records that belong to a chain or batch."""
        with self.lock:
            found = [one for one, _ in self._records.values() if one.owner == owner and one.first_id > (after or "")]
            return nsmallest(min(limit, PORTION), found, key=lambda record: record.first_id)

    def move_record(self, old_id: str, new_id: str) -> None:
        """Reassign the record to the job `new_id`, unless that job already has a record."""
        with self.lock:
            if old_id in self._records and new_id not in self._records:
                record, until = self._records.pop(old_id)
                self._restamp(replace(record, job_id=new_id), until)

    def delete_old_records(self, limit: int = PORTION) -> int:
        """Delete expired records, but renew any that are still in use. Returns the number deleted or renewed."""
        with self.lock:
            now = self.now()
            expired = [record for record, until in self._records.values() if until <= now]
            due = expired[: min(limit, PORTION)]
            for record in due:
                if self._is_in_use(record) or self._awaits_retry(record):
                    self._records[record.job_id] = record, now + POSTPONE_RECORD
                else:
                    del self._records[record.job_id]
            return len(due)

    def _restamp(self, record: StoredRecord, until: float) -> StoredRecord:
        record = replace(record, stamp=new_stamp())
        self._records[record.job_id] = record, until
        return record

    def _is_in_use(self, record: StoredRecord) -> bool:
        if record.job_id in self.table.jobs or record.owner in self._chains:
            return True
        batch = self.batch(record.owner or "")
        return batch is not None and batch.pending + batch.callbacks > 0

    def _awaits_retry(self, record: StoredRecord) -> bool:
        batch = self.batch(record.owner or "")
        return record.job_id in self.failures or (batch is not None and batch.failed > 0)
