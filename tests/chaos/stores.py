"""Opens the store for a run, and finds what the run has left in it."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from flask_jobs.driver.locks import Holder, Store, Taken
from flask_jobs.middleware.lock_holders import holders_by_key, kept_holder
from tests.chaos.app import SLOTS
from tests.support.faults.stores import common_store, own_server, store_on
from tests.support.faults.workers import Site
from tests.support.leftovers import keys_left, tables_left
from tests.support.processes import ServerProcess
from tests.support.proxy import Proxy, proxy_to

Connection = dict[str, Any]


@contextmanager
def open_store(kind: str, folder: Path, *, own: bool = False) -> Iterator[tuple[Connection, ServerProcess | None]]:
    """Yield the connection settings of an isolated store, and its server if `own` requests a dedicated one.

    The server is None for SQLite and for the shared server.
    """
    with ExitStack() as stack:
        server = stack.enter_context(own_server(kind)) if own and kind != "sqlite" else None
        store = stack.enter_context(common_store(kind, folder)) if server is None else store_on(server)
        site = Site(folder)
        store.serve(site)
        found = site.config.get("JOBS_CONNECTIONS", {}).get("redis")
        yield {"driver": "redis", **found} if found else {"driver": "database", **site.connection}, server


@contextmanager
def proxied(connection: Connection) -> Iterator[tuple[Connection, Proxy]]:
    """Yield the same connection routed through a proxy, and the proxy."""
    is_redis, parts = connection["driver"] == "redis", urlsplit(connection["url"])
    port = parts.port or 6379
    with ExitStack() as stack:
        proxy = stack.enter_context(proxy_to(port, is_redis=is_redis))
        url = connection["url"].replace(f":{port}", f":{proxy.port}", 1)
        yield {**connection, "url": url}, proxy


def left_behind(connection: Connection) -> list[str]:
    """List the Redis keys that still hold jobs, or the tables with their row counts."""
    if connection["driver"] == "redis":
        return sorted(keys_left(connection["url"], connection["prefix"], after_kills=True))
    return [f"{count} rows in {table}" for table, count in tables_left(connection["url"], after_kills=True).items()]


def has_heads(connection: Connection) -> bool:
    """Whether the store still records the head of any line or partition."""
    return any(what.endswith("partitions") for what in left_behind(connection))


def held_locks(store: Store, keys: Iterable[str], *, removed: Container[str]) -> list[str]:
    """Return the locks that are still held, each with its holder.

    Like the next job would, this frees those of dead holders, and those that the `removed` jobs kept at a yield.
    """
    probe, held = Holder("the look at the end", "none"), []
    for key in keys:
        if isinstance(taken := store.acquire(key, probe, places=1, seconds=5), Taken):
            kept = kept_holder(taken.job_id, shares_connection=True)
            if taken.holder == kept.id and taken.job_id in removed:
                for each, holder in holders_by_key(key, kept, 1).items():
                    store.release(each, holder)
            else:
                held.append(f"{key} by {taken.holder}")
        store.release(key, probe)
        for each in holders_by_key(key, probe, 1):
            _free_dead_slots(store, each)
    return held


def _free_dead_slots(store: Store, key: str) -> None:
    """Take every free slot at once. The row of a dead holder remains until its slot is reused or swept."""
    probes = [Holder("the look at the end", str(slot)) for slot in range(max(SLOTS.values()))]
    for probe in probes:
        store.acquire(key, probe, places=len(probes), seconds=60)
    for probe in probes:
        store.release(key, probe)
