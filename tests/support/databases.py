"""Finds or starts database servers for tests, and creates isolated databases on them."""

from __future__ import annotations

import getpass
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

import sqlalchemy as sa

from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from tests.support.database_servers import DatabaseServer, MariadbServer, PostgresqlServer
from tests.support.processes import ServerProcess, missing, shared
from tests.support.programs import STEPS

POSTGRESQL = "JOBS_TEST_POSTGRESQL"
MARIADB = "JOBS_TEST_MARIADB"

_DEFAULT_URLS = {
    POSTGRESQL: ["postgresql://postgres@127.0.0.1:5432/postgres", f"postgresql://{getpass.getuser()}@/postgres"],
    MARIADB: ["mariadb://root@127.0.0.1:3306/"],
}


_NAMES = {POSTGRESQL: "PostgreSQL", MARIADB: "MariaDB"}
_SERVER_CLASSES: dict[str, type[DatabaseServer]] = {POSTGRESQL: PostgresqlServer, MARIADB: MariadbServer}


@cache
def find_server(variable: str) -> tuple[sa.URL | None, str]:
    """Return the server's URL, or None and the reason why there is none.

    Uses the server named in the environment, else one at the default port, else starts one for this test run.
    """
    configured, name = os.environ.get(variable), _NAMES[variable]
    why = f"no {name} server is installed; set {variable}"
    for candidate in [configured] if configured else _DEFAULT_URLS[variable] if "port" in STEPS else []:
        url = sa.make_url(candidate)
        engine = open_engine(url)
        try:
            with engine.connect():
                return engine.url, ""
        except sa.exc.DBAPIError as error:
            message = str(error.orig).splitlines()[0]
            why = f"no server answers at {url.render_as_string()} ({message}), and none is installed; set {variable}"
        finally:
            engine.dispose()
    if configured or not _SERVER_CLASSES[variable].is_installed():
        return None, why
    return sa.make_url(shared(name, lambda folder: _start(variable, folder))), ""


def _start(variable: str, folder: Path) -> tuple[str, ServerProcess]:
    server = _SERVER_CLASSES[variable](folder)
    server.start()
    return server.url.render_as_string(hide_password=False), server


def required_server(variable: str) -> sa.URL:
    """Return the server's URL. If none is available, skip the test, or fail it in CI."""
    url, why = find_server(variable)
    if url is None:
        missing(_NAMES[variable], why)
    return url


def new_server(variable: str, folder: Path, *settings: str) -> DatabaseServer:
    """Return a server that the test may stop and break. It is not started yet."""
    if not _SERVER_CLASSES[variable].is_installed():
        missing(_NAMES[variable], f"no {_NAMES[variable]} server is installed that a test could stop")
    return _SERVER_CLASSES[variable](folder, *settings)


@contextmanager
def own_database(server: sa.URL, name: str, **settings: object) -> Iterator[sa.URL]:
    """Create a database, and drop it afterwards. `settings` become the defaults of a PostgreSQL database."""
    try:
        url = make_database(server, name)
        for setting, value in settings.items():
            run_statements(server, f"ALTER DATABASE {name} SET {setting} = {value}")
        yield url
    finally:
        run_statements(server, *_drop_statements(server, name))


def make_database(server: sa.URL, name: str, *, durable: bool = False) -> sa.URL:
    """Create or replace a database. If it is `durable`, its commits survive a server crash."""
    statements = [text.format(name=name) for text in _CREATE_STATEMENTS[server.get_backend_name()]]
    run_statements(server, *_drop_statements(server, name), *statements)
    if durable and server.get_backend_name() == "postgresql":
        run_statements(server, f"ALTER DATABASE {name} SET synchronous_commit = on")
    return open_engine(server).url.set(database=name)  # the URL now names the DBAPI driver


def _drop_statements(server: sa.URL, name: str) -> list[str]:
    drop = f"DROP DATABASE IF EXISTS {name}"
    if server.get_backend_name() != "postgresql":
        return [drop]
    # PostgreSQL 12 has no DROP DATABASE ... WITH (FORCE).
    sessions = f"pg_stat_activity WHERE datname = '{name}' AND backend_type = 'client backend'"
    return [f"SELECT pg_terminate_backend(pid) FROM {sessions}", drop]


def run_statements(server: sa.URL, *statements: str) -> None:
    """Run the statements verbatim, and commit each one."""
    engine = open_engine(server)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT", no_parameters=True) as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)
    engine.dispose()


# Unusual defaults, to show that nothing depends on them, and asynchronous commits for speed.
_LATIN = ["CREATE DATABASE {name} CHARACTER SET latin1 COLLATE latin1_swedish_ci"]
_CREATE_STATEMENTS = {
    "postgresql": [
        "CREATE DATABASE {name}",
        "ALTER DATABASE {name} SET synchronous_commit = off",
        "ALTER DATABASE {name} SET default_transaction_isolation = serializable",
        "ALTER DATABASE {name} SET timezone = 'NST3:30NDT,M3.2.0,M11.1.0'",
    ],
    "mysql": _LATIN,
    "mariadb": _LATIN,
}


class Databases:
    """One database with job tables per server, created on first use and dropped on exit."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._urls: dict[str, sa.URL] = {}
        self._engines: dict[tuple[object, ...], sa.Engine] = {}
        self._in_use: set[str] = set()

    def __enter__(self) -> Databases:
        return self

    def __exit__(self, *_: object) -> None:
        for engine in self._engines.values():
            engine.dispose()
        self._stack.close()

    def begin_test(self) -> None:
        """Have each database emptied on its next use."""
        self._in_use.clear()

    def url(self, server: str) -> sa.URL:
        """Return the database's URL. The database is emptied on its first use in each test."""
        if server not in self._urls:
            name = f"flask_jobs_test_{os.getpid()}"
            self._urls[server] = self._stack.enter_context(own_database(required_server(server), name))
        if server not in self._in_use:
            self._in_use.add(server)
            empty(self(server, create_app_engine))
        return self._urls[server]

    def __call__(
        self, server: str, engine_factory: Callable[[sa.URL], sa.Engine], python_driver: str | None = None
    ) -> sa.Engine:
        """Return a cached engine for the database, created by `engine_factory`."""
        url = self.url(server)
        key = (server, engine_factory, python_driver)
        if key not in self._engines:
            engine_url = url if python_driver is None else url.set(drivername=python_driver)
            self._engines[key] = engine_factory(engine_url)
        return self._engines[key]


def create_app_engine(url: sa.URL) -> sa.Engine:
    """Create an engine as an app would. It reconnects after other tests terminate its sessions."""
    return sa.create_engine(url, pool_pre_ping=True)


def empty(engine: sa.Engine) -> None:
    """Delete the rows of all tables, and create any missing job tables."""
    tables = sa.inspect(engine).get_table_names()
    if not metadata.tables.keys() <= set(tables):
        driver = DatabaseDriver(engine, owns_engine=False)
        driver.prepare()
        driver.close()
    deletions = [f"DELETE FROM {name}" for name in tables if name != "flask_jobs_schema"]
    if engine.dialect.name == "postgresql":  # accepts several statements in one message
        deletions = ["; ".join(deletions)]
    with engine.begin() as connection:
        for deletion in filter(None, deletions):
            connection.exec_driver_sql(deletion)
