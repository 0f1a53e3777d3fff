"""Where the jobs of a run are kept, and what is left there."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from flask_jobs.driver.locks import Holder, Store, Taken
from tests.faults.stores import common_store, own_server, store_on
from tests.faults.workers import Site
from tests.support.leftovers import keys_left, tables_left
from tests.support.processes import ServerProcess
from tests.support.proxy import Proxy, proxy_to

Connection = dict[str, Any]


@contextmanager
def opened(kind: str, folder: Path, *, own: bool = False) -> Iterator[tuple[Connection, ServerProcess | None]]:
    """The settings of a connection to a store of this kind that no other test uses, on a server of its `own` if wanted.

    SQLite has no server, and for the common one there is none to give.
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
    """The same connection by way of a proxy."""
    is_redis, parts = connection["driver"] == "redis", urlsplit(connection["url"])
    port = parts.port or 6379
    with ExitStack() as stack:
        proxy = stack.enter_context(proxy_to(port, is_redis=is_redis))
        url = connection["url"].replace(f":{port}", f":{proxy.port}", 1)
        yield {**connection, "url": url}, proxy


def left_behind(connection: Connection) -> list[str]:
    """The keys that still hold jobs, or the tables with their numbers of rows."""
    if connection["driver"] == "redis":
        return sorted(keys_left(connection["url"], connection["prefix"]))
    return [f"{count} rows in {table}" for table, count in tables_left(connection["url"]).items()]


def held_locks(store: Store, keys: Iterable[str]) -> list[str]:
    """Which of these locks are still held. The others are removed if a dead holder has left them."""
    stranger, held = Holder("the look at the end", "none"), []
    for key in keys:
        if isinstance(store.acquire(key, stranger, places=1, seconds=5), Taken):
            held.append(key)
        store.release(key, stranger)
    return held
