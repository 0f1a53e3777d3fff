"""Lists, retries and deletes failed jobs. Each operation is a single transaction of bounded size."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from itertools import combinations
from typing import Any, NamedTuple

import sqlalchemy as sa

from ...driver import PORTION, history
from ...driver.causes import cause_of
from ...driver.digests import DIGEST_LENGTH, MAX_DIGESTS, REFS
from ...driver.envelope import Counters, Envelope, ErrorRecord, Hook
from ...driver.operator_capabilities import GroupsFailedJobs, RetriesInPlace, SpreadsRetries
from ...driver.stored import FailedJob, FailureCause
from ...driver.validation import queue_name, seconds
from ..transitions import key_held, moved_deadline, retried
from .chains import ends_of_forgotten
from .compiler import Compiler, constant, limited, padded, parameter, placeholders, update_columns
from .diagnostics import Diagnostics
from .outcomes.writer import OutcomeWriter
from .push import MAX_KEY_ATTEMPTS, UniqueKeys, conflict_error, holds_key, key_until_parameters
from .records import Records
from .rows import FAILED_COLUMNS, FailedRow, load_ties
from .schema import DELAYED, READY, failed, jobs
from .servers.dialect import Parameters, Statement, Values, select_row
from .servers.errors import retry_on_conflict
from .statements import OwnTransaction
from .workflows import Workflows

_ID = parameter("job_id", sa.String)
_ROW = failed.c.seq == parameter("row_seq", sa.BigInteger)


class FailedJobs(Records, Diagnostics, GroupsFailedJobs, RetriesInPlace, SpreadsRetries):
    """Stores failed jobs until they are retried or deleted."""

    outcome_writer: OutcomeWriter
    keys: UniqueKeys
    workflows: Workflows

    def failed(
        self,
        *,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[FailedJob]:
        """Return a page of failed jobs, newest first. `before` is the last `position` of the previous page."""
        filters = self._filters(queue, name, cause)
        page = {**filters, "before": _MAX_POSITION if before is None else before, "limit": limit}
        rows = self.read_rows(self._failed_statements.page[tuple(filters)], page)
        return [FailedRow._make(row).failed_job() for row in rows]

    def find_failed(self, job_id: str) -> FailedJob | None:
        """Return the failed job with this id, or None."""
        rows = self.read_rows(self._failed_statements.find, {"job_id": job_id})
        return FailedRow._make(rows[0]).failed_job() if rows else None

    def count_failed(self, *, queue: str | None = None, name: str | None = None, cause: str | None = None) -> int:
        """Count the failed jobs."""
        filters = self._filters(queue, name, cause)
        return int(self.read_rows(self._failed_statements.count[tuple(filters)], filters)[0][0])

    def causes(self, *, limit: int = 50) -> list[FailureCause]:
        """Return the failure causes, most recent first."""
        self.require_table(failed)
        with self.reading() as transaction:
            found = transaction.rows(self._failed_statements.causes, {"limit": limit})
            if not found:
                return []
            ends = padded("seq", sorted({seq for _, _, first, last in found for seq in (first, last)}))
            rows = transaction.rows(self._failed_statements.errors(len(ends)), ends)
        by_number = {seq: row for seq, *row in rows}
        # A row may have been deleted between the two statements.
        return [
            _failure_cause(key, count, by_number.get(first, by_number[last]), by_number[last])
            for key, count, first, last in found
            if last in by_number
        ]

    def group_failed(self, *, limit: int = PORTION) -> int:
        """Assign causes to one chunk of ungrouped failed jobs, and return how many were updated."""
        self.require_table(failed)
        # Small chunks, because each row includes a traceback.
        found = self.read_rows(self._failed_statements.without_cause, {"limit": min(limit, _GROUP_CHUNK_SIZE)})
        numbers: dict[str, list[int]] = {}
        for seq, name, *error in found:
            numbers.setdefault(cause_of(name, ErrorRecord(*error)), []).append(seq)
        if numbers:
            self._set_causes(numbers)
        return len(found)

    @retry_on_conflict
    def _set_causes(self, numbers: Mapping[str, Sequence[int]]) -> None:
        # Sorted, because a retry locks the same rows in this order, and a different order could deadlock.
        rows = sorted((seq, cause) for cause, of_cause in numbers.items() for seq in of_cause)
        with self.writing(durable=False) as transaction:
            transaction.run_many(
                self._failed_statements.set_cause, [{"row_seq": seq, "cause_now": cause} for seq, cause in rows]
            )

    def _filters(self, queue: str | None, name: str | None, cause: str | None) -> dict[str, str]:
        """Return the filters that are set, as parameters. Their names select the statement (see `_for_each_filter`)."""
        if cause is not None:
            self.require_table(failed)
        filters = {"queue": None if queue is None else queue_name(queue), "name": name, "cause": cause}
        return {column: value for column, value in filters.items() if value is not None}

    def newest_failed(self) -> int:
        """Return the `position` of the newest failed job, or 0 if there is none."""
        return int(self.read_rows(self._failed_statements.newest, {})[0][0])

    @retry_on_conflict
    def retry(self, job_id: str, new_id: str, *, body: str | None = None) -> bool:
        """Push the failed job again as `new_id`, in one transaction. Return False if there is no such failed job."""
        has_records = self.has_records_table()
        with self.writing() as transaction:
            found = [*map(_Retried._make, transaction.rows(self._failed_statements.to_retry, {"job_id": job_id}))]
            if found and body is not None:
                transaction.run(self._failed_statements.set_body, {"job_id": job_id, "new_body": body})
                found = [job._replace(body_start=body) for job in found]
            retried_ids, holder = self._put_back(transaction, found, lambda: new_id)
            if holder is not None:
                row = transaction.rows(self._failed_statements.find, {"job_id": job_id})[0]
                raise key_held(FailedRow._make(row).failed_job().envelope, holder)
            if has_records:
                self.move_records(transaction, dict(retried_ids))
            return bool(retried_ids)

    @retry_on_conflict
    def retry_many(
        self,
        new_id: Callable[[], str],
        *,
        upto: int,
        queue: str | None = None,
        name: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
        delay: float = 0.0,
        every: float = 0.0,
    ) -> list[tuple[str, str]]:
        """Retry up to `limit` of the oldest failed jobs whose `position` is at most `upto`, in one transaction."""
        filters = self._filters(queue, name, cause)
        oldest = self._failed_statements.oldest[tuple(filters)]
        chunk = {"upto": upto, "limit": min(limit, PORTION)}
        has_records = self.has_records_table()
        with self.writing() as transaction:
            # If several jobs need the same unique key, the first takes it and the next query skips the others.
            while found := transaction.rows(oldest, {**filters, **chunk}):
                jobs_found = [_Retried._make(row) for row in found]
                spread = (delay, every)
                retried_ids, _ = self._put_back(transaction, jobs_found, new_id, spread if delay or every else None)
                if has_records:
                    self.move_records(transaction, dict(retried_ids))
                if retried_ids:
                    return retried_ids
            return []

    def forget(self, job_id: str) -> bool:
        """Delete the failed job. Return whether it existed."""
        return self._delete_failed(job_id, is_flushed=False)

    def forget_replaced(self, job: FailedJob, replacement: Envelope) -> bool:
        """Like `forget`, but record that the job was retried as `replacement`, which is already stored."""
        return self._delete_failed(job.envelope.id, is_flushed=False, retry=(replacement, job.counters.attempts))

    def flush_job(self, job_id: str) -> bool:
        """Delete the failed job, and discard its batch's `then` callback. Return whether the job existed."""
        return self._delete_failed(job_id, is_flushed=True)

    @retry_on_conflict
    def _delete_failed(self, job_id: str, *, is_flushed: bool, retry: tuple[Envelope, int] | None = None) -> bool:
        with self.writing() as transaction:
            found = transaction.rows(self._failed_statements.forgettable, {"job_id": job_id})
            if not found:
                return False
            if retry is None:
                self.outcome_writer.record_removed(transaction, failed, [job_id])
            else:
                self.outcome_writer.record_retries(transaction, [retry])
            if not transaction.run(self._failed_statements.forget, {"job_id": job_id}):
                return False
            self.workflows.handle_ends(transaction, ends_of_forgotten(found, is_flushed=is_flushed))
            return True

    @retry_on_conflict
    def flush(
        self,
        *,
        older_than: float | None = None,
        queue: str | None = None,
        cause: str | None = None,
        limit: int = PORTION,
    ) -> int:
        """Delete up to `limit` jobs that failed at least `older_than` seconds ago, and return the count."""
        age = 0.0 if older_than is None else seconds(older_than, what="older_than")
        filters = self._filters(queue, None, cause)
        old = self._failed_statements.flushable if older_than is None else self._failed_statements.old
        chunk = {**filters, "age": age, "limit": min(limit, PORTION), "stopping": _STOPS_PARTITION}
        with self.writing() as transaction:
            found = transaction.rows(old[tuple(filters)], chunk)
            if not found:
                return 0
            self.outcome_writer.record_removed(transaction, failed, [job_id for _, job_id, *_ in found])
            flushed = transaction.run_many(self._failed_statements.remove, [{"row_seq": seq} for seq, *_ in found])
            self.workflows.handle_ends(transaction, ends_of_forgotten([row[1:] for row in found], is_flushed=True))
            return flushed

    @retry_on_conflict
    def note_hook(self, job_id: str, hook: Hook) -> None:
        """Store the state of the job's `failed()` hook."""
        with self.writing() as transaction:
            transaction.run(self._failed_statements.note_hook, {"job_id": job_id, "hook_now": hook.value})

    def _put_back(
        self,
        transaction: OwnTransaction,
        found: Sequence[_Retried],
        new_id: Callable[[], str],
        spread: tuple[float, float] | None = None,
    ) -> tuple[list[tuple[str, str]], str | None]:
        """Retry the jobs whose unique keys are free.

        Return the (old id, new id) pairs, and the id of the first job that held a required key, if any. `spread` is
        (delay of the first job, interval between jobs), in seconds.
        """
        if not found:
            return [], None
        now = self.current_time(transaction)
        if spread is None:
            rows = [job.as_parameters(new_id(), now) for job in found]
        else:
            delay, every = spread
            rows = [job.as_parameters(new_id(), now, now + delay + every * index) for index, job in enumerate(found)]
        holders = self._insert_again(transaction, found, rows, is_delayed=spread is not None)
        retried_ = [(job, row) for job, row, holder in zip(found, rows, holders, strict=True) if holder is None]
        if retried_:
            retries = [(job.as_retry(str(row["new_id"])), job.attempts) for job, row in retried_]
            self.outcome_writer.record_retries(transaction, retries)
            transaction.run_many(self._failed_statements.remove, [row for _, row in retried_])
            self.notifier.wake_after_commit(transaction, {job.queue for job, _ in retried_})
            self._update_chains(transaction, retried_)
        return [(job.id, str(row["new_id"])) for job, row in retried_], next(filter(None, holders), None)

    def _update_chains(self, transaction: OwnTransaction, retried_: Sequence[tuple[_Retried, Parameters]]) -> None:
        for job, row in retried_:
            if (ties := load_ties(job.ties, job_id=job.id)) is not None:
                new_id = str(row["new_id"])
                self.workflows.chains.replace_failed_link(transaction, ties, new_id)
                self.partitions.job_retried(transaction, ties, old_id=job.id, new_id=new_id, due=row.get("due"))

    def _insert_again(
        self, transaction: OwnTransaction, found: Sequence[_Retried], rows: Sequence[Parameters], *, is_delayed: bool
    ) -> list[str | None]:
        """Reinsert the jobs. Each result is None on success, or the id of the job that holds the unique key."""
        if any(job.unique_key for job in found):
            insert = self._failed_statements.put_back_keyed[is_delayed]
            return [self._insert_keyed(transaction, job, row, insert) for job, row in zip(found, rows, strict=True)]
        transaction.run_many(self._failed_statements.put_back[is_delayed], rows)
        return [None] * len(rows)

    def _insert_keyed(
        self, transaction: OwnTransaction, job: _Retried, row: Parameters, insert: Statement
    ) -> str | None:
        for _ in range(MAX_KEY_ATTEMPTS):
            if self.keys.insert(transaction, insert, row):
                return None
            holder = self.keys.blocking_holder(transaction, str(job.unique_key))
            if holder is not None:
                return holder
        raise conflict_error(f"The retry of {job.id}")

    @cached_property
    def _failed_statements(self) -> _FailedStatements:
        return _FailedStatements(self.compile)


