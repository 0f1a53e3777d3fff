"""Fast paths for PostgreSQL: acquire a free lock, or charge rate limits that have capacity, in one round trip.

Other cases fall back to the transactions in `locks.py` and `rate_limits.py`. Both paths lock and write the same rows,
so they cannot interfere with each other. Neither path flushes its commit to disk, except that granting a lock waits for
a synchronous standby.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from .....driver.locks import Granted, Held, Holder, Place, Taken, Turn, stored_key
from .....driver.rate_limits import Quota
from ...base import DatabaseBase
from ...lock_backend import DatabaseLockBackend
from ...schema import RESERVED
from ..errors import retry_on_conflict
from .dialect import text_statement
from .sessions import UNFLUSHED_UNLESS_REPLICATED

# Inserts the lowest slot that has no row. The primary key resolves races between concurrent inserts.
_TAKE_UNUSED = f"""
WITH used AS MATERIALIZED (SELECT place, holder FROM flask_jobs_locks WHERE key = %(lock_key)s::text)
INSERT INTO flask_jobs_locks (key, place, holder, job_id, seq, token, until)
SELECT %(lock_key)s::text, c.place, %(lock_holder)s::text, %(lock_job)s::text, %(lock_seq)s::bigint,
    %(lock_token)s::text, {{now}} + %(seconds)s::float8
FROM (SELECT 0 UNION ALL SELECT place + 1 FROM used) AS c(place)
WHERE c.place < %(places)s::int AND c.place NOT IN (SELECT place FROM used)
    AND NOT EXISTS (SELECT FROM used WHERE holder = %(lock_holder)s::text)
ORDER BY c.place LIMIT 1
ON CONFLICT (key, place) DO NOTHING
RETURNING {UNFLUSHED_UNLESS_REPLICATED}"""

_RELEASE = """
DELETE FROM flask_jobs_locks WHERE key = %(lock_key)s::text AND holder = %(lock_holder)s::text
RETURNING set_config('synchronous_commit', 'off', true)"""

# Inserts the second key only after the first. If a running job holds the first key, reports it and writes nothing.
_TAKE_PAIR = f"""
WITH first AS (
    INSERT INTO flask_jobs_locks (key, place, holder, job_id, seq, token, until)
    VALUES (%(lock_key)s::text, 0, %(lock_holder)s::text, %(lock_job)s::text, %(lock_seq)s::bigint,
        %(lock_token)s::text, {{now}} + %(seconds)s::float8)
    ON CONFLICT (key, place) DO NOTHING
    RETURNING *, {UNFLUSHED_UNLESS_REPLICATED}
),
second AS (
    INSERT INTO flask_jobs_locks (key, place, holder, job_id, seq, token, until)
    SELECT %(second_key)s::text, 0, %(second_holder)s::text, job_id, seq, token, until FROM first
    ON CONFLICT (key, place) DO NOTHING
    RETURNING place
)
SELECT l.job_id, j.at, l.holder FROM flask_jobs_locks l
CROSS JOIN LATERAL (SELECT token, state, at FROM flask_jobs WHERE seq = l.seq OFFSET 0) AS j
WHERE l.key = %(lock_key)s::text AND l.place = 0 AND l.holder <> %(lock_holder)s::text
    AND j.token = l.token AND j.state = {RESERVED} AND j.at > {{now}} AND NOT EXISTS (SELECT FROM first)
