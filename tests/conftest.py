from __future__ import annotations

import gc
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from flask_jobs._internal.app_warnings import configure_warnings
from flask_jobs.drivers.database import schema
from tests.support import properties
from tests.support.apps import KINDS, InProcessShop, build_template_database
from tests.support.databases import Databases
from tests.support.harnesses import harness, no_listeners, realtime
from tests.support.open_transactions import leaked_transactions, no_leaked_transactions
from tests.support.processes import running_tests
from tests.support.server_report import ServerReport
from tests.support.sites import site, site_on_each_store
from tests.support.stores import (
    jobs,
    open_store,
    running_clock,
    server_clock,
    shop,
    store,
    travel,
    use_half_the_timeout,
)
from tests.support.tiers import FolderTiers
from tests.support.watchdog import Watchdog

# The fixtures that every test can use, besides those below.
__all__ = [
    "harness",
    "jobs",
    "leaked_transactions",
    "no_leaked_transactions",
    "no_listeners",
    "open_store",
    "realtime",
    "running_clock",
    "server_clock",
    "shop",
    "site",
    "site_on_each_store",
    "store",
    "travel",
    "use_half_the_timeout",
]

_run = ExitStack()

# Without these, an AWS client would look for credentials and a region in files and at the metadata service, and would
# use the real service if a test set no endpoint.
os.environ.update(
    AWS_ACCESS_KEY_ID="test",
    AWS_SECRET_ACCESS_KEY="test",
    AWS_DEFAULT_REGION="eu-central-1",
    AWS_EC2_METADATA_DISABLED="true",
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    AWS_CONFIG_FILE=os.devnull,
    AWS_ENDPOINT_URL="http://127.0.0.1:9",
)

# PyMySQL loads the system's CA certificates for each connection, which is slow. No test needs them.
os.environ["SSL_CERT_FILE"] = os.devnull

# Some shells export their window width, which would make the tables in command output wrap.
os.environ.pop("COLUMNS", None)


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(ServerReport())
    config.pluginmanager.register(Watchdog())
    config.pluginmanager.register(FolderTiers())
    properties.configure_hypothesis(config)
    _keep_files_in_memory()
    if not hasattr(config, "workerinput"):  # xdist workers share the servers of the controller
        _run.enter_context(running_tests())


def pytest_unconfigure() -> None:
    _run.close()


def _keep_files_in_memory() -> None:
    """Put `tmp_path` in memory if there is enough: on disk, each SQLite commit takes several milliseconds."""
    memory = "/dev/shm"
    if os.access(memory, os.W_OK) and shutil.disk_usage(memory).free > 2**30:
        os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", memory)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Hide the thousands of collected tests from the garbage collector. Scanning them takes a quarter of the run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()
        gc.set_threshold(50_000)  # most of a test's app is then garbage before it is scanned once


def pytest_collection_finish() -> None:
    """Hide this run's options from tests that start pytest themselves, with other plugins."""
    os.environ.pop("PYTEST_ADDOPTS", None)


@pytest.fixture(scope="session", autouse=True)
def _template_database() -> None:
    """Build the template up front, so that no test's patches affect it and no test captures its log records."""
    build_template_database()


@pytest.fixture(scope="session", autouse=True)
def _compare_each_sqlite_schema_once() -> Iterator[None]:
    """Remember what each SQLite schema lacks. Every app compares its tables, which takes longer than most tests."""
    compare, results = schema.missing_sql, {}

    def compare_once(connection, *arguments):
        if connection.dialect.name != "sqlite":
            return compare(connection, *arguments)
        definitions = tuple(connection.exec_driver_sql("SELECT sql FROM sqlite_master").scalars())
        if definitions not in results:
            results[definitions] = compare(connection, *arguments)
        return list(results[definitions])

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(schema, "missing_sql", compare_once)
        yield


def pytest_runtest_setup() -> None:
    """Undo what Flask's CLI sets in this process. In a later test's subprocess, it would disable `app.run()`."""
    os.environ.pop("FLASK_RUN_FROM_CLI", None)


@pytest.fixture
def open_shop(tmp_path: Path) -> Iterator[Callable[..., InProcessShop]]:
    shops: list[InProcessShop] = []

    def open_(kind: str = "flask_sqlalchemy", **config: object) -> InProcessShop:
        folder = tmp_path / f"shop{len(shops)}"
        folder.mkdir()
        shops.append(InProcessShop(kind, folder, **config))
        return shops[-1]

    yield open_
    for each in shops:
        each.close()


@pytest.fixture
def jobs_shop(open_shop: Callable[..., InProcessShop]) -> Iterator[InProcessShop]:
    """A shop with an active app context."""
    shop = open_shop()
    with shop.context():
        yield shop


@pytest.fixture(params=KINDS)
def each_shop(request: pytest.FixtureRequest, open_shop: Callable[..., InProcessShop]) -> Iterator[InProcessShop]:
    """A shop for each kind of session, with an active app context."""
    shop = open_shop(request.param)
    with shop.context():
        yield shop


@pytest.fixture(scope="session")
def all_databases() -> Iterator[Databases]:
    """One private database per server, created on first use."""
    with Databases() as found:
        yield found


@pytest.fixture
def databases(all_databases: Databases) -> Databases:
    """Like `all_databases`, but each database is emptied when the test first uses it."""
    all_databases.begin_test()
    return all_databases


@pytest.fixture(autouse=True)
def _forget_warnings() -> None:
    """Outside an app context, the latest app decides what is silenced or a repetition. It may be an earlier test's."""
    configure_warnings(cast("Any", SimpleNamespace(extensions={})), ())