_MAX_POSITION = 2**63 - 1

_GROUP_CHUNK_SIZE = 200

# Matches the serialized ties of a job that blocks its partition. A join would need a table that older databases lack.
_STOPS_PARTITION = '%"partition":[%,true]}'


def _failure_cause(key: str, count: int, first: Sequence[Any], last: Sequence[Any]) -> FailureCause:
    failed_at, job_id, name, *error = last
    return FailureCause(
        key=key, name=name, count=count, first_at=first[0], last_at=failed_at, last_id=job_id, error=ErrorRecord(*error)
    )


class _Retried(NamedTuple):
    """The columns of a failed job that a retry changes. The server copies the remaining columns."""

    seq: int
    id: str
    queue: str
    attempts: int
    pushed_at: float
    retry_until: float | None
    history: str | None
    ties: str | None
    unique_key: str | None
    name: str
    body_start: str

    def as_retry(self, new_id: str) -> Envelope:
        """Return the retry as the history needs it, with only the part of the body that holds the digests."""
        return Envelope(new_id, self.name, self.queue, str(self.body_start), self.id)

    def as_parameters(self, new_id: str, now: float, due: float | None = None) -> dict[str, object]:
        entry = retried(self.id, Counters(self.attempts), now, due)
        return {
            **({} if due is None else {"due": due}),
            "row_seq": self.seq,
            "new_id": new_id,
            "pushed_at": now,
            "retry_until": moved_deadline(self.retry_until, pushed_at=self.pushed_at, now=now),
            "past": history.dump(history.extended(history.load(self.history), entry)),
            **key_until_parameters(load_ties(self.ties, job_id=self.id)),
        }


