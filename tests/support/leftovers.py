"""What a store still holds when no job should be left in it."""

from __future__ import annotations

from contextlib import closing

import redis
import sqlalchemy as sa

from flask_jobs.drivers.database import metadata, open_engine
from tests.support.servers import keys_of

# What is remembered for a while without a job: the version, used ids, limits, counts, notes, how many have failed or
# joined a partition, and why they failed.
_REMEMBERED_TABLES = ("_schema", "_ended", "_limits", "_slices", "_tallies", "_notes")
_REMEMBERED_KEYS = (
    *("ended:", "turns", "queues", "limit:", "slices:", "tally:", "notes"),
    *("failed:last", "failed:causes", "failed:grouped", "partitions:last"),
)


# The supervisor that writes for all others holds it, and a killed one leaves it for some seconds.
_LOCK_OF_SUPERVISORS = "supervisor/duty"


def tables_left(url: str | sa.URL) -> dict[str, int]:
    """The tables that hold jobs or what belongs to them, with their numbers of rows."""
    engine = open_engine(sa.make_url(url))
    tables = [table for table in metadata.sorted_tables if not table.name.endswith(_REMEMBERED_TABLES)]
    with engine.connect() as connection:
        rows = {
            table.name: connection.execute(
                sa.select(sa.func.count()).select_from(table).where(_is_of_a_job(table))
            ).scalar_one()
            for table in tables
        }
    engine.dispose()
    return {name: count for name, count in rows.items() if count}


def keys_left(url: str, prefix: str) -> set[str]:
    """The keys behind the prefix that hold jobs or what belongs to them."""
    with closing(redis.Redis.from_url(url)) as client:
        names = {key.partition("}:")[2] for key in keys_of(client, prefix)}
    names.discard(f"lock:{_LOCK_OF_SUPERVISORS}")
    if not any(name.startswith("lock:") for name in names):
        names.discard("locks")  # the index of all locks
    return {name for name in names if not name.startswith(_REMEMBERED_KEYS)}


def _is_of_a_job(table: sa.Table) -> sa.ColumnElement[bool]:
    return table.c.key != _LOCK_OF_SUPERVISORS if table.name.endswith("_locks") else sa.true()
