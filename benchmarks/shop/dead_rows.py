"""Leaves the dead rows of many finished jobs in a PostgreSQL table, without running the jobs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from flask_jobs.drivers.database.schema import RESERVED

# A job leaves two row versions: it is inserted, reserved and deleted. The reservations have expired by now.
_LIFE_CYCLES = {
    "flask_jobs": (
        (
            "INSERT INTO flask_jobs (id, state, at, token, name, queue, pushed_at, body)"
            " SELECT 'dead-' || number, state, at, token, name, queue, pushed_at, body"
            " FROM flask_jobs, generate_series(2, {amount}) AS number"
        ),
        f"UPDATE flask_jobs SET state = {RESERVED}, at = extract(epoch FROM now()) - ({{amount}} - seq) / 500.0",
        "DELETE FROM flask_jobs",
    ),
    "pgqueuer": (
        (
            "INSERT INTO pgqueuer (priority, status, entrypoint, payload)"
            " SELECT priority, status, entrypoint, payload FROM pgqueuer, generate_series(2, {amount})"
        ),
        "UPDATE pgqueuer SET status = 'picked'",
        "DELETE FROM pgqueuer",
    ),
}


@contextmanager
def keep_dead_rows(url: str, peer: str, amount: int) -> Iterator[None]:
    """Turn the only queued job into `amount` finished ones, whose rows an open transaction retains during the block."""
    with psycopg.connect(url) as report:
        report.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        report.execute("SELECT count(*) FROM orders")
        with psycopg.connect(url, autocommit=True) as connection:
            for statement in _LIFE_CYCLES[peer]:
                connection.execute(statement.format(amount=amount))
        yield
