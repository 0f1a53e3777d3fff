"""Finds the lines and partitions that have waiting jobs, without reading all of those jobs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import sqlalchemy as sa

from ...driver.envelope import LINE_NUMBERS
from ...driver.stored import StoredJob, StoredLine
from .compiler import Compiler, constant, in_chunks, lowest, parameter, placeholders
from .rows import JOB_COLUMNS, job_row
from .schema import WAITING, jobs
from .statements import Transaction, rows_in_chunks

# Lines and partitions per query, and the jobs that a query reads on a server that cannot skip from one to the next.
_MAX_GROUPS = 500
_MAX_JOBS = 5_000

# Lines are counted up to this size.
_MAX_COUNT = 10_000

_LINES_PER_COUNT = 64

# The queries that one search for the oldest job in a partition may use.
_MAX_CHUNKS = 5

_AFTER = parameter("number_after", sa.Double)
_WAITS_IN_QUEUE = (jobs.c.state == constant(WAITING), jobs.c.queue == parameter("queue", sa.String))


class WaitingGroups:
    """Lists the queues with waiting jobs, and their oldest lines."""

    def __init__(self, compile_: Compiler) -> None:
        is_later = jobs.c.queue > parameter("after", sa.String)
        self._next_queue = compile_(sa.select(lowest(jobs.c.queue, jobs.c.state == constant(WAITING), is_later)))
        groups = select_next_groups(compile_)
        self._next_groups = compile_(sa.select(groups).order_by(groups.c.number))
        self._count = compile_.for_each_size(_count_lines)
        found = sa.select(jobs.c.seq.label("first"), compile_.now, *JOB_COLUMNS)
        self._read_jobs = compile_.for_each_size(
            lambda size: found.where(jobs.c.seq.in_(placeholders("seq", size, sa.BigInteger)))
        )

    def queues(self, transaction: Transaction) -> Iterator[str]:
        """Yield the queues in which jobs wait for a line or a partition."""
        queue = ""
        while (queue := transaction.rows(self._next_queue, {"after": queue})[0][0]) is not None:
            yield queue

    def oldest_lines(self, transaction: Transaction, limit: int) -> list[StoredLine]:
        """Return each queue's oldest lines that have waiting jobs."""
        sizes: dict[int, int] = {}
        for queue in self.queues(transaction):
            numbers = [number for _, number in sorted(self._find_lines(transaction, queue))[:limit]]
            for chunk in in_chunks("number", numbers, _LINES_PER_COUNT):
                counted = transaction.rows(self._count(len(chunk)), {**chunk, "queue": queue})
                sizes |= {first: size for first, size in counted if size}
        rows = sorted(rows_in_chunks(transaction, self._read_jobs, "seq", sorted(sizes)))
        found = [(job_row(row).stored_job(now), sizes[first]) for first, now, *row in rows]
        return [
            StoredLine(job.envelope.line, min(size, _MAX_COUNT), job, has_more=size > _MAX_COUNT)
            for job, size in found
            if job.envelope.line
        ]

    def oldest_in_partitions(self, transaction: Transaction, queue: str) -> StoredJob | None:
        """Return the oldest waiting job of the queue's first few hundred partitions."""
        after = float(LINE_NUMBERS.stop - 1)
        firsts: list[int] = []
        for _ in range(_MAX_CHUNKS):
            rows = transaction.rows(self._next_groups, {"queue": queue, "number_after": after})
            firsts += [first for _, first, _ in rows]
            if len(firsts) >= _MAX_GROUPS or not is_full([jobs_read for *_, jobs_read in rows]):
                break
            after = rows[-1][0]
        found = rows_in_chunks(transaction, self._read_jobs, "seq", sorted(firsts)[:1])
        return next((job_row(row).stored_job(now) for _, now, *row in found), None)

    def _find_lines(self, transaction: Transaction, queue: str) -> Iterator[tuple[int, float]]:
        """Yield the `seq` of each line's next job, and the line's number."""
        after = 0.0
        while after < LINE_NUMBERS.stop:  # partitions have higher numbers
            rows = transaction.rows(self._next_groups, {"queue": queue, "number_after": after})
            yield from ((first, number) for number, first, _ in rows if number < LINE_NUMBERS.stop)
            if not is_full([jobs_read for *_, jobs_read in rows]):
                return
            after = rows[-1][0]


def select_next_groups(compile_: Compiler) -> sa.FromClause:
    """Select the next chunk of a queue's lines and partitions: `number`, the `first` job's `seq`, and `jobs_read`."""
    groups = _walk() if compile_.dialect.knows_subquery_bounds else _group_next_jobs()
    return groups.subquery("found")


def is_full(jobs_read: Sequence[int]) -> bool:
    """Whether more may follow the chunk that has these values of `jobs_read`."""
    return len(jobs_read) == _MAX_GROUPS or sum(jobs_read) == _MAX_JOBS


def _walk() -> sa.Select[Any]:
    """Use one index lookup per group, regardless of its size."""

    def next_number(after: sa.ColumnElement[float]) -> sa.ScalarSelect[Any]:
        return lowest(jobs.c.at, *_WAITS_IN_QUEUE, jobs.c.at > after)

    walk = sa.select(next_number(_AFTER).label("number"), constant(1).label("place")).cte("walk", recursive=True)
    has_more = (walk.c.number.is_not(None), walk.c.place < constant(_MAX_GROUPS))
    walk = walk.union_all(sa.select(next_number(walk.c.number), walk.c.place + constant(1)).where(*has_more))
    first = _select_jobs(jobs.c.at >= walk.c.number, limit=1).scalar_subquery()
    groups = sa.select(walk.c.number, first.label("first"), constant(1).label("jobs_read"))
    return groups.where(walk.c.number.is_not(None))


def _group_next_jobs() -> sa.Select[Any]:
    """Group a chunk of the waiting jobs. The next chunk skips the rest of the last group."""
    read = _select_jobs(jobs.c.at > _AFTER, limit=_MAX_JOBS).add_columns(jobs.c.at.label("number")).subquery("chunk")
    groups = sa.select(read.c.number, sa.func.min(read.c.seq).label("first"), sa.func.count().label("jobs_read"))
    return groups.group_by(read.c.number).order_by(read.c.number).limit(constant(_MAX_GROUPS)).offset(constant(0))


def _count_lines(size: int) -> sa.CompoundSelect[Any]:
    def count(number: sa.ColumnElement[float]) -> sa.Select[Any]:
        # With `at =` instead of a range, PostgreSQL might scan the primary key for its order.
        read = _select_jobs(jobs.c.at >= number, jobs.c.at <= number, limit=_MAX_COUNT + 1).subquery()
        return sa.select(*[sa.func.min(read.c.seq), sa.func.count()])

    return sa.union_all(*map(count, placeholders("number", size, sa.Double)))


def _select_jobs(*conditions: sa.ColumnElement[bool], limit: int) -> sa.Select[Any]:
    found = sa.select(jobs.c.seq).where(*_WAITS_IN_QUEUE, *conditions).order_by(jobs.c.at, jobs.c.seq)
    return found.limit(constant(limit)).offset(constant(0))
