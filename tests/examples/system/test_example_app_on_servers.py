"""The shop runs unchanged on each server: one environment variable selects the job store."""

from __future__ import annotations

import json
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from werkzeug.serving import make_server

from example_app.extensions import db
from flask_jobs.cli import jobs_cli
from tests.examples.system.shop import ORDER, ExampleShop
from tests.support.databases import MARIADB, POSTGRESQL, own_database, required_server
from tests.support.leftovers import keys_left, tables_left
from tests.support.processes import wait_until
from tests.support.servers import own_prefix, required_redis


@contextmanager
def shop_on_sqlite(folder: Path) -> Iterator[ExampleShop]:
    yield ExampleShop(folder)


@contextmanager
def shop_on_postgresql(folder: Path) -> Iterator[ExampleShop]:
    with own_database(required_server(POSTGRESQL), f"flask_jobs_shop_{os.getpid()}") as url:
        yield ExampleShop(folder, {"FLASK_SQLALCHEMY_DATABASE_URI": url.render_as_string(hide_password=False)})


@contextmanager
def shop_on_mariadb(folder: Path) -> Iterator[ExampleShop]:
    with own_database(required_server(MARIADB), f"flask_jobs_shop_{os.getpid()}") as url:
        yield ExampleShop(folder, {"FLASK_SQLALCHEMY_DATABASE_URI": url.render_as_string(hide_password=False)})


@contextmanager
def shop_on_redis(folder: Path) -> Iterator[ExampleShop]:
    url = required_redis()
    with own_prefix(url) as prefix:
        # These two variables only isolate the test on a shared server.
        address = {"FLASK_JOBS_CONNECTIONS__redis__url": url, "FLASK_JOBS_CONNECTIONS__redis__prefix": prefix}
        yield ExampleShop(folder, {"FLASK_JOBS_DEFAULT": "redis", **address})


@pytest.fixture(params=[shop_on_sqlite, shop_on_postgresql, shop_on_mariadb, shop_on_redis])
def shop(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ExampleShop]:
    create_shop: Callable[[Path], AbstractContextManager[ExampleShop]] = request.param
    with create_shop(tmp_path) as shop:
        yield shop
        shop.close()


def command(shop: ExampleShop, *arguments: str) -> str:
    """Run a `flask jobs` command in the web server's process, and return its output."""
    result = shop.app.test_cli_runner().invoke(jobs_cli, arguments)
    assert result.exit_code == 0, result.output
    return result.stdout


def stored(shop: ExampleShop) -> list[dict[str, Any]]:
    jobs: list[dict[str, Any]] = json.loads(command(shop, "list", "--json"))["jobs"]
    return jobs


def has_tables(shop: ExampleShop) -> bool:
    return "FLASK_JOBS_DEFAULT" not in shop.settings


def post(shop: ExampleShop, path: str, document: object) -> int:
    """POST a JSON document to the shop over HTTP, and return the status code."""
    server = make_server("127.0.0.1", 0, shop.app)
    thread = threading.Thread(target=server.handle_request)
    thread.start()
    connection = HTTPConnection("127.0.0.1", server.port, timeout=30)
    connection.request("POST", path, json.dumps(document), {"Content-Type": "application/json"})
    status = connection.getresponse().status
    connection.close()
    thread.join()
    server.server_close()
    return status


def leftovers(shop: ExampleShop) -> set[str]:
    """Return the tables or keys that still hold waiting or failed jobs."""
    if has_tables(shop):
        return set(tables_left(shop.app.config["SQLALCHEMY_DATABASE_URI"]))
    return keys_left(
        shop.settings["FLASK_JOBS_CONNECTIONS__redis__url"], shop.settings["FLASK_JOBS_CONNECTIONS__redis__prefix"]
    )


def test_http_order_is_fulfilled_by_a_worker_and_leaves_nothing_behind(shop: ExampleShop) -> None:
    if has_tables(shop):
        command(shop, "init-db")
    worker = shop.start("jobs", "work")
    try:
        assert post(shop, "/orders", ORDER) == 201
        wait_until(lambda: shop.orders()[0]["status"] == "shipped", what="the end of the chain")
        # The last job marks the order as shipped before the job is acknowledged.
        wait_until(lambda: len(stored(shop)) == 1, what="the end of every job but the one that is due later")
        (review,) = stored(shop)
        command(shop, "cancel", review["id"], "--force")
        worker.send_signal(signal.SIGTERM)
        _, stderr = worker.communicate(timeout=30)
    finally:
        worker.kill()
        worker.communicate()

    assert worker.returncode == 0, stderr
    assert shop.documents() == ["INV-00001.html"]
    assert shop.recipients() == ["ada@mail.example"]
    assert shop.charges() == ["order-1"]
    assert shop.documents("labels") == ["order-00001.txt"]
    assert review["name"] == "orders.ask-for-review"
    # The record of the charge outlives its job by one lease period.
    assert {name for name in leftovers(shop) if "record" not in name} == set()


def test_two_processes_can_create_the_shop_tables_concurrently(tmp_path: Path) -> None:
    with shop_on_postgresql(tmp_path) as shop:
        with shop.app.app_context():
            db.drop_all()
            with db.engine.begin() as first:
                db.metadata.create_all(first)
                second = shop.start("routes")
                wait_until(lambda: is_waiting_for_lock(), what="the second one to wait for the first")
        _, stderr = second.communicate(timeout=60)
        shop.close()

    assert second.returncode == 0, stderr


def is_waiting_for_lock() -> bool:
    """Return whether a session of the current app's database is waiting for a lock."""
    waiting = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    with db.engine.connect() as connection:
        return connection.exec_driver_sql(waiting).first() is not None
