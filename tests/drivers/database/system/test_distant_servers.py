"""The response timeout applies to each statement, so that a distant server is not mistaken for an unavailable one."""

from contextlib import closing
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from flask_jobs.drivers.database.servers.postgresql import sessions
from flask_jobs.errors import ConnectionLost
from tests.support.databases import POSTGRESQL
from tests.support.proxy import proxy_to

on_postgresql = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)


@pytest.fixture
def proxy(engine):
    with proxy_to(engine.url.port, is_redis=False) as proxy:
        yield proxy


@pytest.fixture
def driver(engine, proxy):
    """A connected driver with the dashboard's timeout."""
    with closing(DatabaseDriver(open_engine(engine.url.set(port=proxy.port), answer_within=2))) as driver:
        driver.has_tables()
        yield driver


@on_postgresql
def test_the_tables_are_inspected_together(driver, proxy):
    before = proxy.round_trips

    assert driver.problems() == []
    assert proxy.round_trips - before < len(metadata.tables)


@on_postgresql
def test_many_slow_responses_do_not_add_up_to_a_timeout(driver, proxy, monkeypatch):
    driver.size("default")
    start, before, proxy.delay = sessions.clock.monotonic(), proxy.round_trips, 0.06
    monkeypatch.setattr(sessions, "_CHECK_INTERVAL", 0.02)
    # Each round trip takes a quarter of a second on this clock, however busy the machine is.
    monkeypatch.setattr(sessions, "clock", SimpleNamespace(monotonic=lambda: start + (proxy.round_trips - before) / 4))

    assert driver.problems() == []
    assert len(driver.read_each([(driver.compile(sa.select(sa.text("1"))), {})] * 12)) == 12


def test_the_error_says_that_the_library_closed_the_connection(driver, proxy):
    driver.size("default")
    proxy.halt_at(0, execute=False)

    with pytest.raises(ConnectionLost, match="flask_jobs timed out waiting for a response, and closed it"):
        driver.size("default")
