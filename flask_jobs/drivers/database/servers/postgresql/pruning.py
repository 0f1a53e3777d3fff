"""Prunes a chunk of the history's index in one statement."""

from __future__ import annotations

import sqlalchemy as sa

from .....driver import PORTION
from ...base import DatabaseBase
from ...outcomes.pruning import OutcomePruner, select_old_entries
from ...statements import OwnTransaction
from .dialect import text_statement

_PRUNE_ENTRIES = """
WITH examined AS MATERIALIZED ({examined}),
dropped AS (
    DELETE FROM flask_jobs_refs WHERE ctid = ANY (ARRAY (SELECT ctid FROM examined WHERE known_at IS NULL))
),
kept AS (
    INSERT INTO flask_jobs_refs (digest, job_id, at)
    SELECT digest, job_id, greatest(known_at, %(horizon)s) FROM examined WHERE known_at IS NOT NULL
    ON CONFLICT (digest, job_id) DO UPDATE SET at = excluded.at
)
SELECT count(*) FROM examined"""


class PostgresqlOutcomePruner(OutcomePruner):
    """Examines and changes the entries on the server. `ON CONFLICT` finds the rows to update without a join."""

    def __init__(self, database: DatabaseBase) -> None:
        super().__init__(database)
        compile_ = database.compile
        examined = compile_(select_old_entries(compile_, *map(sa.column, ("ctid", "digest", "job_id"))))
        self._prune = text_statement(_PRUNE_ENTRIES.format(examined=examined.text), local_clock=compile_.local_clock)

    def _prune_entries(self, transaction: OwnTransaction, horizon: float) -> int:
        return int(transaction.rows(self._prune, {"horizon": horizon, "limit": PORTION})[0][0])
