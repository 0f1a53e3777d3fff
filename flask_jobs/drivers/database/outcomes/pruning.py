"""Deletes old outcomes, and the index entries of jobs that the store no longer knows.

An entry is examined once it is older than every outcome. If its job is still known, the entry's time is advanced.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from ....driver import PORTION
from ....driver.pushes import BATCH_PARTS
from ..base import DatabaseBase
from ..compiler import Compiler, constant, in_chunks, limited, lowest, parameter, placeholders
from ..schema import chains, failed, jobs, outcomes, planned, refs
from ..servers.dialect import Condition, Parameters, Select
from ..statements import OwnTransaction

_HORIZON = parameter("horizon", sa.Double)


class OutcomePruner:
    """Prunes the history in short transactions of its own."""

    def __init__(self, database: DatabaseBase) -> None:
        compile_ = database.compile
        self._database = database
        self._extent = compile_(_select_extent(compile_))
        self._expired = compile_(_select_expired())
        self._delete_outcomes = compile_.for_each_size(lambda size: _delete_outcomes(compile_, size))
        self._old_entries = compile_(select_old_entries(compile_, refs.c.digest, refs.c.job_id))
        is_entry = (refs.c.digest == parameter("key", sa.String), refs.c.job_id == parameter("job", sa.String))
        self._delete_entry = compile_(sa.delete(refs).where(*is_entry))
        self._keep_entry = compile_(sa.update(refs).where(*is_entry).values(at=parameter("known_at", sa.Double)))

    def prune_chunk(self, *, keep: float, at_least: float, max_outcomes: int) -> bool:
        """Prune one chunk of each table, and return whether more may be due. Durations are in seconds."""
        now, first_at, first_seq, last_seq, entry_at = self._database.read_autocommit(self._extent, {})[0]
        spare_from = now - at_least
        before = now - keep
        surplus = (last_seq or 0) - max_outcomes
        horizon = min(spare_from, before if first_at is None else first_at)
        has_expired = first_at is not None and first_at < spare_from and (first_at < before or first_seq <= surplus)
        if not has_expired and (entry_at is None or entry_at >= horizon):
            return False
        bounds = {"spare_from": spare_from, "before": before, "surplus": surplus, "limit": PORTION}
        with self._database.writing(durable=False) as transaction:
            examined = self._prune_entries(transaction, horizon)
            deleted = self._prune_outcomes(transaction, bounds) if has_expired else 0
        return PORTION in (examined, deleted)

    def _prune_outcomes(self, transaction: OwnTransaction, bounds: Parameters) -> int:
        # Delete by key. On InnoDB, a range delete would wait for any cancellation that the app has not committed.
        expired = sorted([seq for (seq,) in transaction.rows(self._expired, bounds)])
        for chunk in in_chunks("seq", expired):
            transaction.run_later(self._delete_outcomes(len(chunk)), {**bounds, **chunk})
        return len(expired)

    def _prune_entries(self, transaction: OwnTransaction, horizon: float) -> int:
        found = transaction.rows(self._old_entries, {"horizon": horizon, "limit": PORTION})
        for digest, job_id, known_at in found:
            entry = {"key": digest, "job": job_id}
            if known_at is None:
                transaction.run_later(self._delete_entry, entry)
            else:
                transaction.run_later(self._keep_entry, {**entry, "known_at": max(known_at, horizon)})
        return len(found)


def select_start() -> sa.ScalarSelect[Any]:
    """Select the time of the oldest outcome, or NULL."""
    return select_first(sa.select(outcomes.c.at).where(outcomes.c.seq > constant(0)).order_by(outcomes.c.seq))


def select_old_entries(compile_: Compiler, *columns: sa.ColumnElement[Any]) -> Select:
    """Lock the entries older than `horizon`. The added column `known_at` is NULL if the entry's job is unknown."""
    stem = sa.func.substr(refs.c.job_id, constant(1), sa.func.length(refs.c.job_id) - constant(4))
    workflow_id = compile_.dialect.concat(stem, sa.literal_column("'0000'", sa.String))

    def now_if(condition: Condition) -> sa.ScalarSelect[Any]:
        return select_first(sa.select(compile_.now).where(condition))

    def ended_at(job_id: sa.ColumnElement[str]) -> sa.ScalarSelect[Any]:
        return select_first(sa.select(outcomes.c.at).where(outcomes.c.id == job_id))

    known_at = sa.func.coalesce(
        ended_at(refs.c.job_id),
        now_if(jobs.c.id == refs.c.job_id),
        now_if(failed.c.id == refs.c.job_id),
        now_if(sa.and_(planned.c.owner == workflow_id, planned.c.place == constant(0), _is_callback())),
        now_if(chains.c.id == workflow_id),
        # A link that never ran has no outcome, and stays as long as the first link of its chain.
        ended_at(compile_.dialect.concat(stem, sa.literal_column("'0001'", sa.String))),
    )
    old: Select = sa.select(*columns, known_at.label("known_at")).select_from(refs).where(refs.c.at < _HORIZON)
    old = compile_.dialect.by_index(old.order_by(refs.c.at), refs, "ix_flask_jobs_refs_at")
    return compile_.dialect.skip_locked(limited(old))


def _is_callback() -> Condition:
    """Whether the entry's id is that of a batch's callback. An unused `catch` must not keep the members indexed."""
    number = sa.func.substr(refs.c.job_id, sa.func.length(refs.c.job_id) - constant(3))
    return number.in_([sa.literal_column(f"'{part:04x}'") for part in BATCH_PARTS.values()])


def select_first(found: Select) -> sa.ScalarSelect[Any]:
    """Select the first value, or NULL. The query may refer to the index entry of an outer query."""
    return found.limit(constant(1)).offset(constant(0)).correlate(refs).scalar_subquery()


def _select_extent(compile_: Compiler) -> Select:
    is_any = outcomes.c.seq > constant(0)
    last = select_first(sa.select(outcomes.c.seq).where(is_any).order_by(outcomes.c.seq.desc()))
    oldest_entry = lowest(refs.c.at, refs.c.at > constant(0))
    return sa.select(compile_.now, select_start(), lowest(outcomes.c.seq, is_any), last, oldest_entry)


def _select_expired() -> Select:
    rows = sa.select(outcomes.c.seq, outcomes.c.at).where(outcomes.c.seq > constant(0))
    oldest = limited(rows.order_by(outcomes.c.seq)).subquery()
    is_over = sa.or_(oldest.c.at < parameter("before", sa.Double), oldest.c.seq <= parameter("surplus", sa.BigInteger))
    return sa.select(oldest.c.seq).where(oldest.c.at < parameter("spare_from", sa.Double), is_over)


def _delete_outcomes(compile_: Compiler, size: int) -> sa.Delete:
    is_listed = outcomes.c.seq.in_(placeholders("seq", size, sa.BigInteger))
    is_old = outcomes.c.at < parameter("spare_from", sa.Double)
    return compile_.dialect.delete_by_primary_key(outcomes).where(is_listed, is_old)