UNION ALL SELECT NULL, NULL, NULL FROM first
UNION ALL SELECT NULL, NULL, NULL FROM second"""

_RELEASE_PAIR = """
WITH second AS (DELETE FROM flask_jobs_locks WHERE key = %(second_key)s::text AND holder = %(second_holder)s::text)
DELETE FROM flask_jobs_locks WHERE key = %(lock_key)s::text AND holder = %(lock_holder)s::text
RETURNING set_config('synchronous_commit', 'off', true)"""

# `WHERE false` locks an existing row without writing a new version of it.
_LOCK_LIMITS = """
INSERT INTO flask_jobs_limits (key, amount, frontier, last, until)
SELECT q.key, q.amount, 0, 0, {now} FROM json_to_recordset(%(quotas)s::json) AS q(key text, amount int)
ON CONFLICT (key) DO UPDATE SET amount = excluded.amount WHERE false"""

# A separate statement, so that it sees what was committed during the wait for the locks. It charges all quotas or none.
# If no turn is reserved after the current slice, only the window that ends with that slice can be full. `{now}`
# predates the wait, so the slice must not have ended meanwhile. A job whose turn has come ignores other turns,
# except those that 0.5.0 has counted as starts, which may lie ahead. A changed amount needs the slow path.
_CHARGE = """
WITH checked AS MATERIALIZED (
    SELECT q.*, n.number,
        (l.amount, l.frontier, l.last, l.until) <> (q.amount, n.number, n.number, (n.number + q.span) * q.length)
            AND l.last <= n.number AS is_new,
        CASE WHEN q.has_waited THEN l.amount = q.amount AND coalesce(s.taken, 0) < q.amount
        ELSE l.last <= n.number AND coalesce(s.taken, 0)
            + coalesce((SELECT taken FROM flask_jobs_slices WHERE key = q.key AND number = ~n.number), 0) < q.amount
        END AS has_room,
        n.number * q.length <= {now}
            AND {now} + date_part('epoch', clock_timestamp() - statement_timestamp()) < (n.number + 1) * q.length
            AS is_current
    FROM json_to_recordset(%(quotas)s::json) AS q(key text, amount int, length float8, span int, has_waited bool)
    CROSS JOIN LATERAL (SELECT floor({now} / q.length)::bigint OFFSET 0) AS n(number)
    CROSS JOIN LATERAL (SELECT amount, frontier, last, until FROM flask_jobs_limits WHERE key = q.key OFFSET 0) AS l
    CROSS JOIN LATERAL (
        SELECT sum(taken) FROM flask_jobs_slices
        WHERE key = q.key AND number > n.number - q.span AND number < n.number + q.span
    ) AS s(taken)
),
granted AS MATERIALIZED (
    SELECT * FROM checked WHERE NOT EXISTS (SELECT FROM checked WHERE NOT (has_room AND is_current))
        AND NOT EXISTS (
            SELECT FROM flask_jobs_bookings b WHERE owner = %(owner)s::text AND name = %(limiter)s::text
                AND NOT EXISTS (SELECT FROM checked WHERE has_waited AND key = b.key AND ~b.number BETWEEN 0 AND number)
        )
),
redeemed AS (
    DELETE FROM flask_jobs_bookings WHERE owner = %(owner)s::text AND name = %(limiter)s::text
        AND EXISTS (SELECT FROM granted WHERE has_waited)
    RETURNING key, number
),
moved AS (
    INSERT INTO flask_jobs_limits (key, amount, frontier, last, until)
    SELECT key, amount, number, number, (number + span) * length FROM granted WHERE is_new
    ON CONFLICT (key) DO UPDATE
    SET amount = excluded.amount, frontier = excluded.frontier, last = excluded.last, until = excluded.until
),
pruned AS (
    DELETE FROM flask_jobs_slices WHERE ctid = ANY (ARRAY (
        SELECT s.ctid FROM granted g CROSS JOIN LATERAL (
            SELECT ctid FROM flask_jobs_slices
            WHERE key = g.key AND number BETWEEN ~(g.number - g.span) AND g.number - g.span LIMIT 100
        ) AS s
        WHERE g.is_new OR g.has_waited
    ))
),
charged AS (
    INSERT INTO flask_jobs_slices AS s (key, number, taken) SELECT key, number, 1 FROM granted
    UNION ALL SELECT key, number, 0 FROM redeemed WHERE (key, ~number) IN (SELECT key, number FROM granted)
    ON CONFLICT (key, number) DO UPDATE
    SET taken = CASE WHEN s.number < 0 THEN greatest(s.taken - 1, 0) ELSE s.taken + 1 END
)
SELECT g.key, g.number, u.* FROM set_config('synchronous_commit', 'off', true) AS u
LEFT JOIN granted AS g ON true"""


class PostgresqlLockBackend(DatabaseLockBackend):
    """Acquires an unused slot, or releases a slot, in a single statement.

    Admits a job in one round trip if its turn has come, or if all quotas have capacity and no turn is reserved.
    """

    def __init__(self, database: DatabaseBase) -> None:
        super().__init__(database)
        self._take_unused = text_statement(_TAKE_UNUSED, local_clock=database.compile.local_clock)
        self._release = text_statement(_RELEASE, local_clock=database.compile.local_clock)
        self._take_pair = text_statement(_TAKE_PAIR, local_clock=database.compile.local_clock)
        self._release_pair = text_statement(_RELEASE_PAIR, local_clock=database.compile.local_clock)
        self._lock_limits = text_statement(_LOCK_LIMITS, local_clock=database.compile.local_clock)
        self._charge = text_statement(_CHARGE, local_clock=database.compile.local_clock)

    @retry_on_conflict
    def acquire_pair(self, holders: Mapping[str, Holder], *, seconds: float) -> list[Held | Taken]:
        """Acquire the keys that have no row, in one statement."""
        (key, holder), (second_key, second) = holders.items()
        row = self._begin_acquiring(key, holder, 1, seconds)
        row |= {"second_key": stored_key(second_key), "second_holder": second.id}
        found = self._database.run_autocommit(self._take_pair, row, durable=True).rows
        return [Held() if each[0] is None else Taken(*each) for each in found]

    @retry_on_conflict
    def release_pair(self, holders: Mapping[str, Holder]) -> None:
        """Release both locks in one statement."""
        (key, holder), (second_key, second) = holders.items()
        row = {"lock_key": stored_key(key), "lock_holder": holder.id}
        row |= {"second_key": stored_key(second_key), "second_holder": second.id}
        self._database.run_autocommit(self._release_pair, row, durable=True)

    def _acquire(self, row: Mapping[str, object]) -> Held | Taken:
        return Held() if self._insert(row) else super()._acquire(row)

    @retry_on_conflict
    def _release_slot(self, key: str, holder_id: str) -> bool:
        row = {"lock_key": key, "lock_holder": holder_id}
        return bool(self._database.run_autocommit(self._release, row, durable=True).rows)

    @retry_on_conflict
    def _insert(self, row: Mapping[str, object]) -> bool:
        return bool(self._database.run_autocommit(self._take_unused, row, durable=True).rows)

    def _book(self, quotas: Sequence[Quota], owner: str, name: str, ahead: bool, has_waited: bool) -> Granted | Turn:
        return self._grant(quotas, owner, name, has_waited) or super()._book(quotas, owner, name, ahead, has_waited)

    @retry_on_conflict
    def _grant(self, quotas: Sequence[Quota], owner: str, name: str, has_waited: bool) -> Granted | None:
        if len({quota.key for quota in quotas}) < len(quotas):  # one statement cannot change a row twice
            return None
        ordered = sorted(quotas, key=lambda quota: quota.key)
        rows = [
            {"key": one.key, "amount": one.amount, "length": one.length, "span": one.span, "has_waited": has_waited}
            for one in ordered
        ]
        params = {"quotas": json.dumps(rows), "owner": owner, "limiter": name}
        found = self._database.run_autocommit(self._charge, params, durable=True, before=[self._lock_limits]).rows
        numbers = {key: number for key, number, _ in found if key is not None}
        if not numbers or len(numbers) < len(quotas):
            return None
        return Granted(tuple([Place(quota, numbers[quota.key]) for quota in quotas]))
