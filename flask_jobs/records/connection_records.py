"""Gives the attempts of a connection access to their records."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from ..dispatch.results import Batch, Options
from ..driver import Driver, KeepsRecords, history
from ..driver.envelope import Envelope, Reservation
from ..errors import MalformedEnvelope, NewerVersion
from ..execution.attempt import Attempt, JobRecords
from ..execution.runtime import AttemptRecord
from ..job import Job
from . import endings
from .replay import Simulation
from .service import AppRecords
from .waits import DurableWaits


class ConnectionRecords(JobRecords):
    """Opens and reads the records of one connection's jobs. `simulation` is set in tests."""

    def __init__(self, records: AppRecords, connection: str, simulation: Simulation | None) -> None:
        self._records = records
        self._connection = connection
        self._simulation = simulation

    def needs_record(self, envelope: Envelope) -> bool:
        """Whether the job has `keep_result`, `atomic` or metadata."""
        return self._records.options_for(envelope) is not None

    def open_checkpoints(self, attempt: Attempt) -> AttemptRecord:
        """Create the checkpoints of an attempt."""
        return DurableWaits(self._records, self._connection, self._simulation, attempt)

    def has_checkpoint(self, driver: Driver, reservation: Reservation, *, surely: bool = False) -> bool:
        """Whether an earlier attempt reached a checkpoint.

        If `surely` is true, ignore a first step that may not have committed. This does not apply after a manual retry,
        because the operator has decided that the job should continue.
        """
        envelope = reservation.envelope
        records = self._records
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

    def decode_resumed(self, envelope: Envelope) -> Job:
        """Rebuild the job, with placeholders for rows that have been deleted."""
        return self._records.resources.serializer.decode(envelope, self._records.load_rows, restores=True)

    def read_meta(self, driver: Driver, reservation: Reservation) -> Mapping[str, Any]:
        """Return the metadata of the job's dispatch, with the updates in its record."""
        meta = self._records.meta_of(reservation.envelope)
        record = driver.find_record(reservation.envelope.id) if isinstance(driver, KeepsRecords) else None
        if record is not None and (data := self._records.load(record)).belongs_to(reservation):
            meta = {**meta, **data.meta_updates}
        return MappingProxyType(self._records.decode_meta(meta, self._records.load_rows))

    def find_batch(self, envelope: Envelope) -> Batch | None:
        """Return the job's batch, or None if it has none that is stored."""
        if envelope.ties is None or envelope.ties.batch is None:
            return None
        return self._records.workflows.find_batch(envelope.ties.batch, Options(connection=self._connection))

    def remember_ending(self, attempt: Attempt) -> None:
        """Store why the job was skipped, its last progress, and whether it swallowed an interruption."""
        endings.remember_ending(self._records, attempt)
