"""A demoted primary rejects writes. The driver closes its connections, so that new ones can reach the new primary."""

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.drivers.database import driver as driver_module
from flask_jobs.drivers.database.servers import connection_cache
from flask_jobs.errors import StoreRefused
from flask_jobs.operations.health.availability import check_server
from tests.support.databases import make_database
from tests.support.faults.stores import own_server
from tests.support.faults.support import job
from tests.support.proxy import proxy_to

READ_ONLY = {
    "postgresql": "SET default_transaction_read_only = on",
    "mariadb": "SET SESSION TRANSACTION READ ONLY",
}

WRITES = {
    "push": lambda driver: driver.push([job()]),
    "push of several": lambda driver: driver.push([job(), job()]),
    "pop": lambda driver: driver.exchange([], ["default"], new_id(), Room()),
}

IDLE = {
    "pop": lambda driver: driver.pop(["default"], new_id(), Room()),
    "wait": lambda driver: driver.wait(["default"], timeout=60, stopping=iter([False, True]).__next__),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_read_only_connection_is_replaced(engine, driver, write):
    driver.push([job()])
    with driver.checkout() as connection:
        connection.cursor().execute(READ_ONLY[engine.dialect.name])

    write(driver)


@pytest.mark.parametrize("idle", IDLE.values(), ids=IDLE)
def test_an_idle_worker_disconnects_from_a_read_only_server(engine, open_driver, monkeypatch, idle):
    monkeypatch.setattr(driver_module, "WRITABLE_CHECK_INTERVAL", 0.0)
    driver = open_driver()
    with driver.checkout() as connection:
        connection.cursor().execute(READ_ONLY[engine.dialect.name])
        demoted = connection.driver_connection

    idle(driver)

    with driver.checkout() as connection:
        assert connection.driver_connection is not demoted


def test_a_server_that_stays_read_only_causes_an_error_with_a_hint(engine, driver):
    driver.prepare()
    sa.event.listen(driver.engine, "connect", lambda raw, _: raw.cursor().execute(READ_ONLY[engine.dialect.name]))
    driver.engine.dispose()

    with pytest.raises(StoreRefused, match=r"it is read-only; nothing was written\. Point the URL at the primary"):
        driver.push([job()])


def test_the_health_check_reports_a_read_only_server(engine, driver):
    driver.prepare()
    assert check_server("database", driver) == []
    sa.event.listen(driver.engine, "connect", lambda raw, _: raw.cursor().execute(READ_ONLY[engine.dialect.name]))
    driver.engine.dispose()

    (finding,) = check_server("database", driver)

    assert "read-only" in finding.problem


@pytest.mark.release
def test_an_idle_worker_reconnects_when_the_address_moves_to_another_server(engine, driver, open_driver, monkeypatch):
    monkeypatch.setattr(connection_cache, "MAX_CONNECTION_AGE", 0.5)
    with own_server(engine.dialect.name) as old, proxy_to(old.url.port, is_redis=False) as proxy:
        old_driver = open_driver(make_database(old.url, engine.url.database))
        old_driver.prepare()
        worker = open_driver(engine.url.set(host="127.0.0.1", port=proxy.port))
        worker.wait(["default"], timeout=0.1, stopping=lambda: False)
        proxy.target = engine.url.port
        (pushed,) = driver.push([job()])

        worker.wait(["default"], timeout=15, stopping=lambda: False)
        popped = worker.pop(["default"], new_id(), Room()).reservations

        assert [one.envelope.id for one in popped] == [pushed.id]
        worker.close()
        old_driver.close()
