from __future__ import annotations

import gc
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support import rotation
from tests.support.apps import KINDS, InProcessShop, build_template_database
from tests.support.databases import Databases
from tests.support.processes import running_tests
from tests.support.ran_where import RanWhere
from tests.support.system import SystemTests
from tests.support.watchdog import Watchdog

_run = ExitStack()

# Without these, a client of AWS would look for credentials and a region in files and at the address of the metadata
# service, and would use the real service if a test gave no endpoint.
os.environ.update(
    AWS_ACCESS_KEY_ID="test",
    AWS_SECRET_ACCESS_KEY="test",
    AWS_DEFAULT_REGION="eu-central-1",
    AWS_EC2_METADATA_DISABLED="true",
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    AWS_CONFIG_FILE=os.devnull,
    AWS_ENDPOINT_URL="http://127.0.0.1:9",
)

# Some shells export the width of their window, at which the tables of commands would wrap.
os.environ.pop("COLUMNS", None)

# By default Hypothesis fails a test whose examples are slow, as they are on a busy machine.
settings.register_profile("untimed", settings.default, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(RanWhere())
    config.pluginmanager.register(Watchdog())
    config.pluginmanager.register(SystemTests())
    config.pluginmanager.register(rotation.Rotation(int(os.environ.get(rotation.VARIABLE) or 0)))
    _keep_files_in_memory()
    if not hasattr(config, "workerinput"):  # one of several processes shares the servers of the one that started it
        _run.enter_context(running_tests())


def pytest_unconfigure() -> None:
    _run.close()


def _keep_files_in_memory() -> None:
    """Put `tmp_path` into memory, if there is plenty: on a disk each commit of SQLite takes some milliseconds."""
    memory = "/dev/shm"
    if os.access(memory, os.W_OK) and shutil.disk_usage(memory).free > 2**30:
        os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", memory)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Spare the garbage collector the thousands of collected tests: a quarter of the tests' time went into them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_collection_finish() -> None:
    """Keep the options of this run from tests that start pytest themselves, with other plugins."""
    os.environ.pop("PYTEST_ADDOPTS", None)


@pytest.fixture(scope="session", autouse=True)
def _template_database() -> None:
    """Build the template up front, so that no test's patches affect it and no test captures its log records."""
    build_template_database()


@pytest.fixture
def open_shop(tmp_path: Path) -> Iterator[Callable[..., InProcessShop]]:
    shops: list[InProcessShop] = []

    def open_(kind: str = "flask_sqlalchemy", **config: object) -> InProcessShop:
        folder = tmp_path / f"shop{len(shops)}"
        folder.mkdir()
        shops.append(InProcessShop(kind, folder, **config))
        return shops[-1]

    yield open_
    for shop in shops:
        shop.close()


@pytest.fixture
def jobs_shop(open_shop: Callable[..., InProcessShop]) -> Iterator[InProcessShop]:
    """A shop, within an app context."""
    shop = open_shop()
    with shop.context():
        yield shop


@pytest.fixture(params=KINDS)
def each_shop(request: pytest.FixtureRequest, open_shop: Callable[..., InProcessShop]) -> Iterator[InProcessShop]:
    """A shop on each kind of session, within an app context."""
    shop = open_shop(request.param)
    with shop.context():
        yield shop


@pytest.fixture(scope="session")
def all_databases() -> Iterator[Databases]:
    """Databases of our own, one on each server that is asked for."""
    with Databases() as found:
        yield found


@pytest.fixture
def databases(all_databases: Databases) -> Databases:
    """The same, each without a row when the test first asks for it."""
    all_databases.begin_test()
    return all_databases
