"""One attempt's exclusive access to its job's record.

Every claim and write replaces the record's stamp, and a write requires the latest stamp. A worker that has lost its
lease therefore either commits before the next claim, which then sees its checkpoint, or cannot commit at all.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from .. import clock, log
from ..control import JobInterrupted
from ..driver import UNFINISHED_RECORD, KeepsRecords, WritesRecordsWithin
from ..envelope import Reservation
from ..errors import ConnectionLost, MalformedEnvelope, NewerVersion, StoreRefused
from ..events import log_fields
from ..serializer.records import RecordData
from ..stored import StoredRecord
from .service import AppRecords

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

logger = logging.getLogger(__name__)

T = TypeVar("T")

RETRY_FOR = 5.0
"""Seconds for which a claim or write is retried while the store is unavailable."""


class Claim:
    """Reads and writes the record of a reserved job. `data` is what is known to be stored.

    The methods raise `JobInterrupted` if another worker has taken over, or the store stays unavailable.
    """

    _record: StoredRecord

    def __init__(self, records: AppRecords, driver: KeepsRecords, reservation: Reservation) -> None:
        self._records = records
        self._reservation = reservation
        self.driver = driver
        self.data = RecordData()

    def acquire(self) -> None:
        """Claim and read the record. Raises `MalformedEnvelope` or `NewerVersion` if it is unreadable."""
        self._records.sweep_occasionally(self.driver)
        _retry(self._claim)
        data = self._records.load(self._record)
        if data.belongs_to(self._reservation):
            self.data = data
        else:  # emptied now, because a retry of this job could not tell that the content is not its own
            self.write(RecordData(), UNFINISHED_RECORD)

    def write(self, data: RecordData, seconds: float) -> None:
        """Store `data` through the driver's own connection."""
        text = self._records.dump(self._record, data)

        def write() -> StoredRecord | None:
            if written := self.driver.write_record(self._record, text, seconds):
                return written
            self._claim()  # an earlier write whose reply was lost may have replaced the stamp
            return self.driver.write_record(self._record, text, seconds)

        self._record, self.data = _require_live(_retry(write)), data

    def commit(self, session: Session, connection: sa.Connection, *, data: RecordData, seconds: float) -> None:
        """Store `data` in the session's transaction, and commit both or neither."""
        assert isinstance(self.driver, WritesRecordsWithin)
        text = self._records.dump(self._record, data)
        try:
            written = _require_live(self.driver.write_record_within(connection, self._record, text, seconds))
            session.commit()
            self._record = written
        except Exception:  # only the record can tell whether a commit that raised took effect
            roll_back(session)
            _retry(self._claim)
            if self._record.text != text:
                raise
            message, fields = "A commit of job %s raised an error but took effect.", log_fields(self._reservation)
            log.exception(logger, message, self._record.job_id, fields=fields)
        self.data = data

    def confirm_finished(self) -> bool:
        """Claim again, which waits for a commit in flight, and return whether the job has finished."""
        record = _retry(lambda: self.driver.claim_record(self._reservation, create=False))
        try:
            data = RecordData() if record is None else self._records.load(record)
        except (MalformedEnvelope, NewerVersion):
            return False
        if data.belongs_to(self._reservation):
            self.data = data
        return self.data.finished

    def _claim(self) -> None:
        self._record = _require_live(self.driver.claim_record(self._reservation))


def roll_back(session: Session | None) -> None:
    """Discard the session's transaction without hiding the error that is being handled."""
    if session is None:
        return
    try:
        session.rollback()
    except Exception:  # the connection is lost, or a timeout interrupted the session in mid-commit
        session.invalidate()


def _require_live(record: StoredRecord | None) -> StoredRecord:
    if record is None:
        raise JobInterrupted("its lease passed to another worker")
    return record


def _retry(call: Callable[[], T]) -> T:
    deadline, pause = clock.monotonic() + RETRY_FOR, 0.05
    while True:
        try:
            return call()
        except (ConnectionLost, StoreRefused) as error:
            if clock.monotonic() + pause > deadline:
                raise JobInterrupted(f"its record is unavailable: {error}") from error
        time.sleep(pause)
        pause = min(2 * pause, 0.5)
