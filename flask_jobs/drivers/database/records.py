"""Job record storage. Records have a separate table, so writing a record in an app transaction never locks its job."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any

import sqlalchemy as sa

from ..._internal.ids import new_id as new_stamp
from ...driver import PORTION, POSTPONE_RECORD, UNFINISHED_RECORD, WritesRecordsWithin
from ...driver.envelope import Reservation
from ...driver.stored import StoredRecord
from ...errors import SchemaMissing
from .base import DatabaseBase
from .compiler import Compiler, constant, limited, parameter, placeholders
from .receipts import IS_LIVE, receipt_parameters
from .schema import RESERVED, batches, chains, failed, jobs
from .schema import records as table
from .servers.errors import NotAllowed, retry_on_conflict
from .servers.postgresql.dialect import Postgresql, text_statement
from .servers.postgresql.sql import WRITE_RECORD
from .statements import OwnTransaction, Transaction, rows_in_chunks

RECORD_COLUMNS = (table.c.job_id, table.c.first_id, table.c.owner, table.c.stamp, table.c.text)


class _StaleClaim(Exception):
    """Raised to roll back the claim on a record if the job's reservation is stale."""


class Records(DatabaseBase, WritesRecordsWithin):
    """Stores job records. Older databases lack the records table, so only creating a record requires it."""

    @retry_on_conflict
    def claim_record(self, reservation: Reservation, *, create: bool = True) -> StoredRecord | None:
        """Lock the job's record, replace its fencing token and return it. Return None if the reservation is stale."""
        if create:
            self.require_table(table)
        elif not self.has_records_table():
            return None
        statements = self._record_statements
        envelope = reservation.envelope
        new = StoredRecord.new(envelope, new_stamp())
        row = {"record_id": new.job_id, "new_stamp": new.stamp}
        # No flush needed: the first durable commit that depends on the claim also flushes it.
        with suppress(_StaleClaim), self.writing(durable=False) as transaction:
            if envelope.retried_from is not None:
                self.move_records(transaction, {envelope.retried_from: envelope.id})
            if create:
                values = {"first": new.first_id, "owner_id": new.owner, "seconds": UNFINISHED_RECORD}
                transaction.run_later(statements.insert, {**row, **values})
            # This waits for any checkpoint being committed. The lease may expire meanwhile, so check the lease last.
            transaction.run_later(statements.restamp, row)
            found, is_live = transaction.rows_of_each(
                [(statements.by_id, row), (statements.is_live, receipt_parameters(reservation))]
            )
            if not is_live:
                raise _StaleClaim
            return StoredRecord(*found[0]) if found else None
        return None

    @retry_on_conflict
    def write_record(self, record: StoredRecord, text: str, seconds: float) -> StoredRecord | None:
        """Replace the record's text if its fencing token is unchanged."""
        with self.writing() as transaction:
            return self._write_record(transaction, record, text, seconds)

    def write_record_within(
        self, connection: sa.Connection, record: StoredRecord, text: str, seconds: float
    ) -> StoredRecord | None:
        """Replace the record's text in the app's transaction if its fencing token is unchanged."""
        with self.within(connection) as transaction:
            return self._write_record(transaction, record, text, seconds)

    def find_record(self, job_id: str) -> StoredRecord | None:
        """Return the record whose current or original job id is `job_id`."""
        if not self.has_records_table():
            return None
        statements = self._record_statements
        row = {"record_id": job_id}
        found = self.read_autocommit(statements.by_id, row) or self.read_autocommit(statements.by_first_id, row)
        return StoredRecord(*max(found)) if found else None

    def records(self, owner: str, *, after: str | None = None, limit: int = 50) -> list[StoredRecord]:
        """Return a page of the records of a chain or batch."""
        if not self.has_records_table():
            return []
        page = {"owner_id": owner, "after": after or "", "limit": min(limit, PORTION)}
        return [StoredRecord(*row) for row in self.read_autocommit(self._record_statements.page, page)]

    @retry_on_conflict
    def move_record(self, old_id: str, new_id: str) -> None:
        """Reassign the record to a different job, unless that job already has a record."""
        if self.has_records_table():
            with self.writing() as transaction:
                self.move_records(transaction, {old_id: new_id})

    @retry_on_conflict
    def delete_old_records(self, limit: int = PORTION) -> int:
        """Delete expired records, extending any that are still needed. Return how many were processed."""
        if not self.has_records_table():
            return 0
        statements = self._record_statements
        due = self.read_autocommit(statements.due, {"limit": min(limit, PORTION)})
        if due:
            with self.writing(durable=False) as transaction:
                for job_id, stamp, is_needed in sorted(due):  # a consistent lock order for concurrent calls
                    row = {"record_id": job_id, "old_stamp": stamp, "seconds": POSTPONE_RECORD}
                    transaction.run_later(statements.postpone if is_needed else statements.delete, row)
        return len(due)

    def has_records_table(self) -> bool:
        """Whether the records table exists and is accessible. Must be called outside a transaction."""
        if table.name not in self._required and self.has_tables():
            with suppress(SchemaMissing, NotAllowed):
                self.read_autocommit(self._record_statements.by_id, {"record_id": ""})
                self._required.add(table.name)
        return table.name in self._required

    def move_records(self, transaction: Transaction, new_ids: Mapping[str, str]) -> None:
        """Move the records of retried jobs from their old ids to their new ones."""
        statements = self._record_statements
        ids = [*new_ids, *new_ids.values()]
        existing = {job_id for (job_id,) in rows_in_chunks(transaction, statements.existing, "record_id", ids)}
        for old_id, new_id in sorted(new_ids.items()):
            if old_id in existing and new_id not in existing:
                transaction.run(statements.move, {"record_id": old_id, "new_id": new_id, "new_stamp": new_stamp()})

    def _write_record(
        self, transaction: Transaction, record: StoredRecord, text: str, seconds: float
    ) -> StoredRecord | None:
        written = replace(record, stamp=new_stamp(), text=text)
        statements = self._record_statements
        old = {"record_id": record.job_id, "old_stamp": record.stamp}
        row = {**old, "new_stamp": written.stamp, "new_text": text, "seconds": seconds}
        if isinstance(transaction, OwnTransaction) or not isinstance(self.dialect, Postgresql):
            return written if transaction.run(statements.write, row) else None
        stamps = transaction.rows(statements.upsert, row)
        if (record.stamp,) in stamps:
            transaction.run(statements.delete, old)
        return written if (written.stamp,) in stamps else None

    @cached_property
    def _record_statements(self) -> _RecordStatements:
        return _RecordStatements(self.compile)


