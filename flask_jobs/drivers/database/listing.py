"""Lists the jobs of one queue or all queues, in the order of the index used for popping."""

from __future__ import annotations

from functools import cached_property
from typing import NamedTuple

import sqlalchemy as sa

from ...driver.operator_capabilities import ListsInOrder
from ...driver.stored import State, StoredJob
from ...driver.validation import queue_name
from ...errors import InvalidArgument
from .base import DatabaseBase
from .compiler import Compiler, limited, parameter
from .rows import JOB_COLUMNS, JobRow, job_row
from .schema import DELAYED, READY, RESERVED, WAITING, jobs

# Larger than any timestamp or partition number.
_INFINITY = 1e18


class _Range(NamedTuple):
    """A contiguous range of the index. `low` and `high` are bounds on the `at` column, relative to now."""

    shown: State
    stored: int
    low: float = -_INFINITY
    high: float = _INFINITY


_RANGES = (
    _Range(State.RESERVED, RESERVED, low=0.0),
    _Range(State.READY, READY),
    _Range(State.READY, DELAYED, high=0.0),
    _Range(State.READY, RESERVED, high=0.0),
    _Range(State.DELAYED, DELAYED, low=0.0),
    _Range(State.WAITING, WAITING),
)


class _Cursor(NamedTuple):
    """A pagination cursor: the number of a `_Range`, and a job's index values within that range."""

    range: int
    at: float
    seq: int
    queue: str

    def __str__(self) -> str:
        return f"{self.range}:{self.at!r}:{self.seq}:{self.queue}"

    @classmethod
    def parse(cls, text: str) -> _Cursor:
        try:
            number, at, seq, queue = text.split(":", 3)
            cursor = cls(int(number), float(at), int(seq), queue and queue_name(queue))
        except ValueError:
            cursor = cls(-1, 0.0, 0, "")
        if cursor.range not in range(len(_RANGES)) or abs(cursor.at) > _INFINITY or abs(cursor.seq) >= 2**63:
            raise InvalidArgument("Invalid pagination cursor. Start from the first page.")
        return cursor


class Listing(DatabaseBase, ListsInOrder):
    """Reads pages of jobs, with one statement per index range."""

    def jobs_in_order(
        self,
        *,
        queue: str | None = None,
        state: State | None = None,
        after: str = "",
        limit: int = 50,
        backwards: bool = False,
    ) -> list[tuple[str, StoredJob]]:
        """Return a page of (cursor, job) pairs for one queue or all queues."""
        self.check_order(queue, backwards=backwards)
        last = _Cursor.parse(after) if after else None
        numbers = [number for number, each in enumerate(_RANGES) if state in (None, each.shown)]
        found: list[tuple[str, StoredJob]] = []
        for number in reversed(numbers) if backwards else numbers:
            if last is not None and (number > last.range if backwards else number < last.range):
                continue
            cursor = last if last is not None and last.range == number else _start_cursor(number, backwards=backwards)
            found += self._read(cursor, queue, limit - len(found), backwards=backwards)
            if len(found) >= limit:
                break
        return found

    def _read(self, cursor: _Cursor, queue: str | None, limit: int, *, backwards: bool) -> list[tuple[str, StoredJob]]:
        """Read the jobs that follow the cursor within its range."""
        kind = _RANGES[cursor.range]
        values = {
            **cursor._asdict(),
            "queue": cursor.queue if queue is None else queue,
            "stored_state": kind.stored,
            "low": kind.low,
            "high": kind.high,
            "limit": limit,
        }
        statements = self._listing_statements
        statement = statements.of_all if queue is None else statements.previous if backwards else statements.next
        rows = [(float(now), job_row(row)) for now, *row in self.read_rows(statement, values)]
        return [(str(_cursor_of(cursor.range, row)), row.stored_job(now)) for now, row in rows]

    @cached_property
    def _listing_statements(self) -> _ListingStatements:
        return _ListingStatements(self.compile)


def _start_cursor(number: int, *, backwards: bool) -> _Cursor:
    """Return the cursor at the start of a range, or at its end if `backwards`."""
    return _Cursor(number, _INFINITY, 2**63 - 1, "") if backwards else _Cursor(number, -_INFINITY, 0, "")


def _cursor_of(number: int, row: JobRow) -> _Cursor:
    return _Cursor(number, float(row.at), row.seq, row.queue)


class _ListingStatements:
    def __init__(self, compile_: Compiler) -> None:
        follows = compile_.dialect.follows
        now = compile_.now
        queue = parameter("queue", sa.String)
        order = (jobs.c.at, jobs.c.seq)
        cursor = (parameter("at", sa.Double), parameter("seq", sa.BigInteger))
        low, high = parameter("low", sa.Double), parameter("high", sa.Double)
        in_state = sa.select(now, *JOB_COLUMNS).where(jobs.c.state == parameter("stored_state", sa.SmallInteger))
        of_state = compile_.dialect.by_index(in_state, jobs, "ix_flask_jobs_next")
        of_queue = of_state.where(jobs.c.queue == queue, jobs.c.at > now + low, jobs.c.at <= now + high)
        self.next = compile_(limited(of_queue.where(follows(order, cursor)).order_by(*order)))
        before = of_queue.where(follows(order, cursor, backwards=True))
        self.previous = compile_(limited(before.order_by(*(column.desc() for column in order))))
        by_queue = (jobs.c.queue, *order)
        at = compile_.dialect.filtered(jobs.c.at)
        found = of_state.where(at > now + low, at <= now + high)
        self.of_all = compile_(limited(found.where(follows(by_queue, (queue, *cursor))).order_by(*by_queue)))
