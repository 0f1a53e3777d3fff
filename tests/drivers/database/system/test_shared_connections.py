"""A supervisor's maintenance threads share a connection, and never keep another thread waiting for long."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs.drivers.database.servers import connection_cache


def share(driver, *, may_wait):
    """Share the driver's connections, and return a list that tracks the open ones."""
    driver.prepare()
    driver.share_connections(lambda: may_wait)
    connections = []
    sa.event.listen(driver.engine, "connect", lambda connection, _: connections.append(connection))
    sa.event.listen(driver.engine, "close", lambda connection, _: connections.remove(connection))
    return connections


def test_maintenance_threads_share_one_connection(driver, monkeypatch):
    monkeypatch.setattr(connection_cache, "_MAX_WAIT", 60.0)
    connections = share(driver, may_wait=True)

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(driver.size, ["default"] * 30))
    driver.problems()

    assert len(connections) == 1


@pytest.mark.parametrize(("may_wait", "max_wait"), [(False, 60.0), (True, 0.01)], ids=["renewal", "maintenance"])
def test_a_slow_query_is_bypassed_on_a_temporary_connection(driver, monkeypatch, may_wait, max_wait):
    monkeypatch.setattr(connection_cache, "_MAX_WAIT", max_wait)
    connections = share(driver, may_wait=may_wait)

    with ThreadPoolExecutor(1) as threads, driver.checkout():
        threads.submit(driver.size, "default").result(timeout=30)
        peak = len(connections)
    monotonic = clock.monotonic
    monkeypatch.setattr(clock, "monotonic", lambda: monotonic() + connection_cache.SPARE_CONNECTION_IDLE)
    driver.size("default")

    assert (peak, len(connections)) == (2, 1)
