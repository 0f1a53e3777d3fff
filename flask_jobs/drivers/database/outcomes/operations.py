"""The database driver's implementation of `KeepsHistory`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property

import sqlalchemy as sa

from .... import clock
from ...._internal.ids import part_id
from ....config.urls import mask_password
from ....driver import PORTION
from ....driver.digests import MAX_DIGESTS
from ....driver.envelope import Envelope
from ....driver.stored import OutcomeSummary, StoredOutcome
from ....errors import SchemaMissing, StoreRefused
from ..base import DatabaseBase
from ..compiler import Compiler, constant, limited, parameter
from ..schema import failed, jobs, outcomes, refs
from ..servers.dialect import Select
from ..servers.errors import retry_on_conflict
from ..workflows import Workflows
from .pruning import OutcomePruner, select_first, select_start
from .writer import OutcomeWriter

OUTCOME_COLUMNS = [
    outcomes.c[name] for name in ("seq", "id", "outcome", "at", "name", "queue", "attempts", "retried_as")
]

# The history is pruned after this many jobs or seconds, whichever comes first.
_PRUNE_THRESHOLD = 500
_PRUNE_INTERVAL = 60.0


class OutcomeOperations(DatabaseBase):
    """Reads and prunes the history."""

    outcome_writer: OutcomeWriter
    pruner_class: type[OutcomePruner]
    remember_ids: float
    workflows: Workflows

    _ended_since_pruning = 0
    _prune_outcomes_at = float("-inf")  # so that short-lived processes prune too

    def find_outcome(self, job_id: str) -> StoredOutcome | None:
        """Return the latest outcome of this job, or else of the nearest earlier part of its workflow."""
        if not self._can_read_outcomes():
            return None
        ids = {"first_id": part_id(job_id, 0), "job_id": job_id, "limit": 1}
        rows = self.read_autocommit(self._outcome_statements.nearest, ids)
        return StoredOutcome(*max(rows)[1:]) if rows else None

    def find_by_digest(self, digest: str, *, ended: bool = True) -> Iterator[tuple[str, StoredOutcome | None]]:
        """Return the job ids under this digest, highest first. Raises `SchemaMissing` if there is no index."""
        if self.dialect.creates_tables and not self.has_tables():
            return iter(())
        if not self.own_access.can_read:
            self.own_access.reset()
        if self.keep_history and not self._can_read_outcomes():
            raise SchemaMissing(
                f"Finding jobs by row or tag requires the tables {outcomes.name} and {refs.name} in "
                f"{mask_password(self.engine.url)}. Run `flask jobs init-db`, and grant the user access to them."
            )
        return self._read_entries(digest, ended=ended) if self.keep_history else iter(())

    def summarize_outcomes(self, since: float) -> list[OutcomeSummary]:
        """Summarize the outcomes from `since` on, in one statement that reads no older rows."""
        if not self._can_read_outcomes():
            return []
        rows = self.read_autocommit(self._outcome_statements.summaries, {"since": since})
        return [OutcomeSummary(*row) for row in rows]

    def history_start(self) -> float | None:
        """Return when the oldest outcome was stored, or None if there is none."""
        if not self._can_read_outcomes():
            return None
        start: float | None = self.read_autocommit(self._outcome_statements.start, {})[0][0]
        return start

    @retry_on_conflict
    def record_discarded(self, envelopes: Sequence[Envelope]) -> None:
        """Record and index jobs that were never stored."""
        if not envelopes or not self.writes_outcomes():
            return
        self.prune_outcomes(len(envelopes))
        with self.writing(durable=False) as transaction:
            self.outcome_writer.record_unqueued(transaction, envelopes, "discarded")

    def planned_callbacks(self, batch_id: str) -> list[Envelope]:
        """Return the callbacks that the batch has not queued."""
        if not self.has_tables():
            return []
        with self.reading() as transaction:
            return list(self.workflows.planned.callbacks(transaction, batch_id).values())

    def prune_outcomes(self, ending: int) -> None:
        """Prune the history if that is due, with an effort in proportion to the number of jobs that are ending."""
        self._ended_since_pruning += ending
        if self._ended_since_pruning < _PRUNE_THRESHOLD and clock.monotonic() < self._prune_outcomes_at:
            return
        self._ended_since_pruning, self._prune_outcomes_at = 0, clock.monotonic() + _PRUNE_INTERVAL
        with suppress(SchemaMissing, StoreRefused):  # pruning can wait, and must not hold up a settlement
            self.check_outcome_access()
            # An entry is usually examined twice: before its job's outcome is deleted, and after.
            chunks = 1 + 3 * ending * MAX_DIGESTS // PORTION
            if self.own_access.can_write and all(self._prune_outcome_chunk() for _ in range(chunks)):
                self._ended_since_pruning = _PRUNE_THRESHOLD  # the next call continues

    def _prune_outcome_chunk(self) -> bool:
        return self._outcome_pruner.prune_chunk(
            keep=self.keep_history, at_least=self.remember_ids, max_outcomes=self.max_history
        )

    def _can_read_outcomes(self) -> bool:
        if not self.keep_history or not self.has_tables():
            return False
        self.check_outcome_access()
        return self.own_access.can_read

    def _read_entries(self, digest: str, *, ended: bool) -> Iterator[tuple[str, None]]:
        page = {"digest": digest, "limit": PORTION}
        rows = self.read_autocommit(self._outcome_statements.first_page[ended], page)
        while True:
            yield from ((job_id, None) for (job_id,) in rows)
            if len(rows) < PORTION:
                return
            rows = self.read_autocommit(self._outcome_statements.next_page[ended], {**page, "job_id": rows[-1][0]})

    @cached_property
    def _outcome_pruner(self) -> OutcomePruner:
        return self.pruner_class(self)

    @cached_property
    def _outcome_statements(self) -> _OutcomeStatements:
        return _OutcomeStatements(self.compile)


class _OutcomeStatements:
    def __init__(self, compile_: Compiler) -> None:
        job_id = parameter("job_id", sa.String)
        other = outcomes.alias("other")
        earlier = sa.select(other.c.id).where(other.c.id.between(parameter("first_id", sa.String), job_id))
        nearest_id = limited(earlier.order_by(other.c.id.desc())).scalar_subquery()
        self.nearest = compile_(sa.select(*OUTCOME_COLUMNS).where(outcomes.c.id == nearest_id))
        self.start = compile_(sa.select(select_start()))
        self.summaries = compile_(_select_summaries())
        entries = sa.select(refs.c.job_id).where(refs.c.digest == parameter("digest", sa.String))
        page = limited(entries.order_by(refs.c.job_id.desc()))
        # A job with an outcome is live if its id was reused.
        is_live = sa.or_(~_has_job(outcomes), _has_job(jobs), _has_job(failed))
        pages = {True: page, False: page.where(is_live)}
        self.first_page = {ended: compile_(each) for ended, each in pages.items()}
        self.next_page = {ended: compile_(each.where(refs.c.job_id < job_id)) for ended, each in pages.items()}


def _select_summaries() -> Select:
    # `at` has no index, but it grows with the primary key.
    other = outcomes.alias("other")
    older = sa.select(other.c.seq).where(other.c.seq > constant(0), other.c.at < parameter("since", sa.Double))
    start = sa.func.coalesce(select_first(older.order_by(other.c.seq.desc())), constant(0))
    # Without an upper bound, PostgreSQL expects a third of the rows to match, and scans the table.
    end = select_first(sa.select(other.c.seq).where(other.c.seq > constant(0)).order_by(other.c.seq.desc()))
    group = outcomes.c.name, outcomes.c.queue, outcomes.c.outcome
    totals = sa.func.count(), sa.func.min(outcomes.c.at), sa.func.max(outcomes.c.at)
    return sa.select(*group, *totals).where(outcomes.c.seq > start, outcomes.c.seq <= end).group_by(*group)


def _has_job(table: sa.Table) -> sa.ColumnElement[bool]:
    # PostgreSQL could turn EXISTS into a hash of the whole table.
    return select_first(sa.select(table.c.id).where(table.c.id == refs.c.job_id)).is_not(None)
