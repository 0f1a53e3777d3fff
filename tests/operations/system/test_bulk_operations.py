"""Bulk operations use little memory per job, work in chunks, and do not block other clients."""

from __future__ import annotations

import threading
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver import PORTION
from flask_jobs.driver.envelope import Ack, Envelope
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.database import DatabaseDriver, metadata
from flask_jobs.errors import StoreRefused
from flask_jobs.testing.contract.support import fail, pop, room_for
from tests.support.faults.app import Brief, jobs
from tests.support.faults.workers import Site

pytestmark = pytest.mark.timeout(300)  # tracemalloc makes PyMySQL very slow

AMOUNTS = [2_500, pytest.param(100_000, marks=[pytest.mark.volume, pytest.mark.timeout(1_800)])]
FAILED = metadata.tables["flask_jobs_failed"]

# tracemalloc slows dispatching down severalfold, and a transaction must finish before its connection times out.
TRACED = 20_000

# The memory allowed for one chunk in bytes, and the longest acceptable wait for one in seconds.
CHUNK_MEMORY = 6_000_000
MAX_LATENCY = 5.0


@contextmanager
def memory() -> Iterator[SimpleNamespace]:
    """Measure the peak memory allocated in the block, in bytes."""
    grown = SimpleNamespace(bytes=0)
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        yield grown
        grown.bytes = tracemalloc.get_traced_memory()[1] - before
    finally:
        tracemalloc.stop()


@contextmanager
def concurrent_client(driver: Any) -> Iterator[SimpleNamespace]:
    """Push, pop and ack jobs on another queue in a background thread, and record how long each round takes."""
    seen = SimpleNamespace(latencies=[], error=None)
    stopped = threading.Event()

    def run_one_job() -> None:
        driver.push([Push(Envelope(new_id(), "faults.brief", "others", "{}"))])
        settled = driver.settle([Ack(one) for one in pop(driver, "others").reservations])
        assert settled.stale == ()

    def loop() -> None:
        while not stopped.is_set() and seen.error is None:
            began = time.monotonic()
            try:
                run_one_job()
            except StoreRefused:  # SQLite's lock is not fair; a worker retries too
                continue
            except Exception as error:
                seen.error = error
            seen.latencies.append(time.monotonic() - began)
            time.sleep(0.01)

    thread = threading.Thread(target=loop)
    thread.start()
    try:
        yield seen
    finally:
        stopped.set()
        thread.join()
    assert seen.error is None


def create_failed_jobs(driver: Any, amount: int) -> None:
    """Create `amount` failed jobs. In a database, one job fails and its row is copied."""
    each = 1 if isinstance(driver, DatabaseDriver) else amount
    for start in range(0, each, PORTION):
        ids = [new_id() for _ in range(min(PORTION, each - start))]
        driver.push([Push(Envelope(id_, "faults.brief", "default", "x" * 200)) for id_ in ids])
    while reservations := pop(driver, room=room_for(500, names=["faults.brief"])).reservations:
        driver.settle([fail(reservation) for reservation in reservations])
    if isinstance(driver, DatabaseDriver):
        with driver.engine.begin() as connection:
            row = dict(connection.execute(sa.select(FAILED)).mappings().one())
            del row["seq"]
            for start in range(1, amount, PORTION):
                copies = [{**row, "id": new_id()} for _ in range(min(PORTION, amount - start))]
                connection.execute(sa.insert(FAILED), copies)
    assert driver.count_failed() == amount


@pytest.mark.parametrize("amount", AMOUNTS)
def test_dispatch_many_and_clear_use_bounded_memory(site_on_each_store: Site, amount: int) -> None:
    site = site_on_each_store
    with site.driver() as driver:
        with memory() as dispatching:
            results = jobs.dispatch_many(Brief(f"{number:08}") for number in range(min(amount, TRACED)))
        results += jobs.dispatch_many(Brief(f"{number:08}") for number in range(TRACED, amount))
        sizes = site.sizes()
        with concurrent_client(driver) as other, memory() as clearing:
            printed = site.command("clear", "--force")

        assert (len({result.id for result in results}), sizes) == (amount, (amount, 0, 0, 0))
        assert dispatching.bytes < CHUNK_MEMORY + 1_000 * min(amount, TRACED)
        assert f"{amount:,} jobs deleted" in printed
        assert driver.size("default").ready == 0
        assert clearing.bytes < CHUNK_MEMORY
        assert max(other.latencies) < MAX_LATENCY


@pytest.mark.parametrize("amount", AMOUNTS)
def test_retry_all_works_in_chunks(site_on_each_store: Site, amount: int) -> None:
    site = site_on_each_store
    with site.driver() as driver:
        create_failed_jobs(driver, amount)

        with concurrent_client(driver) as other, memory() as retrying:
            printed = site.command("retry", "all")

        assert f"{amount:,} retried" in printed
        assert site.sizes() == (amount, 0, 0, 0)
        assert retrying.bytes < CHUNK_MEMORY + 4 * len(printed)  # the output is captured in this process
        assert max(other.latencies) < MAX_LATENCY


@pytest.mark.parametrize("amount", AMOUNTS)
@pytest.mark.parametrize("command", ["flush", "prune"])
def test_failed_jobs_are_deleted_in_chunks(site_on_each_store: Site, command: str, amount: int) -> None:
    site = site_on_each_store
    age = ["--hours", "0"] if command == "prune" else []
    with site.driver() as driver:
        create_failed_jobs(driver, amount)

        with concurrent_client(driver) as other, memory() as deleting:
            site.command(command, *age, "--force")

        assert driver.count_failed() == 0
        assert deleting.bytes < CHUNK_MEMORY
        assert max(other.latencies) < MAX_LATENCY
