"""If the store is unavailable or busy, the dashboard times out quickly and shows the last known state."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from urllib.parse import urlsplit

import pytest
from flask import Flask
from werkzeug.test import TestResponse

from flask_jobs import Access, Jobs
from flask_jobs.drivers.database import open_engine
from tests.support.databases import make_database
from tests.support.processes import ServerProcess, wait_until
from tests.support.proxy import Proxy, proxy_to

# The store timeout is two seconds for the dashboard, and ten for other callers.
MAX_RESPONSE_TIME = 9.0


@dataclass
class ProxiedDashboard:
    """An app with a dashboard that reaches its store through a proxy. `url` bypasses the proxy."""

    app: Flask
    proxy: Proxy
    url: str

    def open(self, address: str = "queues") -> TestResponse:
        return self.app.test_client().get(f"/ops/{address}")

    def is_available(self) -> bool:
        return self.open().status_code == 200


@pytest.fixture
def shop(kind: str, server_of_kind: ServerProcess) -> Iterator[ProxiedDashboard]:
    if not server_of_kind.is_ready():  # an earlier test may have stopped it
        server_of_kind.start()
    if kind == "redis":
        url = str(server_of_kind.url)
    else:
        database = make_database(server_of_kind.url, "shop", durable=True)
        url = database.render_as_string(hide_password=False)
    port = urlsplit(url).port
    with proxy_to(port, is_redis=False) as proxy:
        app = Flask("shop")
        connection = {"driver": "redis" if kind == "redis" else "database"}
        connection["url"] = url.replace(f":{port}", f":{proxy.port}")
        app.config.update(SECRET_KEY="of the shop", JOBS_DEFAULT="jobs", JOBS_CONNECTIONS={"jobs": connection})
        jobs = Jobs(app)
        app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "view")), url_prefix="/ops")
        with app.app_context():
            jobs.driver().prepare()
            jobs.driver().pause("letters")
            yield ProxiedDashboard(app, proxy, url)
            jobs.close()


@contextmanager
def within(seconds: float) -> Iterator[None]:
    began = time.monotonic()
    yield
    assert time.monotonic() - began < seconds


def test_the_dashboard_shows_cached_queues_while_the_store_is_unavailable(
    shop: ProxiedDashboard, server_of_kind: ServerProcess
) -> None:
    assert "letters" in shop.open("").text

    shop.proxy.freeze()
    with within(MAX_RESPONSE_TIME):
        silent = shop.open("")
    with within(2.0):  # must not tie up the process, which serves other requests too
        fast_failure = shop.open("jobs?json")
    shop.proxy.thaw()
    wait_until(shop.is_available, what="the page")
    server_of_kind.stop()
    with within(MAX_RESPONSE_TIME):
        gone = shop.open()
    server_of_kind.start()
    wait_until(shop.is_available, what="the page")

    for response in (silent, gone):
        assert response.status_code == 503
        assert response.headers["Retry-After"] == "5"
        assert "Store unavailable" in response.text
        assert "Queues as of" in response.text
        assert "letters" in response.text
    assert fast_failure.status_code == 503
    assert [queue["queue"] for queue in fast_failure.json["queues"]] == ["default", "letters"]


# Statements that lock the jobs table, and that list the queries waiting for the lock.
LOCK = {"postgresql": "LOCK TABLE flask_jobs", "mariadb": "LOCK TABLES flask_jobs WRITE"}
WAITING = {
    "postgresql": "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
    "mariadb": "SELECT info FROM information_schema.processlist WHERE state LIKE 'Waiting for%lock'",
}


@pytest.mark.parametrize("kind", ["postgresql", "mariadb"], indirect=True)
def test_slow_dashboard_queries_are_cancelled_by_the_server(kind: str, shop: ProxiedDashboard) -> None:
    assert shop.is_available()
    engine = open_engine(shop.url)

    with engine.connect().execution_options(isolation_level="READ COMMITTED") as connection, connection.begin():
        connection.exec_driver_sql(LOCK[kind])
        with within(MAX_RESPONSE_TIME):
            response = shop.open()
        still_waiting = connection.exec_driver_sql(WAITING[kind].replace("%", "%%")).all()
    engine.dispose()

    assert response.status_code == 503
    assert "timed out" in response.text
    assert still_waiting == []
    assert shop.is_available()