class _RecordStatements:
    def __init__(self, compile_: Compiler) -> None:
        job_id, owner, stamp = (parameter(name, sa.String) for name in ("record_id", "owner_id", "new_stamp"))
        until = compile_.now + parameter("seconds", sa.Double)
        new: dict[str, sa.ColumnElement[Any]] = {
            "job_id": job_id,
            "first_id": parameter("first", sa.String),
            "owner": owner,
            "stamp": stamp,
            "until": until,
            "text": sa.literal_column("''", sa.Text),
        }
        of_job = table.c.job_id == job_id
        has_stamp = table.c.stamp == parameter("old_stamp", sa.String)
        select = sa.select(*RECORD_COLUMNS)
        update = sa.update(table).where(of_job)
        page = select.where(table.c.owner == owner, table.c.first_id > parameter("after", sa.String))
        self.insert = compile_(compile_.dialect.insert_new(table, new))
        self.restamp = compile_(update.values(stamp=stamp))
        self.is_live = compile_(sa.select(jobs.c.seq).where(*IS_LIVE))
        self.write = compile_(
            update.where(has_stamp).values(stamp=stamp, until=until, text=parameter("new_text", sa.Text))
        )
        self.upsert = text_statement(WRITE_RECORD, local_clock=compile_.local_clock)
        self.by_id = compile_(select.where(of_job))
        self.by_first_id = compile_(select.where(table.c.first_id == job_id))
        self.page = compile_(limited(page.order_by(table.c.first_id)))
        self.existing = compile_.for_each_size(
            lambda size: sa.select(table.c.job_id).where(table.c.job_id.in_(placeholders("record_id", size, sa.String)))
        )
        self.move = compile_(update.values(job_id=parameter("new_id", sa.String), stamp=stamp))
        self.due = compile_(_select_due(compile_))
        self.postpone = compile_(update.where(has_stamp).values(until=until))
        self.delete = compile_(sa.delete(table).where(of_job, has_stamp))


def _select_due(compile_: Compiler) -> sa.Select[Any]:
    """Select expired records and whether each is still needed.

    Using one statement ensures that a job is not missed while it moves to the failed jobs table.
    """
    open_jobs = batches.c.pending + batches.c.failed + batches.c.callbacks
    is_needed = sa.or_(
        _exists(jobs.c.id == table.c.job_id),
        _exists(failed.c.id == table.c.job_id),
        _exists(chains.c.id == table.c.owner),
        _exists(batches.c.id == table.c.owner, open_jobs > constant(0)),
    )
    # Extending the record of a running job would make its checkpoint fail under snapshot isolation.
    is_reserved = _exists(jobs.c.id == table.c.job_id, jobs.c.state + constant(0) == constant(RESERVED))
    due = sa.select(table.c.job_id, table.c.stamp, is_needed).where(table.c.until <= compile_.now, ~is_reserved)
    return limited(due.order_by(table.c.until))


def _exists(*conditions: sa.ColumnElement[bool]) -> sa.Exists:
    # The offset makes the planner look up each row instead of hashing the whole table.
    return sa.select(constant(1)).where(*conditions).correlate(table).limit(constant(1)).offset(constant(0)).exists()
