"""Job records in Redis. Each operation is one script."""

from __future__ import annotations

from dataclasses import replace

from ..._internal.ids import new_id as new_stamp
from ...driver import PORTION, POSTPONE_RECORD, UNFINISHED_RECORD, KeepsRecords
from ...driver.envelope import Reservation
from ...driver.stored import StoredRecord
from .scripts import Scripts, member
from .values import decoded


class RedisRecords(KeepsRecords):
    """Stores job records. A full server still accepts these writes, so that running jobs can finish."""

    _scripts: Scripts

    def claim_record(self, reservation: Reservation, *, create: bool = True) -> StoredRecord | None:
        """Give the record a new stamp and return it, if the reservation is live."""
        envelope = reservation.envelope
        new = StoredRecord.new(envelope, new_stamp())
        lease = envelope.queue, member(reservation.receipt, envelope.id)
        seconds = repr(UNFINISHED_RECORD) if create else ""
        found = self._scripts.run("claim_record", *lease, new.job_id, new.first_id, new.owner or "", new.stamp, seconds)
        return _record(found) if found else None

    def write_record(self, record: StoredRecord, text: str, seconds: float) -> StoredRecord | None:
        """Replace the text if the stamp is unchanged."""
        stamp = new_stamp()
        is_written = self._scripts.run("write_record", record.job_id, record.stamp, stamp, text, repr(float(seconds)))
        return replace(record, stamp=stamp, text=text) if is_written else None

    def find_record(self, job_id: str) -> StoredRecord | None:
        """Return the record with this current or first id."""
        found = self._scripts.run("find_record", job_id)
        return _record(found) if found else None

    def records(self, owner: str, *, after: str | None = None, limit: int = 50) -> list[StoredRecord]:
        """Return a page of the records of a chain or batch."""
        return [_record(found) for found in self._scripts.run("records", owner, after or "", min(limit, PORTION))]

    def move_record(self, old_id: str, new_id: str) -> None:
        """Reassign the record to another job, unless that job has one."""
        self._scripts.run("move_record", old_id, new_id)

    def delete_old_records(self, limit: int = PORTION) -> int:
        """Delete expired records, or extend those still in use. Return how many had expired."""
        return int(self._scripts.run("delete_old_records", min(limit, PORTION), repr(POSTPONE_RECORD)))


def _record(fields: list[bytes]) -> StoredRecord:
    job_id, first_id, owner, stamp, text = map(decoded, fields)
    return StoredRecord(job_id, first_id, owner or None, stamp, text)
