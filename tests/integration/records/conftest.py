from __future__ import annotations

import datetime as dt
import logging
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
import time_machine

from flask_jobs import clock, current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.execution import pipeline
from tests.support.apps import InProcessShop, Order
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import own_prefix, required_redis

DAY = 86_400
SERVERS = {"postgresql": POSTGRESQL, "mariadb": MARIADB}
SQL = ("sqlite", *SERVERS)
STORES = (*SQL, "redis")
QUEUED = (*STORES, "fake")
EVERYWHERE = (*QUEUED, "sync")
SETTINGS = {
    "sqlite": "PRAGMA defer_foreign_keys = ON",
    "postgresql": "SET LOCAL search_path = public",
    "mysql": "SET @tenant = 7",
    "mariadb": "SET @tenant = 7",
}


def on(*stores):
    """Run the test with a `shop` on each of these stores."""
    return pytest.mark.parametrize("store", stores)


@pytest.fixture
def store():
    return "sqlite"


@pytest.fixture
def open_store(store, open_shop, request):
    """Opens a shop whose default connection is the store, on the test's clock, and enters its app context."""

    def open_(kind="flask_sqlalchemy", **config):
        defaults = {"TESTING": True, "JOBS_DEFAULT": "database" if store in SQL else store}
        if store in SERVERS:
            defaults["url"] = request.getfixturevalue("databases").url(SERVERS[store]).render_as_string(False)
        elif store == "redis":
            url = required_redis()
            prefix = stack.enter_context(own_prefix(url))
            defaults["JOBS_CONNECTIONS"] = {"redis": {"url": url, "prefix": prefix, "clock": "local"}}
        shop = open_shop(kind, **{**defaults, **config})
        stack.enter_context(shop.context())
        shop.driver().prepare()
        return shop

    with ExitStack() as stack:
        yield open_


@pytest.fixture
def shop(open_store):
    return open_store()


@pytest.fixture
def jobs(shop):
    return shop.jobs


@pytest.fixture
def travel():
    with time_machine.travel(dt.datetime.now(dt.UTC), tick=True) as traveller:
        yield traveller.shift


@pytest.fixture
def use_half_the_timeout(monkeypatch):
    """Moves the attempt's clock past half of a 60-second time limit."""
    real, calls = clock.monotonic, []
    monkeypatch.setattr(pipeline, "clock", SimpleNamespace(now=clock.now, monotonic=lambda: real() + 31 * len(calls)))
    return lambda: calls.append(None)


def drain(jobs):
    """Run all due jobs, and return the result of each attempt."""
    return list(iter(jobs.work_one, None))


def wake(jobs, sent, times=1):
    """Run all due jobs and then make this one due again, several times. Return the result of each attempt."""
    results = []
    for _ in range(times):
        results += drain(jobs)
        jobs.run_now(sent)
    return results


def wait_for_ever():
    current_job.wait_until("never", bool, timeout=None)


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def add(shop: InProcessShop, state: object) -> Order:
    order = Order(state=str(state))
    shop.session.add(order)
    return order


def committed(shop: InProcessShop) -> list[str]:
    with shop.engine.connect() as connection:
        return list(connection.scalars(sa.select(Order.state).order_by(Order.id)))


def change_elsewhere(shop: InProcessShop, statement) -> None:
    """Commit a statement as another process would."""
    with shop.engine.begin() as connection:
        connection.execute(statement)


def command(shop: InProcessShop, *arguments: str, exit_code: int = 0) -> str:
    result = shop.app.test_cli_runner().invoke(jobs_cli, arguments)
    assert result.exit_code == exit_code, result.output
    return result.output
