"""Allows a job to resume from a checkpoint even if its rows have since been deleted."""

from __future__ import annotations

from ..driver import Driver, KeepsRecords, history
from ..driver.envelope import Envelope, Reservation
from ..errors import MalformedEnvelope, NewerVersion
from ..job import Job
from .service import AppRecords


class Resumption:
    """Detects and rebuilds one app's partially completed jobs."""

    def __init__(self, records: AppRecords) -> None:
        self._records = records

    def has_checkpoint(self, driver: Driver, reservation: Reservation, *, surely: bool = False) -> bool:
        """Whether an earlier attempt reached a checkpoint.

        If `surely` is true, ignore a first step that may not have committed. This does not apply after a manual retry,
        because the operator has decided that the job should continue.
        """
        envelope, records = reservation.envelope, self._records
        if not isinstance(driver, KeepsRecords):
            return False
        record = driver.find_record(envelope.id)
        if record is None or record.job_id != envelope.id:
            return False
        try:
            data = records.load(record)
        except (MalformedEnvelope, NewerVersion):  # reported later, when the record is claimed
            return True
        # A job without record options claims its record only when it needs it.
        has_begun = not data.is_status_only and (data.name is not None or records.options_for(envelope) is None)
        has_crashed = has_begun and history.has_crashed(reservation.history)
        may_have_committed = (has_crashed or data.has_committed) and (not surely or envelope.retried_from is not None)
        return data.belongs_to(reservation) and bool(data.steps or data.cursors or data.finished or may_have_committed)

    def decode(self, envelope: Envelope) -> Job:
        """Rebuild the job, with placeholders for rows that have been deleted."""
        return self._records.context.serializer.decode(envelope, self._records.load_rows, restores=True)
