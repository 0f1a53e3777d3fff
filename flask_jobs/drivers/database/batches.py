"""Batch storage. The batch's counts are updated in the same transaction that finishes a member job."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any

import sqlalchemy as sa

from ..._internal.ids import part_id
from ...driver.envelope import Envelope, Followed
from ...driver.pushes import BatchPush, Push, Pushed, Role
from ...driver.stored import StoredBatch
from ..transitions import End, callbacks_due, counted, with_members
from .chains import JobEnd, PlannedJobs
from .compiler import Compiler, constant, limited, parameter, update_columns
from .push import JobInserter
from .schema import DROPPED, batches, planned
from .servers.charsets import Charsets
from .statements import Transaction

_BATCH = batches.c.id == parameter("batch", sa.String)

_COUNTS = ("total", "pending", "done", "failed", "skipped", "callbacks")

_TIMESTAMPS = ("cancelled_at", "finished_at")


class Batches:
    """Pushes batches, counts their members and pushes their callbacks.

    Counts are computed in Python, by rules shared with the other drivers, while the batch's row is locked.
    """

    def __init__(self, compile_: Compiler, inserter: JobInserter, planned: PlannedJobs) -> None:
        self._inserter = inserter
        self._planned = planned
        self._charsets = Charsets(compile_)
        self._statements = _BatchStatements(compile_)

    def push(self, transaction: Transaction, batch: BatchPush) -> list[Pushed]:
        """Store the batch and push its members. If its id already exists, change nothing."""
        row = {
            "batch": batch.id,
            "name": self._charsets.encodable(transaction, batch.name),
            "allows": batch.allow_failures,
            "size": len(batch.members),
        }
        if not self._inserter.keys.insert(transaction, self._statements.insert, row):
            return [Pushed(push.envelope.id, stored=False) for push in batch.members]
        self._planned.keep(transaction, batch.id, [(role, 0, push) for role, push in batch.callbacks.items()])
        results = self._store_members(transaction, batch.members)
        # Recount only if necessary, because reading the batch's row makes serializable transactions abort each other.
        if not results or not all(result.stored for result in results):
            self._count_members(transaction, batch.id, results, assumed=len(batch.members))
        return results

    def add(self, transaction: Transaction, batch_id: str, members: Sequence[Push]) -> list[Pushed] | None:
        """Push more members. Return None if the batch has finished; the caller must then roll back."""
        # Store members before locking the batch, so that members finishing meanwhile do not wait for the inserts.
        results = self._store_members(transaction, members)
        return results if self._count_members(transaction, batch_id, results) else None

    def handle_ends(self, transaction: Transaction, batch_id: str, job_ends: Sequence[JobEnd]) -> list[Followed]:
        """Update the counts for finished jobs, and push due callbacks. Return the pushed or dropped callbacks."""
        found = self._lock(transaction, batch_id)
        if found is None:
            return []
        batch, now = found
        if any(ended.is_flushed and not ended.ties.is_callback for ended in job_ends):
            self._planned.discard(transaction, batch_id, Role.THEN)
        after = batch
        for ended in job_ends:
            if not ended.ties.is_callback:
                after = counted(after, ended.end, again=ended.again, now=now)
            elif ended.end is not End.FAILED:
                # A failed callback still needs its batch, because it may be retried.
                after = replace(after, callbacks=after.callbacks - 1)
                if ended.end is End.REMOVED:
                    self._planned.count_dropped(transaction, batch_id)
        return self._update(transaction, batch, after, now)

    def find(self, transaction: Transaction, batch_id: str) -> StoredBatch | None:
        """Return the batch, or None."""
        rows = transaction.rows(self._statements.find, {"batch": batch_id})
        return _load_batch(rows[0]) if rows else None

    def page(self, transaction: Transaction, before: str | None, limit: int) -> list[StoredBatch]:
        """Return a page of batches by id, newest first."""
        if before is None:
            rows = transaction.rows(self._statements.newest, {"limit": limit})
        else:
            rows = transaction.rows(self._statements.before, {"batch": before, "limit": limit})
        return [_load_batch(row) for row in rows]

    def cancel(self, transaction: Transaction, batch_id: str) -> bool:
        """Mark the batch as cancelled. Return False if it is unknown, cancelled or finished."""
        return transaction.run(self._statements.cancel, {"batch": batch_id}) > 0

    def prune(self, transaction: Transaction, age: float, limit: int) -> int:
        """Delete batches that finished at least `age` seconds ago and have no callbacks or failed members left."""
        ids = [str(id_) for (id_,) in transaction.rows(self._statements.finished, {"age": age, "limit": limit})]
        if ids:
            transaction.run_many(self._statements.delete, [{"batch": id_} for id_ in ids])
            self._planned.drop(transaction, ids)
        return len(ids)

    def remove_planned(self, transaction: Transaction, job_id: str) -> Envelope | None:
        """Remove and return a callback that is not queued yet."""
        batch_id = part_id(job_id, 0)
        if self._lock(transaction, batch_id) is None:
            return None
        for role, job in self._planned.callbacks(transaction, batch_id).items():
            if job.id == job_id and self._planned.discard(transaction, batch_id, role):
                if role is not Role.CATCH:
                    self._planned.count_dropped(transaction, batch_id)
                return job
        return None

    def _store_members(self, transaction: Transaction, members: Sequence[Push]) -> list[Pushed]:
        results = self._inserter.store(transaction, members)
        skipped = [push.envelope for push, result in zip(members, results, strict=True) if result.holder is not None]
        self._inserter.outcome_writer.record_unqueued(transaction, skipped, "skipped")
        return results

    def _count_members(
        self, transaction: Transaction, batch_id: str, results: Sequence[Pushed], *, assumed: int = 0
    ) -> bool:
        """Add stored and skipped members to the batch's counts. Return False if the batch has finished.

        `assumed` is the number of members already counted as pending.
        """
        found = self._lock(transaction, batch_id)
        if found is None or found[0].finished_at is not None:
            return False
        batch, now = found
        self._inserter.mark_ids_used(transaction, [result.id for result in results if result.holder is not None])
        self._update(transaction, batch, with_members(batch, results, assumed=assumed), now)
        return True

    def _lock(self, transaction: Transaction, batch_id: str) -> tuple[StoredBatch, float] | None:
        rows = transaction.rows(self._statements.lock, {"batch": batch_id})
        return (_load_batch(rows[0][1:]), float(rows[0][0])) if rows else None

    def _update(self, transaction: Transaction, batch: StoredBatch, after: StoredBatch, now: float) -> list[Followed]:
        due = callbacks_due(after)
        if Role.FINALLY in due and after.finished_at is None:
            after = replace(after, finished_at=now)
        found = [self._planned.push_planned(transaction, batch.id, role) for role in due]
        followed = [one for one in found if one is not None]
        pushed = sum(one.holder is None for one in followed)
        for _ in range(len(followed) - pushed):
            self._planned.count_dropped(transaction, batch.id)
        after = replace(after, callbacks=after.callbacks + pushed)
        if after != batch:
            row = {f"{name}_now": getattr(after, name) for name in (*_COUNTS, *_TIMESTAMPS)}
            transaction.run(self._statements.update, {"batch": batch.id, **row})
        return followed


# The columns of `flask_jobs_batches` are named after the fields of `StoredBatch`.
_FIELDS = [field.name for field in fields(StoredBatch) if field.name in batches.c]


def _load_batch(row: Sequence[Any]) -> StoredBatch:
    found = dict(zip([*_FIELDS, "dropped_callbacks"], row, strict=False))  # a locking read omits the last
    return StoredBatch(**{**found, "allow_failures": bool(found["allow_failures"])})


class _BatchStatements:
    def __init__(self, compile_: Compiler) -> None:
        columns = [batches.c[name] for name in _FIELDS]
        is_dropped = (planned.c.owner == batches.c.id, planned.c.role == sa.literal_column(f"'{DROPPED}'"))
        row = sa.select(*columns, sa.select(sa.func.count()).where(*is_dropped).scalar_subquery())
        page = limited(row.order_by(batches.c.id.desc()))
        self.insert = compile_(_insert(compile_))
        self.find = compile_(row.where(_BATCH))
        self.lock = compile_(compile_.dialect.for_update(sa.select(compile_.now, *columns).where(_BATCH)))
        self.update = compile_(update_columns(batches, *_COUNTS, *_TIMESTAMPS).where(_BATCH))
        self.newest = compile_(page)
        self.before = compile_(page.where(batches.c.id < parameter("batch", sa.String)))
        is_open = (batches.c.cancelled_at.is_(None), batches.c.finished_at.is_(None))
        self.cancel = compile_(sa.update(batches).where(_BATCH, *is_open).values(cancelled_at=compile_.now))
        self.finished = compile_(compile_.dialect.skip_locked(limited(_finished(compile_))))
        self.delete = compile_(sa.delete(batches).where(_BATCH))


def _insert(compile_: Compiler) -> sa.Insert:
    values: dict[str, sa.ColumnElement[Any]] = {
        "id": parameter("batch", sa.String),
        "name": parameter("name", sa.Text),
        "allow_failures": parameter("allows", sa.Boolean),
        "created_at": compile_.now,
        **{count: constant(0) for count in _COUNTS},
        **dict.fromkeys(("total", "pending"), parameter("size", sa.Integer)),
    }
    return compile_.dialect.insert_unless_taken(batches, values)


def _finished(compile_: Compiler) -> sa.Select[Any]:
    is_old = batches.c.finished_at <= compile_.now - parameter("age", sa.Double)
    # A member no longer counts as failed once it has been retried successfully or deleted.
    is_unreferenced = (batches.c.callbacks == constant(0), batches.c.failed == constant(0))
    finished = sa.select(batches.c.id).where(is_old, *is_unreferenced)
    return finished.order_by(batches.c.finished_at)