class _FailedStatements:
    def __init__(self, compile_: Compiler) -> None:
        length = constant(len(REFS) + MAX_DIGESTS * (DIGEST_LENGTH + 1))
        body_start = sa.func.substr(failed.c.body, constant(1), length)
        retried_columns = [*(failed.c[name] for name in _Retried._fields[:-1]), body_start]
        of_id = failed.c.id == _ID
        skip_locked = compile_.dialect.skip_locked
        for_update = compile_.dialect.for_update
        by_id = sa.select(*retried_columns).where(of_id).order_by(failed.c.seq.desc())
        page = sa.select(*FAILED_COLUMNS).where(failed.c.seq < parameter("before", sa.BigInteger))
        is_old = failed.c.seq <= parameter("upto", sa.BigInteger)
        oldest = sa.select(*retried_columns).where(is_old, _key_is_free(compile_))
        self.page = _for_each_filter(compile_, limited(page.order_by(failed.c.seq.desc())))
        self.count = _for_each_filter(compile_, sa.select(sa.func.count()).select_from(failed))
        self.oldest = _for_each_filter(compile_, skip_locked(limited(oldest.order_by(failed.c.seq))))
        self.find = compile_(sa.select(*FAILED_COLUMNS).where(of_id).order_by(failed.c.seq.desc()))
        self.newest = compile_(sa.select(sa.func.coalesce(sa.func.max(failed.c.seq), constant(0))))
        self.to_retry = compile_(for_update(by_id))
        self.forgettable = compile_(for_update(sa.select(failed.c.id, failed.c.ties).where(of_id)))
        self.forget = compile_(sa.delete(failed).where(of_id))
        self.remove = compile_(sa.delete(failed).where(_ROW))
        self.set_body = compile_(sa.update(failed).where(of_id).values(body=parameter("new_body", sa.Text)))
        self.note_hook = compile_(update_columns(failed, "hook").where(of_id))
        key = {"unique_key": failed.c.unique_key, "key_until": compile_.timestamp("key")}
        # Keyed by whether the jobs are delayed.
        self.put_back: dict[bool, Statement] = {}
        self.put_back_keyed: dict[bool, Statement] = {}
        for is_delayed in (False, True):
            row = _retried_row(is_delayed)
            self.put_back[is_delayed] = compile_(sa.insert(jobs).from_select(list(row), select_row(row, _ROW)))
            self.put_back_keyed[is_delayed] = compile_(compile_.dialect.insert_unless_taken(jobs, {**row, **key}, _ROW))
        flushable = for_update(limited(sa.select(failed.c.seq, failed.c.id, failed.c.ties)))
        has_expired = failed.c.failed_at <= compile_.now - parameter("age", sa.Double)
        can_expire = sa.or_(failed.c.ties.is_(None), failed.c.ties.not_like(parameter("stopping", sa.String)))
        self.flushable = _for_each_filter(compile_, flushable, ("queue", "cause"))
        self.old = _for_each_filter(compile_, flushable.where(has_expired, can_expire), ("queue", "cause"))
        error = (failed.c.error_type, failed.c.error_message, failed.c.error_traceback)
        without_cause = sa.select(failed.c.seq, failed.c.name, *error).where(failed.c.cause.is_(None))
        self.without_cause = compile_(limited(without_cause.order_by(failed.c.seq)))
        self.set_cause = compile_(update_columns(failed, "cause").where(_ROW))
        last = sa.func.max(failed.c.seq)
        grouped = sa.select(failed.c.cause, sa.func.count(), sa.func.min(failed.c.seq), last)
        grouped = grouped.where(failed.c.cause.is_not(None)).group_by(failed.c.cause)
        self.causes = compile_(limited(grouped.order_by(last.desc())))
        about = sa.select(failed.c.seq, failed.c.failed_at, failed.c.id, failed.c.name, *error)
        self.errors = compile_.for_each_size(
            lambda size: about.where(failed.c.seq.in_(placeholders("seq", size, sa.BigInteger)))
        )


