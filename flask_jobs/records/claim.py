"""Gives an attempt exclusive access to its job's record.

Every claim and write replaces the record's fencing token (`stamp`), and a write requires the latest token. A worker
that has lost its lease either commits before the next claim, which then sees its checkpoint, or cannot commit at all.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from .. import clock
from .._internal import log
from ..control import JobInterrupted
from ..driver import UNFINISHED_RECORD, KeepsRecords, Renewable, WritesRecordsWithin
from ..driver.envelope import Reservation
from ..driver.stored import StoredRecord
from ..errors import ConnectionLost, MalformedEnvelope, NewerVersion, StoreError, StoreRefused
from ..events import log_fields
from ..serializer.records import RecordData
from ..sessions.sqlite_locks import is_caused_by_sqlite_lock
from .service import AppRecords

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

logger = logging.getLogger(__name__)

T = TypeVar("T")

RETRY_FOR = 5.0
"""How long to retry a claim during a store outage, in seconds. Does not apply if giving up would repeat work."""

# A write that fails this many times in a row, while the store accepts other writes, is treated as rejected.
_MAX_REFUSALS = 5

Sleep = Callable[[float], None]


class RecordUnavailable(StoreError):
    """A job's record could not be read or written. `__cause__` holds the store's error."""


class Claim:
    """Reads and writes the record of a reserved job. `data` is the last content known to be stored.

    The methods raise `JobInterrupted` if another worker has taken over, and `RecordUnavailable` if the store has been
    unavailable for `timeout` seconds. `is_refused` means that the store is available but rejects the record.
    """

    _record: StoredRecord
    is_refused = False

    def __init__(self, records: AppRecords, driver: KeepsRecords, reservation: Reservation) -> None:
        self._records = records
        self._reservation = reservation
        self.driver = driver
        self.data = RecordData()

    def acquire(self, *, timeout: float) -> None:
        """Claim and read the record. Raises `MalformedEnvelope` or `NewerVersion` if it is unreadable."""
        self._records.sweep_occasionally(self.driver)
        self._retry(self._claim, timeout)
        data = self._records.load(self._record)
        if data.belongs_to(self._reservation):
            self.data = data
        else:  # the record is from an earlier job with this id; clear it now, as a retry could not detect that
            self.write(RecordData(), UNFINISHED_RECORD, timeout=timeout)

    def write(self, data: RecordData, seconds: float, *, timeout: float, sleep: Sleep = time.sleep) -> None:
        """Store `data` through the driver's own connection."""
        text = self._records.dump(self._record, data)

        def write() -> StoredRecord | None:
            if written := self.driver.write_record(self._record, text, seconds):
                return written
            self._claim()  # an earlier write whose reply was lost may have replaced the fencing token
            return self.driver.write_record(self._record, text, seconds)

        self._record = _require_live(self._retry(write, timeout, sleep))
        self.data = data

    def commit(
        self, session: Session, connection: sa.Connection, *, data: RecordData, seconds: float, timeout: float
    ) -> bool:
        """Store `data` in the session's transaction, and commit atomically.

        Returns False if `commit()` raised even though the database committed. In that case, the session wrongly treats
        its new instances as unsaved.
        """
        assert isinstance(self.driver, WritesRecordsWithin)
        text = self._records.dump(self._record, data)
        try:
            written = _require_live(self.driver.write_record_within(connection, self._record, text, seconds))
            session.commit()
        except Exception:  # the commit may have succeeded anyway, which only the record can show
            roll_back(session)
            self._retry(self._claim, timeout)
            if self._record.text != text:
                raise
            message = "A commit of job %s raised an error but took effect."
            fields = log_fields(self._reservation)
            log.exception(logger, message, self._record.job_id, fields=fields)
            self.data = data
            return False
        self._record = written
        self.data = data
        return True

    def confirm_finished(self) -> bool:
        """Return whether the job has finished. Claims the record again first, to wait for any in-flight commit."""
        if self.is_refused:
            return False
        record = self._retry(lambda: self.driver.claim_record(self._reservation, create=False), RETRY_FOR)
        try:
            data = RecordData() if record is None else self._records.load(record)
        except (MalformedEnvelope, NewerVersion):
            return False
        if data.belongs_to(self._reservation):
            self.data = data
        return self.data.finished

    def _claim(self) -> None:
        self._record = _require_live(self.driver.claim_record(self._reservation))

    def _retry(self, call: Callable[[], T], timeout: float, sleep: Sleep = time.sleep) -> T:
        deadline = clock.monotonic() + timeout
        pause = 0.05
        refusals = 0
        while True:
            try:
                return call()
            except (ConnectionLost, StoreRefused) as error:
                if clock.monotonic() + pause > deadline:
                    raise RecordUnavailable(f"The job's record is unavailable: {error}") from error
                # A locked SQLite file still renews leases, so a renewal would not show that it accepts writes.
                refusals = refusals + 1 if not is_caused_by_sqlite_lock(error) and self._accepts_writes() else 0
                if refusals >= _MAX_REFUSALS:
                    self.is_refused = True
                    raise RecordUnavailable(
                        f"The store is available, but rejects the job's record: {error} The job may have done its "
                        "work, so check that before you retry it."
                    ) from error
            sleep(pause)
            pause = min(2 * pause, 0.5)

    def _accepts_writes(self) -> bool:
        try:
            return isinstance(self.driver, Renewable) and not self.driver.renew([self._reservation])
        except (ConnectionLost, StoreRefused):
            return False


def roll_back(session: Session | None) -> None:
    """Discard the session's transaction without hiding the error that is being handled."""
    if session is None or getattr(getattr(session.bind, "dialect", None), "is_async", False):
        return  # an async session needs its event loop, and is closed with the app context
    try:
        session.rollback()
    except Exception as error:  # the connection is lost, or a timeout interrupted the commit
        # SQLAlchemy discards a lost connection itself. Invalidating the session would also detach the job's rows.
        if session.in_transaction() or not getattr(error, "connection_invalidated", False):
            session.invalidate()


def _require_live(record: StoredRecord | None) -> StoredRecord:
    if record is None:
        raise JobInterrupted("its lease passed to another worker")
    return record
