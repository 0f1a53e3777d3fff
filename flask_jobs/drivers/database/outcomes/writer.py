"""Writes outcomes and index entries, in the transaction that ends or stores their jobs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

import sqlalchemy as sa

from ....driver.digests import digests_in
from ....driver.envelope import Ack, Ending, Envelope
from ...transitions import chunked
from ..base import DatabaseBase
from ..compiler import Compiler, column_parameters, in_chunks, parameter, placeholders
from ..receipts import all_live
from ..schema import failed, jobs, outcomes, refs
from ..servers.dialect import Parameters, Select, Statement
from ..statements import OwnTransaction, Transaction, multi_row_insert, run_for_each

_COPIED = ("id", "name", "queue", "attempts")

# psycopg needs about a kilobyte of memory for each parameter of a statement.
_RETRIES_PER_INSERT = 250


class OutcomeWriter:
    """Writes to the history tables. Does nothing while they are unavailable, or if `keep_history` is 0."""

    def __init__(self, database: DatabaseBase) -> None:
        compile_ = database.compile
        self.is_enabled = database.writes_outcomes
        self._dialect = compile_.dialect
        outcome = column_parameters(outcomes, *_COPIED, "outcome", "retried_as")
        self._insert_outcome = compile_(sa.insert(outcomes).inline().values(**outcome, at=compile_.now))
        entry = {**column_parameters(refs, "digest", "job_id"), "at": compile_.now}
        self.insert_entry = compile_(self._dialect.insert_ignoring_duplicates(refs, entry))
        self._copy_live = compile_.for_each_size(partial(_copy_live, compile_))
        self._copy_by_id = {
            table: compile_.for_each_size(partial(_copy_by_id, compile_, table)) for table in (jobs, failed)
        }

    def index(self, transaction: Transaction, envelopes: Iterable[Envelope]) -> None:
        """Index the jobs by the digests in their bodies."""
        if self.is_enabled(transaction):
            self._insert(transaction, self.insert_entry, index_entries(envelopes))

    def record_acks(self, transaction: OwnTransaction, acks: Sequence[Ack]) -> None:
        """Record the outcomes of live reservations. Their rows must be locked, and not deleted yet."""
        if not self.is_enabled(transaction):
            return
        groups: dict[tuple[str, str], list[int]] = {}
        for ack in acks:
            number, _, holder = ack.reservation.receipt.partition(":")
            groups.setdefault((holder, ack.outcome), []).append(int(number))
        for (holder, outcome), numbers in groups.items():
            for chunk in in_chunks("seq", numbers):
                transaction.run_later(self._copy_live(len(chunk)), {"holder": holder, "outcome": outcome, **chunk})

    def record_removed(self, transaction: Transaction, table: sa.Table, job_ids: Sequence[str]) -> None:
        """Record that waiting jobs are cancelled, or failed jobs forgotten. Their rows must not be deleted yet."""
        if not self.is_enabled(transaction):
            return
        outcome = "forgotten" if table is failed else "cancelled"
        for chunk in in_chunks("id", job_ids):
            run_for_each(transaction, self._copy_by_id[table](len(chunk)), [{"outcome": outcome, **chunk}])

    def record_unqueued(self, transaction: Transaction, envelopes: Sequence[Envelope], outcome: Ending) -> None:
        """Record and index jobs that end without having been queued."""
        if self.is_enabled(transaction):
            self._insert(transaction, self._insert_outcome, [_outcome_row(job, outcome) for job in envelopes])
            self.index(transaction, envelopes)

    def record_retries(self, transaction: Transaction, retries: Sequence[tuple[Envelope, int]]) -> None:
        """Index each retry, and link its failed job to it. A retry is given with the attempts of that failed job."""
        if not self.is_enabled(transaction):
            return
        rows = [
            {**_outcome_row(retry, "retried"), "id": retry.retried_from, "attempts": attempts, "retried_as": retry.id}
            for retry, attempts in retries
        ]
        for chunk in chunked(rows, _RETRIES_PER_INSERT):
            self._insert(transaction, self._insert_outcome, chunk)
        self.index(transaction, [retry for retry, _ in retries])

    def _insert(self, transaction: Transaction, insert: Statement, rows: Sequence[Parameters]) -> None:
        for chunk in chunked(rows):
            if self._dialect.has_one_writer:  # SQLite has no round trips to save
                transaction.run_many(insert, chunk)
            else:
                statement, parameters = multi_row_insert(insert, chunk)
                run_for_each(transaction, statement, [parameters])


def index_entries(envelopes: Iterable[Envelope]) -> list[Parameters]:
    """Return the parameters of `OutcomeWriter.insert_entry` for each digest of these jobs."""
    return [{"digest": digest, "job_id": job.id} for job in envelopes for digest in digests_in(job.body)]


def _outcome_row(job: Envelope, outcome: Ending) -> Parameters:
    return {"id": job.id, "name": job.name, "queue": job.queue, "attempts": 0, "outcome": outcome, "retried_as": None}


def _select_outcomes(compile_: Compiler, table: sa.Table) -> Select:
    return sa.select(*(table.c[name] for name in _COPIED), parameter("outcome", sa.String), compile_.now)


def _insert_outcomes(found: Select) -> sa.Insert:
    return sa.insert(outcomes).from_select([*_COPIED, "outcome", "at"], found)


def _copy_live(compile_: Compiler, size: int) -> sa.Insert:
    found = _select_outcomes(compile_, jobs).where(*all_live(size))
    return _insert_outcomes(compile_.dialect.by_primary_key(found, jobs))


def _copy_by_id(compile_: Compiler, table: sa.Table, size: int) -> sa.Insert:
    is_listed = table.c.id.in_(placeholders("id", size, sa.String))
    return _insert_outcomes(_select_outcomes(compile_, table).where(is_listed))
