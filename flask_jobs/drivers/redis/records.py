"""Job records in Redis."""

from __future__ import annotations

from dataclasses import replace

from ..._internal.ids import new_id as new_stamp
from ...driver import PORTION, POSTPONE_RECORD, UNFINISHED_RECORD, KeepsRecords
from ...driver.envelope import Reservation
from ...driver.stored import StoredRecord
from .scripts import Scripts, member
from .values import decoded


class RedisRecords(KeepsRecords):
    """Stores job records. Writes succeed even if the server is out of memory, so that running jobs can finish."""

    _scripts: Scripts

    def claim_record(self, reservation: Reservation, *, create: bool = True) -> StoredRecord | None:
        """Claim and return the job's record, with a new fencing token. Returns None if the reservation is stale."""
        envelope = reservation.envelope
        new = StoredRecord.new(envelope, new_stamp())
        lease = envelope.queue, member(reservation.receipt, envelope.id)
        seconds = repr(UNFINISHED_RECORD) if create else ""
        found = self._scripts.run("claim_record", *lease, new.job_id, new.first_id, new.owner or "", new.stamp, seconds)
        return parse_record(found) if found else None

    def write_record(self, record: StoredRecord, text: str, seconds: float) -> StoredRecord | None:
        """Replace the record's text, unless its fencing token has changed."""
        stamp = new_stamp()
        is_written = self._scripts.run("write_record", record.job_id, record.stamp, stamp, text, repr(float(seconds)))
        return replace(record, stamp=stamp, text=text) if is_written else None

    def find_record(self, job_id: str) -> StoredRecord | None:
        """Look up a record by its job's current or original id."""
        found = self._scripts.run("find_record", job_id)
        return parse_record(found) if found else None

    def records(self, owner: str, *, after: str | None = None, limit: int = 50) -> list[StoredRecord]:
        """Return a page of the records that belong to a chain or batch."""
        return [parse_record(found) for found in self._scripts.run("records", owner, after or "", min(limit, PORTION))]

    def move_record(self, old_id: str, new_id: str) -> None:
        """Reassign the record to the job `new_id`, unless that job already has a record."""
        self._scripts.run("move_record", old_id, new_id)

    def delete_old_records(self, limit: int = PORTION) -> int:
        """Delete expired records, but renew any that are still in use. Returns the number deleted or renewed."""
        return int(self._scripts.run("delete_old_records", min(limit, PORTION), repr(POSTPONE_RECORD)))


def parse_record(fields: list[bytes]) -> StoredRecord:
    """Parse a record as the scripts return it."""
    job_id, first_id, owner, stamp, text = map(decoded, fields)
    return StoredRecord(job_id, first_id, owner or None, stamp, text)
