"""Pops jobs on MySQL and MariaDB in two round trips: one to read the next jobs, and one to reserve them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, ClassVar

import sqlalchemy as sa

from .....driver.envelope import Room
from ...compiler import Compiler, constant, padded, parameter, placeholders
from ...pop import LEASE_STEP, QUEUE, JobReserver, QueueState, paused_until, reserve_jobs
from ...rows import JobRow
from ...schema import COUNTERS, DELAYED, READY, RESERVED, jobs
from ...statements import OwnTransaction, Row

_NUMBERS = ("seq", "state", "alone", *COUNTERS, "at", "pushed_at")
_NONE = "-"


def _concatenated(*values: sa.ColumnElement[Any]) -> sa.ColumnElement[str]:
    """Concatenate the values, because Python splits a string faster than PyMySQL reads separate columns."""
    return sa.func.concat_ws(sa.literal_column("' '"), *values)


class MysqlJobReserver(JobReserver):
    """Pipelines the statements that the base class sends one by one."""

    columns: ClassVar[Sequence[sa.ColumnElement[Any]]] = [
        _concatenated(
            *(jobs.c[name] for name in _NUMBERS),
            sa.func.coalesce(jobs.c.retry_until, sa.literal_column(f"'{_NONE}'")),
            jobs.c.queue,
            jobs.c.name,  # last, because a name may contain spaces
        ),
        *(jobs.c[name] for name in ("id", "retried_from", "history", "ties", "body")),
    ]
    """The columns selected for each job. The numbers, queue and name are concatenated into one, which `row` splits."""

    def __init__(self, compile_: Compiler, *, retry_after: float) -> None:
        super().__init__(compile_, retry_after=retry_after)
        self._due_by_now = compile_(_due_by_now(compile_, DELAYED, RESERVED))
        self._due_or_ready = compile_(_due_by_now(compile_, DELAYED, RESERVED, READY))
        # Reading rows briefly locks them, so limit the read-ahead based on the previous pop.
        self._read_ahead = 1
        self._reserve_all = compile_.for_each_size(_reserve)

    def queue_states(self, transaction: OwnTransaction, queues: Sequence[str], room: Room) -> Sequence[QueueState]:
        """Read the state of the queues, together with the next jobs of the first queue.

        The state of each other queue tells whether it has ready jobs, so that an empty queue costs no round trip.
        """
        queues = self._skip_empty(transaction.rows_of_each, queues)
        state_queries = [(self._due_by_now, {"queue": queue}) for queue in queues[:1]]
        state_queries += [(self._due_or_ready, {"queue": queue}) for queue in queues[1:]]
        limit = min(room.limit, self._read_ahead)
        job_queries = [(self._ready, {"queue": queue, "limit": limit}) for queue in queues[:1]]
        results = transaction.rows_of_each([*state_queries, *job_queries])
        states = [_load_state(queue, text) for queue, [(text,)] in zip(queues, results, strict=False)]
        if states:
            ready = [self.row(row) for row in results[-1]]
            states[0] = replace(states[0], has_ready=len(ready) == limit < room.limit, ready=ready)
        return states

    def row(self, read: Row) -> JobRow:
        """Convert a row of `columns` to a `JobRow`. Waiting jobs have no progress."""
        text, job_id, *rest = read
        words = text.split(" ", len(_NUMBERS) + 2)
        seq, state, alone, *counters = map(int, words[:-5])
        at, pushed_at = map(float, words[-5:-3])
        until, queue, name = words[-3:]
        retry_until = None if until == _NONE else float(until)
        values = (seq, state, at, bool(alone), None, job_id, name, queue, *counters, pushed_at, retry_until, *rest)
        return JobRow._make(values)

    def _mark_reserved(self, transaction: OwnTransaction, taken: Sequence[JobRow], token: str, lease: float) -> None:
        rows = padded("seq", [row.seq for row in taken])
        reservation = {"lease": lease, "holder": token, "is_alone": len(taken) == 1}
        transaction.run_later(self._reserve_all(len(rows)), {**rows, **reservation})
        self._read_ahead = 2 * len(taken)


def _due_by_now(compile_: Compiler, *states: int) -> sa.Select[Any]:
    def is_any(state: int) -> sa.ColumnElement[bool]:
        # MAX rather than MIN, because entries for just-reserved rows linger at the start of the index.
        of_state = (jobs.c.state == constant(state), jobs.c.queue == QUEUE, jobs.c.at <= compile_.now)
        return sa.select(sa.func.max(jobs.c.at)).where(*of_state).scalar_subquery().is_not(None)

    return sa.select(_concatenated(compile_.now, paused_until(), *map(is_any, states)))


def _load_state(queue: str, words: str) -> QueueState:
    now, until, due, expired, *ready = words.split()
    if float(until) > float(now):
        return QueueState(queue, float(now))
    return QueueState(queue, float(now), has_ready=ready == ["1"], has_due=due == "1", has_expired=expired == "1")


def _reserve(size: int) -> sa.Update:
    numbers = placeholders("seq", size, sa.BigInteger)
    index = sa.func.field(jobs.c.seq, *numbers, type_=sa.Double) - constant(1)
    lease = parameter("lease", sa.Double) + index * sa.literal_column(repr(LEASE_STEP), sa.Double)
    # The optimizer would scan a small table. With `innodb_snapshot_isolation`, a scan waits for uncommitted rows.
    return reserve_jobs(lease).where(jobs.c.seq.in_(numbers)).with_hint("FORCE INDEX (PRIMARY)")