def _for_each_filter(
    compile_: Compiler, select: sa.Select[Any], columns: Sequence[str] = ("queue", "name", "cause")
) -> dict[tuple[str, ...], Statement]:
    """Compile the query for every combination of filters on these columns, keyed by the filtered columns."""
    return {
        names: compile_(select.where(*(failed.c[name] == parameter(name, sa.String) for name in names)))
        for size in range(len(columns) + 1)
        for names in combinations(columns, size)
    }


def _key_is_free(compile_: Compiler) -> sa.ColumnElement[bool]:
    holder = sa.select(jobs.c.seq).where(jobs.c.unique_key == failed.c.unique_key, holds_key(compile_))
    # The offset makes the server run this subquery per row instead of joining all jobs.
    holder = holder.limit(constant(1)).offset(constant(0))
    return sa.or_(failed.c.unique_key.is_(None), ~sa.exists(holder))


def _retried_row(is_delayed: bool) -> Values:
    """Return the values for reinserting a failed job."""
    return {
        "id": parameter("new_id", sa.String),
        "name": failed.c.name,
        "queue": failed.c.queue,
        "body": failed.c.body,
        "state": constant(DELAYED if is_delayed else READY),
        "at": parameter("due", sa.Double) if is_delayed else sa.literal_column("0.0", sa.Double),
        "pushed_at": parameter("pushed_at", sa.Double),
        "retry_until": parameter("retry_until", sa.Double),
        "retried_from": failed.c.id,
        "history": parameter("past", sa.Text),
        "ties": failed.c.ties,
    }
