"""PgQueuer. Jobs run in threads, because blocking its event loop would stop its heartbeats."""

from __future__ import annotations

import asyncio
from functools import cache

import asyncpg
import psycopg
import uvloop
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, SyncPsycopgDriver
from pgqueuer.models import Job
from pgqueuer.queries import Queries, SyncQueries

from .app import URL, Order, commit, invoice_by_id


def prepare() -> None:
    """Create the tables."""
    uvloop.run(_install())


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit, because the synchronous driver requires autocommit."""
    _connect().enqueue("invoice", str(commit(order)).encode())


@cache
def _connect() -> SyncQueries:
    return SyncQueries(SyncPsycopgDriver(psycopg.connect(URL, autocommit=True)))


async def _install() -> None:
    connection = await asyncpg.connect(URL)
    await Queries(AsyncpgDriver(connection)).install()
    await connection.close()


async def _work() -> None:
    queue = PgQueuer(AsyncpgDriver(await asyncpg.connect(URL)))

    @queue.entrypoint("invoice")
    async def run(job: Job) -> None:
        await asyncio.to_thread(invoice_by_id, int(job.payload))

    # The smallest limit for its default batch size. Without one, it reserves the whole queue.
    await queue.run(max_concurrent_tasks=20)


if __name__ == "__main__":
    uvloop.run(_work())
