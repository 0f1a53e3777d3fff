"""A common interface to every kind of store, on a shared server or on one that the test may stop."""

from __future__ import annotations

import contextlib
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Protocol

import redis
import sqlalchemy as sa

from flask_jobs.drivers.database import open_engine
from tests.drivers.database.system.test_outages import end_all_sessions
from tests.support.database_servers import DatabaseServer
from tests.support.databases import MARIADB, POSTGRESQL, make_database, new_server, own_database, required_server
from tests.support.faults.workers import Site
from tests.support.leftovers import keys_left, tables_left
from tests.support.processes import ServerProcess
from tests.support.servers import RedisServer, own_prefix, required_redis

SERVERS = {"postgresql": POSTGRESQL, "mariadb": MARIADB}


class Store(Protocol):
    """The store that holds a site's jobs."""

    server: ServerProcess | None

    def serve(self, site: Site) -> None:
        """Configure the site to use this store."""

    def end_sessions(self) -> None:
        """Close all connections from the server side."""

    def left_behind(self) -> set[str]:
        """Return what is still stored, apart from ids, counts and notes that expire."""


class Tables:
    """A dedicated database or SQLite file."""

    def __init__(self, url: sa.URL, server: ServerProcess | None = None) -> None:
        self.server = server
        self._url = url

    def serve(self, site: Site) -> None:
        site.connection["url"] = self._url.render_as_string(hide_password=False)

    def end_sessions(self) -> None:
        end_all_sessions(open_engine(self._url))

    def left_behind(self) -> set[str]:
        return set(tables_left(self._url))


class Keys:
    """A dedicated key prefix on a Redis server."""

    def __init__(self, url: str, prefix: str, server: ServerProcess | None = None) -> None:
        self.server = server
        self._url = url
        self._prefix = prefix

    def serve(self, site: Site) -> None:
        redis_connection = {"url": self._url, "prefix": self._prefix, **site.connection}
        site.config.update(JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": redis_connection})

    def end_sessions(self) -> None:
        with contextlib.closing(redis.Redis.from_url(self._url)) as client:
            client.client_kill_filter(_type="normal", skipme=True)

    def left_behind(self) -> set[str]:
        return keys_left(self._url, self._prefix)


@contextmanager
def common_store(kind: str, folder: Path) -> Iterator[Store]:
    """A store on the server that all tests share; for SQLite, a file."""
    name = f"flask_jobs_test_{secrets.token_hex(4)}"
    with ExitStack() as stack:
        match kind:
            case "sqlite":
                yield Tables(sa.make_url(f"sqlite:///{folder / 'jobs.sqlite'}"))
            case "redis":
                url = required_redis()
                yield Keys(url, stack.enter_context(own_prefix(url)))
            case _:
                yield Tables(stack.enter_context(own_database(required_server(SERVERS[kind]), name)))


@contextmanager
def own_server(kind: str, *settings: str) -> Iterator[ServerProcess]:
    """A dedicated server whose data survives a restart."""
    # Database servers run as another user, who needs access to the folder.
    with tempfile.TemporaryDirectory(prefix="flask_jobs-") as name:
        folder = Path(name)
        if kind == "redis":
            options = [part for setting in settings for part in f"--{setting}".split("=")]
            # Writes without fsync survive a crash of the server, though not of the host.
            persistence = ["--appendonly", "yes", "--appendfsync", "no", "--save", ""]
            server: ServerProcess = RedisServer(folder, *persistence, *options)
        else:
            server = new_server(SERVERS[kind], folder, *settings)
        server.start()
        try:
            yield server
        finally:
            server.kill()


def store_on(server: ServerProcess) -> Store:
    """A fresh store on a dedicated server."""
    name = f"test_{secrets.token_hex(4)}"
    if isinstance(server, RedisServer):
        return Keys(server.url, name, server)
    assert isinstance(server, DatabaseServer)
    return Tables(make_database(server.url, name, durable=True), server)
