"""PgQueuer. Jobs run in threads, because blocking its event loop would stop its heartbeats."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import asyncpg
import psycopg
import uvloop
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, SyncPsycopgDriver
from pgqueuer.models import Job
from pgqueuer.queries import Queries, SyncQueries

from .app import THREADS, URL, Order, commit, invoice_by_id, wait
from .exports import WAIT_SECONDS


def prepare() -> None:
    """Create the tables."""
    uvloop.run(_install())


def commit_and_dispatch(order: Order) -> None:
    """Dispatch after the commit, because the synchronous driver requires autocommit."""
    _connect().enqueue("invoice", str(commit(order)).encode())


def _enqueue(entrypoint: str, arguments: list[object]) -> None:
    payloads = [json.dumps(each).encode() for each in arguments]
    _connect().enqueue([entrypoint] * len(payloads), payloads, [0] * len(payloads))


BULK = {
    "invoice": lambda order_ids: _enqueue("invoice", list(order_ids)),
    "wait": lambda numbers: _enqueue("wait", [(number, WAIT_SECONDS) for number in numbers]),
}


@cache
def _connect() -> SyncQueries:
    return SyncQueries(SyncPsycopgDriver(psycopg.connect(URL, autocommit=True)))


async def _install() -> None:
    connection = await asyncpg.connect(URL)
    await Queries(AsyncpgDriver(connection)).install()
    await connection.close()


async def _work() -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
    queue = PgQueuer(AsyncpgDriver(await asyncpg.connect(URL)))

    @queue.entrypoint("invoice")
    async def run(job: Job) -> None:
        await asyncio.to_thread(invoice_by_id, int(job.payload))

    @queue.entrypoint("wait")
    async def run_wait(job: Job) -> None:
        await asyncio.to_thread(wait, *json.loads(job.payload))

    # The smallest limit for its default batch size. Without one, it reserves the whole queue.
    await queue.run(max_concurrent_tasks=20)


if __name__ == "__main__":
    uvloop.run(_work())
