"""Finds data left in a store that should no longer contain any jobs."""

from __future__ import annotations

from contextlib import closing

import redis
import sqlalchemy as sa

from flask_jobs.drivers.database import metadata, open_engine
from tests.support.servers import keys_of

# Data that may outlive all jobs: the schema version, used ids, limits, tallies, notes, the counters of failed and
# partitioned jobs, failure causes, and the history.
_IGNORED_TABLES = ("_schema", "_ended", "_limits", "_slices", "_tallies", "_notes", "_outcomes", "_refs")
_IGNORED_KEYS = (
    *("ended:", "turns", "queues", "limit:", "slices:", "tally:", "notes", "history", "refs"),
    *("failed:last", "failed:causes", "failed:grouped", "partitions:last"),
)


# Held by the leading supervisor. It remains for a few seconds after that supervisor is killed.
_LEADER_LOCK = "supervisor/duty"

# A blocked head's request to be woken. If its worker is killed, the marker remains until it expires or is next read.
_MARKERS = "next/"


def tables_left(url: str | sa.URL, *, after_kills: bool = False) -> dict[str, int]:
    """Return the row count of each table that still contains jobs or related data.

    `after_kills` ignores wake markers, for tests that kill workers.
    """
    engine = open_engine(sa.make_url(url))
    tables = [table for table in metadata.sorted_tables if not table.name.endswith(_IGNORED_TABLES)]
    with engine.connect() as connection:
        rows = {
            table.name: connection.execute(
                sa.select(sa.func.count()).select_from(table).where(_is_job_data(table, after_kills=after_kills))
            ).scalar_one()
            for table in tables
        }
    engine.dispose()
    return {name: count for name, count in rows.items() if count}


def keys_left(url: str, prefix: str, *, after_kills: bool = False) -> set[str]:
    """Return the keys under the prefix that still contain jobs or related data.

    `after_kills` ignores wake markers, for tests that kill workers.
    """
    with closing(redis.Redis.from_url(url)) as client:
        names = {key.partition("}:")[2] for key in keys_of(client, prefix)}
    names = {name for name in names if not name.startswith(f"lock:{_LEADER_LOCK}")}
    if after_kills:
        names = {name for name in names if not name.startswith(f"lock:{_MARKERS}")}
    if not any(name.startswith("lock:") for name in names):
        names.discard("locks")  # the index of all locks
    return {name for name in names if not name.startswith(_IGNORED_KEYS)}


def _is_job_data(table: sa.Table, *, after_kills: bool) -> sa.ColumnElement[bool]:
    if not table.name.endswith("_locks"):
        return sa.true()
    if after_kills:
        return sa.and_(table.c.key != _LEADER_LOCK, ~table.c.key.startswith(_MARKERS))
    return table.c.key != _LEADER_LOCK
