"""The fixtures of in-process tests: a shop on any store, with a stopped clock."""

from __future__ import annotations

import logging
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
import time_machine

from flask_jobs import clock, current_job
from flask_jobs.cli import jobs_cli
from flask_jobs.execution import attempt
from flask_jobs.execution.processor import HeldJob
from tests.support.apps import InProcessShop, Order, copy_template_database
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.servers import own_prefix, required_redis
from tests.support.tiers import first_then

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
    """Run the test with a `shop` on each of these stores. `make test` uses only the first."""
    return pytest.mark.parametrize("store", first_then(pytest.mark.ci, stores))


@pytest.fixture
def store():
    return "sqlite"


@pytest.fixture
def open_store(store, travel, open_shop, tmp_path, request):
    """Opens a shop whose default connection is the store, and enters its app context.

    On a SQL store, the jobs share the app's database. With `separate`, the options of a connection called "main", they
    have an engine of their own, and the app's data is in SQLite.
    """

    def locate_store(store):
        if store in SERVERS:
            url = request.getfixturevalue("databases").url(SERVERS[store])
            return {"driver": "database", "url": url.render_as_string(hide_password=False)}
        if store == "redis":
            url = required_redis()
            return {"driver": "redis", "url": url, "prefix": stack.enter_context(own_prefix(url))}
        return {"driver": "database", "url": copy_template_database(tmp_path)}

    def open_(kind="flask_sqlalchemy", *, store=store, separate=None, **config):
        defaults = {"TESTING": True, "JOBS_DEFAULT": "database" if store in SQL else store}
        if separate is not None:
            time_source = "store" if "server_clock" in request.fixturenames else "local"
            main = {**locate_store(store), "clock": time_source, **separate}
            defaults.update(JOBS_DEFAULT="main", JOBS_CONNECTIONS={"main": main, **config.pop("JOBS_CONNECTIONS", {})})
        elif store in SERVERS:
            defaults["url"] = locate_store(store)["url"]
        elif store == "redis":
            defaults["JOBS_CONNECTIONS"] = {"redis": {**locate_store(store), "clock": "local"}}
        shop = open_shop(kind, **{**defaults, **config})
        stack.enter_context(shop.context())
        if store not in SERVERS:  # `databases` has created their tables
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
def travel(request, monkeypatch):
    """Stops the wall clock, and returns a function that moves it by seconds or a `timedelta`."""
    is_running = "running_clock" in request.fixturenames
    if not is_running:
        # A worker adds the real time since its fetch, during which a stopped store's clock has not moved.
        monkeypatch.setattr(HeldJob, "store_time", lambda job: job.reservation.now)
    # Every store keeps a whole second exactly, so no result depends on rounding.
    with time_machine.travel(time.time() if is_running else int(time.time()), tick=is_running) as traveller:
        time.time()  # a running clock starts at its first reading
        yield traveller.shift


@pytest.fixture
def running_clock():
    """Lets time pass in a test whose clock would be stopped."""


@pytest.fixture
def server_clock(running_clock):
    """Makes a separate connection use its server's clock, as in production. `travel` does not move that clock."""


@pytest.fixture
def use_half_the_timeout(monkeypatch):
    """Moves the attempt's clock past half of a 60-second time limit."""
    real, calls = clock.monotonic, []
    monkeypatch.setattr(attempt, "clock", SimpleNamespace(now=clock.now, monotonic=lambda: real() + 31 * len(calls)))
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


def warnings_besides_sleep(caplog):
    """Return the warnings, apart from the one that a job gets when its `sleep` retries a step."""
    return [message for message in warnings_in(caplog) if "It called current_job.sleep()" not in message]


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
