"""Runs the app in `shop/` behind PgBouncer, set up as in the PostgreSQL guide, with more requests than connections."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.matrix.test_app import run, web_process
from tests.support.databases import POSTGRESQL, own_database, required_server
from tests.support.pooler import pgbouncer

pytestmark = pytest.mark.timeout(300)

POOL_SIZE, REQUESTS = 4, 12

# Seconds for which a request keeps its transaction open before it dispatches, so that the requests exhaust the pool.
WORK = 0.3


@pytest.fixture(params=["psycopg", "psycopg2"], ids="with_{}_client".format)
def direct_url(request, monkeypatch):
    """Points the app at PgBouncer, and returns the URL that bypasses it."""
    options = {"isolation_level": "READ COMMITTED"}
    if request.param == "psycopg":
        options["connect_args"] = {"prepare_threshold": None}
    with (
        own_database(required_server(POSTGRESQL), f"flask_jobs_shop_{os.getpid()}", extra_float_digits=0) as direct,
        pgbouncer(direct, size=POOL_SIZE) as pooled,
    ):
        url = pooled.set(drivername=f"postgresql+{request.param}")
        monkeypatch.setenv("FLASK_SQLALCHEMY_DATABASE_URI", url.render_as_string(hide_password=False))
        monkeypatch.setenv("FLASK_SQLALCHEMY_ENGINE_OPTIONS", json.dumps(options))
        yield direct.set(drivername="postgresql").render_as_string(hide_password=False)


def place_orders(send, clients):
    orders = clients.map(lambda _: send("/orders", email="ada@example.com", work=WORK), range(REQUESTS))
    return [f"/orders/{order['id']}" for order in orders]


def test_a_new_process_serves_a_burst_of_writes_without_a_direct_url(direct_url):
    run("flask jobs init-db")

    with web_process() as send, ThreadPoolExecutor(REQUESTS) as clients:
        paths = place_orders(send, clients)
        output = run(f"flask jobs work --max-jobs {REQUESTS}")

        assert [send(path) for path in paths] == [{"invoiced_to": "ada@example.com"}] * REQUESTS, output
    assert "direct_url" in run("flask jobs check")


@pytest.mark.release
def test_a_direct_url_serves_bursts_of_dispatches_after_writes_and_after_reads(direct_url, monkeypatch):
    monkeypatch.setenv("FLASK_JOBS_CONNECTIONS__database__direct_url", direct_url)
    run("flask jobs init-db")

    with web_process() as send, ThreadPoolExecutor(REQUESTS) as clients:
        paths = place_orders(send, clients)
        run(f"flask jobs work --threads {2 * POOL_SIZE} --stop-when-empty")
        list(clients.map(lambda path: send(path, email="new@example.com"), paths))
        list(clients.map(lambda path: send(f"{path}/invoices", work=WORK), paths))
        output = run(f"flask jobs work --threads {2 * POOL_SIZE} --stop-when-empty")

        assert [send(path) for path in paths] == [{"invoiced_to": "new@example.com"}] * REQUESTS, output
    assert "No problems found" in run("flask jobs check")
