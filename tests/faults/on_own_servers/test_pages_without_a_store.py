"""A page of the dashboard does not wait for a store that is away or busy: it says so, and what it knew last."""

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

# A page allows the store two seconds, other callers ten.
SOON = 9.0


@dataclass
class ProxiedDashboard:
    """An app with a dashboard, behind a proxy, and the address of its store without the proxy."""

    app: Flask
    proxy: Proxy
    url: str

    def open(self, address: str = "queues") -> TestResponse:
        return self.app.test_client().get(f"/ops/{address}")

    def answers_again(self) -> bool:
        return self.open().status_code == 200


@pytest.fixture
def shop(kind: str, server_of_kind: ServerProcess) -> Iterator[ProxiedDashboard]:
    if not server_of_kind.answers():  # an earlier test may have stopped it
        server_of_kind.start()
    if kind == "redis":
        url = str(server_of_kind.url)
    else:
        database = make_database(server_of_kind.url, "shop", lasting=True)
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


def test_a_page_tells_what_it_knew_of_a_store_that_is_away(
    shop: ProxiedDashboard, server_of_kind: ServerProcess
) -> None:
    assert "letters" in shop.open("").text

    shop.proxy.freeze()
    with within(SOON):
        silent = shop.open("")
    with within(2.0):  # other requests of the app need the process
        spared = shop.open("jobs?json")
    shop.proxy.thaw()
    wait_until(shop.answers_again, what="the page")
    server_of_kind.stop()
    with within(SOON):
        gone = shop.open()
    server_of_kind.start()
    wait_until(shop.answers_again, what="the page")

    for answer in (silent, gone):
        assert answer.status_code == 503
        assert answer.headers["Retry-After"] == "5"
        assert "Store unavailable" in answer.text
        assert "Queues as of" in answer.text
        assert "letters" in answer.text
    assert spared.status_code == 503
    assert [queue["queue"] for queue in spared.json["queues"]] == ["default", "letters"]


# How to lock the jobs, and which statements wait for that.
LOCK = {"postgresql": "LOCK TABLE flask_jobs", "mariadb": "LOCK TABLES flask_jobs WRITE"}
WAITING = {
    "postgresql": "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
    "mariadb": "SELECT info FROM information_schema.processlist WHERE state LIKE 'Waiting for%lock'",
}


@pytest.mark.parametrize("kind", ["postgresql", "mariadb"], indirect=True)
def test_the_server_itself_ends_what_takes_a_page_too_long(kind: str, shop: ProxiedDashboard) -> None:
    assert shop.answers_again()
    engine = open_engine(shop.url)

    with engine.connect().execution_options(isolation_level="READ COMMITTED") as connection, connection.begin():
        connection.exec_driver_sql(LOCK[kind])
        with within(SOON):
            answer = shop.open()
        still_waiting = connection.exec_driver_sql(WAITING[kind].replace("%", "%%")).all()
    engine.dispose()

    assert answer.status_code == 503
    assert "timed out" in answer.text
    assert still_waiting == []
    assert shop.answers_again()
