"""Read-only monitoring queries for blocked partitions, job states and the server's mode."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any

import sqlalchemy as sa

from ...driver.envelope import Envelope
from ...driver.operator_capabilities import FindsStoppedPartitions, JobState, ReportsJobStates
from ...driver.stored import StoppedPartition, StoredJob
from .base import DatabaseBase
from .compiler import Compiler, constant, in_chunks, parameter, placeholders
from .schema import RESERVED, WAITING, failed, jobs, partitions

_STATES: tuple[JobState, ...] = ("waiting", "running", "failed")

# Each id is bound twice, and SQLite before 3.32 allows 999 parameters.
_ID_CHUNK_SIZE = 256

_IS_WAITING = jobs.c.state == constant(WAITING)


class Diagnostics(DatabaseBase, FindsStoppedPartitions, ReportsJobStates):
    """Monitoring queries, none of which scans a table."""

    def job_states(self, job_ids: Collection[str]) -> Mapping[str, JobState]:
        """Return the state of each stored or failed job."""
        states: dict[str, JobState] = {}
        for params in in_chunks("job_id", list(job_ids), _ID_CHUNK_SIZE):
            rows = self.read_autocommit(self._diagnostic_statements.states(len(params)), params)
            states |= {job_id: _STATES[state] for job_id, state in rows}
        return states

    def stopped_partitions(self) -> list[StoppedPartition]:
        """Return the blocked partitions that have waiting jobs."""
        self.require_table(partitions)
        return [StoppedPartition(*row) for row in self.read_rows(self._diagnostic_statements.stopped, {})]

    def waiting_behind(self, envelope: Envelope) -> int:
        """Count the jobs waiting behind the first job of a partition."""
        if (partition := envelope.partition) is None:
            return 0
        params = {"job_id": envelope.id, "queue": partition.queue, "partition": float(partition.number)}
        return int(self.read_autocommit(self._diagnostic_statements.behind, params)[0][0])

    def oldest_in_partitions(self, queue: str) -> StoredJob | None:
        """Return the queue's job that has waited longest in a partition."""
        with self.reading() as transaction:
            return self.partitions.groups.oldest_in_partitions(transaction, queue)

    def is_in_read_only_mode(self) -> bool:
        """Whether the server is in a read-only mode that still lets administrators write."""
        if (statement := self.dialect.read_only_mode) is None:
            return False
        return self.read_autocommit(statement, {})[0][0] not in (0, "OFF")  # MariaDB 12 has named modes

    @cached_property
    def _diagnostic_statements(self) -> _DiagnosticStatements:
        return _DiagnosticStatements(self.compile)


class _DiagnosticStatements:
    def __init__(self, compile_: Compiler) -> None:
        self.states = compile_.for_each_size(lambda size: _states(compile_, size))
        self.stopped = compile_(_stopped())
        number = parameter("partition", sa.Double)
        is_first = sa.exists().where(
            partitions.c.number == number, partitions.c.first == parameter("job_id", sa.String)
        )
        in_partition = (_IS_WAITING, jobs.c.queue == parameter("queue", sa.String), jobs.c.at == number)
        self.behind = compile_(sa.select(sa.func.count()).select_from(jobs).where(*in_partition, is_first))


def _states(compile_: Compiler, size: int) -> sa.CompoundSelect[Any]:
    """Select each job's id and the index of its state in `_STATES`."""
    ids = placeholders("job_id", size, sa.String)
    is_running = sa.and_(jobs.c.state == constant(RESERVED), jobs.c.at > compile_.now)
    return sa.union_all(
        sa.select(failed.c.id, constant(2)).where(failed.c.id.in_(ids)),
        sa.select(jobs.c.id, sa.case((is_running, constant(1)), else_=constant(0))).where(jobs.c.id.in_(ids)),
    )


def _stopped() -> sa.Select[Any]:
    counts = sa.select(jobs.c.queue, jobs.c.at, sa.func.count().label("waiting")).where(_IS_WAITING)
    counted = counts.group_by(jobs.c.queue, jobs.c.at).subquery("counted")
    # A subquery rather than a join, so that the planner starts from the waiting jobs instead of the failed jobs.
    first = sa.select(partitions.c.first).where(partitions.c.number == counted.c.at, partitions.c.stops)
    is_first = failed.c.id == first.correlate(counted).scalar_subquery()
    columns = (failed.c.id, failed.c.name, counted.c.queue, failed.c.failed_at, counted.c.waiting)
    return sa.select(*columns).select_from(counted.join(failed, is_first))
