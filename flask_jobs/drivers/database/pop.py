"""Reserves due jobs, and returns jobs with an expired lease to their queues."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

import sqlalchemy as sa

from ...driver import history
from ...driver.envelope import Popped, Reclaimed, Room
from ..transitions import RECLAIMED_AT_ONCE, in_turn, taken_in
from .compiler import Compiler, column_parameters, constant, limited, lowest, parameter
from .rows import JOB_COLUMNS, JobRow, job_row
from .schema import DELAYED, READY, RESERVED, jobs, paused
from .servers.dialect import Parameters, Statement
from .statements import OwnTransaction, Row

# Lease expiry times encode the pop order. Each lease expires this much later than the previous one.
LEASE_STEP = 1e-6
"""Seconds between the leases of jobs that are popped together."""

MANY_QUEUES = 16
"""With this many queues or more, listing the non-empty queues is cheaper than checking each queue."""

QUEUE = parameter("queue", sa.String)
OF_ROW = jobs.c.seq == parameter("row_seq", sa.BigInteger)
_NOW = parameter("now", sa.Double)
_FOREVER = sa.literal_column("1e18", sa.Double)

ReadEach = Callable[[Sequence[tuple[Statement, Parameters]]], list[Sequence[Row]]]
"""Runs several statements, and returns the rows of each."""


@dataclass(frozen=True, slots=True)
class QueueSummary:
    """Whether a pop would find work in a set of queues, and if not, when work may become available."""

    now: float
    has_work: bool
    next_due: float | None

    def popped(self) -> Popped:
        """Return the result of an empty pop."""
        return Popped((), self.now, self.next_due)


@dataclass(frozen=True, slots=True)
class QueueState:
    """Which kinds of jobs are available in a queue now, and when the next delay or lease expires."""

    queue: str
    now: float
    has_ready: bool = False
    has_due: bool = False
    has_expired: bool = False
    due_times: tuple[float, ...] = ()
    ready: Sequence[JobRow] = ()
    """Ready jobs that were prefetched and locked. `has_ready` then indicates whether there may be more."""


class JobReserver:
    """Reserves jobs in queue order. Within a queue, it alternates between ready jobs and due delayed jobs.

    Alternating prevents either kind from starving. Jobs that were pushed to the front or recovered come before both.
    """

    columns: ClassVar[Sequence[sa.ColumnElement[Any]]] = JOB_COLUMNS
    """The columns selected for each job."""

    def __init__(self, compile_: Compiler, *, retry_after: float) -> None:
        self.retry_after = retry_after
        self._read_state = compile_(_select_state(compile_))
        self._next_queue = compile_(_select_next_queue())
        select = partial(_select_jobs, compile_, self.columns)
        self._ready = compile_(compile_.dialect.skip_locked(select(READY)))
        self._due = compile_(compile_.dialect.skip_locked(select(DELAYED).where(jobs.c.at <= _NOW)))
        self._expired = compile_(compile_.dialect.skip_locked(select(RESERVED).where(jobs.c.at <= _NOW)))
        self._reserve = compile_(reserve_jobs(parameter("lease", sa.Double)).where(OF_ROW))
        counters = column_parameters(jobs, "attempts", "interruptions", suffix="_then")
        reclaim = requeue_jobs(DELAYED, parameter("due", sa.Double)).where(OF_ROW)
        self._reclaim = compile_(reclaim.values(history=parameter("past", sa.Text), **counters))
        self.due_first: dict[str, bool] = {}

    def summarize(self, read_each: ReadEach, queues: Sequence[str]) -> QueueSummary:
        """Read the state of the queues without locking or changing anything."""
        states = self._read_states(read_each, queues)
        due_times = [due for each in states for due in each.due_times if due < 1e18]
        has_work = any(each.has_ready or each.has_due or each.has_expired for each in states)
        return QueueSummary(max((each.now for each in states), default=0.0), has_work, min(due_times, default=None))

    def take(self, transaction: OwnTransaction, queues: Sequence[str], token: str, room: Room) -> Popped:
        """Return expired jobs to their queues, then reserve as many jobs as fit into `room`."""
        states = self.queue_states(transaction, queues, room)
        now = max((each.now for each in states), default=0.0)
        reclaimed = self._reclaim_expired(transaction, [each.queue for each in states if each.has_expired], now)
        taken = self._choose(transaction, states, room, now)
        if not taken:
            summary = self.summarize(transaction.rows_of_each, queues)
            return Popped((), now, summary.next_due, tuple(reclaimed))
        self._mark_reserved(transaction, taken, token, now + self.retry_after)
        return Popped(tuple([row.reservation(token, now) for row in taken]), now, None, tuple(reclaimed))

    def queue_states(self, transaction: OwnTransaction, queues: Sequence[str], room: Room) -> Sequence[QueueState]:
        """Read the state of each queue before a pop."""
        return self._read_states(transaction.rows_of_each, queues)

    def _read_states(self, read_each: ReadEach, queues: Sequence[str]) -> list[QueueState]:
        queues = self._skip_empty(read_each, queues)
        results = read_each([(self._read_state, {"queue": queue}) for queue in queues])
        return [queue_state(queue, *rows[0]) for queue, rows in zip(queues, results, strict=True)]

    def _skip_empty(self, read_each: ReadEach, queues: Sequence[str]) -> Sequence[str]:
        """Filter out queues that are empty and not paused. Keep the first queue, whose state provides the time.

        Each non-empty queue costs a round trip, so if there are many, all queues are returned unfiltered.
        """
        if len(queues) < MANY_QUEUES:
            return queues
        used = {queues[0]}
        after = ""
        for _ in range(min(32, len(queues) // 8)):
            [(names,)] = read_each([(self._next_queue, {"after": after})])
            after = min((name for name in names if isinstance(name, str)), default="")
            if not after:
                return [queue for queue in queues if queue in used]
            used.add(after)
        return queues

    def _mark_reserved(self, transaction: OwnTransaction, taken: Sequence[JobRow], token: str, lease: float) -> None:
        alone = len(taken) == 1
        rows = [
            {"row_seq": row.seq, "lease": lease + index * LEASE_STEP, "holder": token, "is_alone": alone}
            for index, row in enumerate(taken)
        ]
        transaction.run_many(self._reserve, rows)

    def _choose(
        self, transaction: OwnTransaction, states: Sequence[QueueState], room: Room, now: float
    ) -> list[JobRow]:
        taken: list[JobRow] = []
        used = 0.0
        for state in states:
            for row in self._next_jobs(transaction, state, room.limit - len(taken), now):
                expected = room.expected(row.name, row.counters)
                if not room.fits(expected, taken=len(taken), used=used):
                    return taken
                taken.append(row)
                used += expected
                if len(taken) >= room.limit:
                    return taken
        return taken

    def _next_jobs(self, transaction: OwnTransaction, state: QueueState, limit: int, now: float) -> Iterator[JobRow]:
        parameters = {"queue": state.queue, "now": now, "limit": limit}
        due_first = self.due_first.get(state.queue, False)
        # Query only the kinds of jobs that the queue is known to have. Jobs that were just reclaimed are due now.
        ready = self._read_ready(transaction, state, parameters)
        due = self._read(transaction, self._due, parameters) if state.has_due or state.has_expired else iter(())
        for row in in_turn(ready, due, due_first=due_first):
            self.due_first[state.queue] = not due_first
            yield row

    def _reclaim_expired(self, transaction: OwnTransaction, queues: Sequence[str], now: float) -> list[Reclaimed]:
        expired: list[JobRow] = []
        for queue in queues:
            parameters = {"queue": queue, "now": now, "limit": RECLAIMED_AT_ONCE - len(expired)}
            expired += map(self.row, transaction.rows(self._expired, parameters))
        if expired:
            transaction.run_many(self._reclaim, [_reclaimed(row, now) for row in expired])
        return [Reclaimed(row.envelope, row.attempts, bool(row.alone)) for row in expired]

    def _read_ready(self, transaction: OwnTransaction, state: QueueState, parameters: Parameters) -> Iterator[JobRow]:
        yield from state.ready
        if state.has_ready:
            read = {row.seq for row in state.ready}
            yield from (row for row in self._read(transaction, self._ready, parameters) if row.seq not in read)

    def _read(self, transaction: OwnTransaction, statement: Statement, parameters: Parameters) -> Iterator[JobRow]:
        """Stream jobs. This is a generator, so the query runs only when its rows are needed."""
        yield from map(self.row, transaction.stream(statement, parameters))

    def row(self, read: Row) -> JobRow:
        """Convert a row of `columns` to a `JobRow`."""
        return job_row(read)


def queue_state(
    queue: str, now: float, ready: object, delayed: object, reserved: object, paused_until: float
) -> QueueState:
    """Build a `QueueState`. `delayed` and `reserved` are the earliest due time and the earliest lease expiry."""
    if paused_until > now:
        return QueueState(queue, now, due_times=(paused_until,))
    # SQLite sorts text after all numbers, so a job whose time was overwritten with text never becomes due.
    due, expiry = (at if isinstance(at, int | float) else None for at in (delayed, reserved))
    return QueueState(
        queue,
        now,
        has_ready=ready is not None,
        has_due=due is not None and due <= now,
        has_expired=expiry is not None and expiry <= now,
        due_times=tuple([at for at in (due, expiry) if at is not None]),
    )


def _reclaimed(row: JobRow, now: float) -> dict[str, object]:
    counters, entry = taken_in(row.counters, alone=bool(row.alone), now=now)
    past = history.load(row.history)
    return {
        "row_seq": row.seq,
        "due": now,
        "past": history.dump(history.extended(past, entry)),
        "attempts_then": counters.attempts,
        "interruptions_then": counters.interruptions,
    }


def _select_jobs(compile_: Compiler, columns: Sequence[sa.ColumnElement[Any]], state: int) -> sa.Select[Any]:
    is_active = sa.or_(paused.c.until.is_(None), paused.c.until > compile_.now)
    is_paused = sa.exists().where(paused.c.queue == QUEUE, is_active)
    select = sa.select(*columns).where(jobs.c.state == constant(state), jobs.c.queue == QUEUE, ~is_paused)
    return limited(select.order_by(jobs.c.at, jobs.c.seq))


def _select_state(compile_: Compiler) -> sa.Select[Any]:
    states = (READY, DELAYED, RESERVED)
    earliest = [lowest(jobs.c.at, jobs.c.state == constant(state), jobs.c.queue == QUEUE) for state in states]
    return sa.select(compile_.now, *earliest, paused_until())


def _select_next_queue() -> sa.Select[Any]:
    after = parameter("after", sa.String)
    with_jobs = sa.select(sa.func.min(jobs.c.queue)).where(jobs.c.queue > after)
    return sa.select(
        *(with_jobs.where(jobs.c.state == constant(state)).scalar_subquery() for state in (READY, DELAYED, RESERVED)),
        sa.select(sa.func.min(paused.c.queue)).where(paused.c.queue > after).scalar_subquery(),
    )


def paused_until() -> sa.ColumnElement[float]:
    """Return an expression for when a queue's pause ends, or 0 if the queue is not paused."""
    until = sa.select(sa.func.coalesce(paused.c.until, _FOREVER)).where(paused.c.queue == QUEUE).scalar_subquery()
    return sa.func.coalesce(until, sa.literal_column("0.0", sa.Double))


def reserve_jobs(lease: sa.ColumnElement[float]) -> sa.Update:
    """Build an UPDATE that reserves jobs until `lease`, and counts the attempt."""
    return sa.update(jobs).values(
        state=constant(RESERVED),
        at=lease,
        token=parameter("holder", sa.String),
        alone=parameter("is_alone", sa.Boolean),
        attempts=jobs.c.attempts + constant(1),
    )


def requeue_jobs(state: int, at: sa.ColumnElement[float]) -> sa.Update:
    """Build an UPDATE that ends the reservation of jobs, and returns them to their queue with this state."""
    return sa.update(jobs).values(state=constant(state), at=at, token=sa.null(), progress=sa.null())
