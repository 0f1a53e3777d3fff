"""Reads the state of many queues on PostgreSQL in one statement."""

from __future__ import annotations

from collections.abc import Sequence

from ...compiler import Compiler
from ...pop import MANY_QUEUES, JobReserver, QueueState, ReadEach, queue_state
from . import sql
from .dialect import text_statement


class PostgresqlJobReserver(JobReserver):
    """Skips empty queues when popping from a large number of queues."""

    def __init__(self, compile_: Compiler, *, retry_after: float) -> None:
        super().__init__(compile_, retry_after=retry_after)
        self._read_many = text_statement(sql.QUEUE_STATES, local_clock=compile_.local_clock)

    def _read_states(self, read_each: ReadEach, queues: Sequence[str]) -> list[QueueState]:
        if len(queues) < MANY_QUEUES:
            return super()._read_states(read_each, queues)
        (rows,) = read_each([(self._read_many, {"queue_names": ",".join(queues)})])
        return [queue_state(*row) for row in rows]
