"""Advances partitions on PostgreSQL in two statements, which can share a round trip with others."""

from __future__ import annotations

import json
from collections.abc import Mapping

from ...compiler import Compiler
from ...notifier import QueueNotifier
from ...partitions import Partitions
from ...statements import Transaction
from .dialect import text_statement

_LOCK = """
INSERT INTO flask_jobs_partitions AS p (number, queue)
SELECT key::float8, value FROM json_each_text(%(partitions)s::json)
ON CONFLICT (number) DO UPDATE SET queue = excluded.queue WHERE p.queue <> excluded.queue"""

# A separate statement, so that it sees what was committed during the wait for the locks. `FOR UPDATE` skips a job that
# another transaction deletes. With `at =` instead of a range, the server might scan the primary key for its order.
_ADVANCE = """
WITH vacant AS MATERIALIZED (
    SELECT p.ctid AS spot, n.* FROM json_object_keys(%(partitions)s::json) AS c(number)
    CROSS JOIN LATERAL (SELECT ctid, * FROM flask_jobs_partitions WHERE number = c.number::float8 OFFSET 0) AS p
    LEFT JOIN LATERAL (
        SELECT j.seq, j.id, j.ties FROM flask_jobs j
        WHERE j.state = 3 AND j.queue = p.queue AND j.at >= p.number AND j.at <= p.number
        ORDER BY j.at, j.seq LIMIT 1 FOR UPDATE
    ) AS n ON true
    WHERE NOT EXISTS (SELECT FROM flask_jobs j WHERE j.id = p.first OFFSET 0)
        AND NOT EXISTS (SELECT FROM flask_jobs_failed f WHERE p.stops AND f.id = p.first OFFSET 0)
),
emptied AS (
    DELETE FROM flask_jobs_partitions WHERE ctid = ANY (ARRAY (SELECT spot FROM vacant WHERE seq IS NULL))
),
led AS (
    UPDATE flask_jobs_partitions p SET (first, stops) = (
        SELECT v.id, (v.ties ~ %(stops_pattern)s::text) IS TRUE FROM vacant v WHERE v.spot = p.ctid
    )
    WHERE p.ctid = ANY (ARRAY (SELECT spot FROM vacant WHERE seq IS NOT NULL))
)
UPDATE flask_jobs SET state = 1, at = greatest({now}, substring(ties, %(due_pattern)s::text)::float8)
WHERE seq = ANY (ARRAY (SELECT seq FROM vacant))
RETURNING queue"""

# These patterns match the output of `rows.dump_waiting_ties`. A JSON cast would fail on any corrupt row.
_PATTERNS = {
    "stops_pattern": r'"partition":\["[^"]*",\d+,"(?:[^"\\]|\\.)*",true\]',
    "due_pattern": r'[,{]"not_before":([0-9]{1,17}(?:\.[0-9]+)?(?:e\+[0-9][0-9])?)[,}]',
}


class PostgresqlPartitions(Partitions):
    """Locks partitions with `lock_all`, then enqueues their next jobs with `advance_all`."""

    def __init__(self, compile_: Compiler, notifier: QueueNotifier) -> None:
        super().__init__(compile_, notifier)
        self.lock_all = text_statement(_LOCK, local_clock=compile_.local_clock)
        self.advance_all = text_statement(_ADVANCE, local_clock=compile_.local_clock)

    def prepare_advance(self, changed: Mapping[int, str]) -> dict[str, object]:
        """Record that partitions are in use, and return the parameters for both statements."""
        self._is_used = True
        return {"partitions": json.dumps(dict(sorted(changed.items()))), **_PATTERNS}

    def _advance(self, transaction: Transaction, changed: dict[int, str]) -> None:
        params = self.prepare_advance(changed)
        transaction.run(self.lock_all, params)
        self._notifier.wake_after_commit(
            transaction, {queue for (queue,) in transaction.rows(self.advance_all, params)}
        )
