"""A server is down, hangs or terminates sessions: calls raise a clear error in time, and later work again."""

import contextlib
import os
import socket
import threading
import time

import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.database.servers import engines
from flask_jobs.drivers.database.servers.postgresql import dialect
from flask_jobs.errors import ConnectionLost, SchemaMissing, Stored
from tests.support.databases import own_database, required_server
from tests.support.faults.support import job
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import free_port

DEFAULT_TIMEOUT = engines.RESPONSE_TIMEOUT

STEPS = {
    "push": lambda driver: driver.push([job()]),
    "pop": lambda driver: driver.pop(["default"], new_id(), Room()),
    "size": lambda driver: driver.size("default"),
    "prepare": lambda driver: driver.prepare(),
    "wait": lambda driver: driver.wait(["default"], timeout=30, stopping=lambda: False),
}


def time_failure(step, driver):
    """Return the `ConnectionLost` error that the step raises, and the elapsed seconds."""
    before = clock.monotonic()
    with pytest.raises(ConnectionLost) as caught:
        step(driver)
    return caught.value, clock.monotonic() - before


@pytest.mark.parametrize("step", STEPS.values(), ids=STEPS)
def test_a_refused_connection_raises_immediately(engine, open_driver, step):
    driver = open_driver(engine.url.set(host="127.0.0.1", port=free_port()))

    error, seconds = time_failure(step, driver)

    assert error.stored is Stored.NO
    assert seconds < DEFAULT_TIMEOUT
    assert "password" not in str(error)


def test_connecting_to_an_unresponsive_server_times_out(engine, open_driver, monkeypatch):
    monkeypatch.setattr(engines, "CONNECT_TIMEOUT", 2)
    monkeypatch.setattr(engines, "RESPONSE_TIMEOUT", 2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        driver = open_driver(engine.url.set(host="127.0.0.1", port=silent.getsockname()[1]))

        error, seconds = time_failure(STEPS["push"], driver)

    assert error.stored is Stored.NO
    assert seconds < DEFAULT_TIMEOUT


def test_a_call_times_out_when_the_server_stops_responding(engine, open_driver, monkeypatch):
    monkeypatch.setattr(engines, "RESPONSE_TIMEOUT", 2)
    monkeypatch.setattr(dialect, "STATEMENT_SECONDS", 0)
    port = engine.url.port or (5432 if engine.dialect.name == "postgresql" else 3306)
    with proxy_to(port, is_redis=False) as proxy:
        driver = open_driver(engine.url.set(host="127.0.0.1", port=proxy.port))
        driver.size("default")
        proxy.freeze()

        error, seconds = time_failure(STEPS["push"], driver)

        proxy.thaw()
        assert seconds < DEFAULT_TIMEOUT
        assert error.stored in (Stored.NO, Stored.UNKNOWN)
        driver.push([job()])


SESSIONS = {
    "postgresql": (
        "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()",
        "SELECT pg_terminate_backend({})",
    ),
    "mariadb": (
        "SELECT id FROM information_schema.processlist WHERE db = database() AND id <> connection_id()",
        "KILL {}",
    ),
}


def end_all_sessions(engine):
    """Terminate all sessions of the database on the server, and wait until they are gone."""
    find, end = SESSIONS[engine.dialect.name]
    own = open_engine(engine.url)
    with own.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        ended = set(connection.exec_driver_sql(find).scalars())
        for session_id in ended:
            with contextlib.suppress(sa.exc.DBAPIError):  # the session has already closed
                connection.exec_driver_sql(end.format(session_id))
        wait_until(lambda: ended.isdisjoint(connection.exec_driver_sql(find).scalars()), what="the end of the sessions")
    own.dispose()
    # Other tests share this engine, and its connections are now dead.
    engine.dispose()


def test_terminated_idle_sessions_are_replaced_transparently(engine, open_driver):
    driver = open_driver()
    driver.push([job()])
    driver.wait(["default"], timeout=1.0, stopping=lambda: False)
    end_all_sessions(engine)

    driver.push([job()])

    assert driver.size("default") == Sizes(ready=2)


def test_workers_continue_while_all_sessions_are_terminated_repeatedly(engine, open_driver):
    driver = open_driver()
    ids = {pushed.id for pushed in driver.push([job() for _ in range(120)])}
    done, errors, deadline = [], [], clock.monotonic() + 30

    def work():
        worker = DatabaseDriver(open_engine(engine.url), retry_after=60.0)
        settlements = []
        while len(set(done)) < len(ids) and clock.monotonic() < deadline:
            token = new_id()
            try:
                result = worker.exchange(settlements, ["default"], token, Room())
            except ConnectionLost as error:
                errors.append(error)
                recovered = False
                while not recovered:
                    with contextlib.suppress(ConnectionLost):
                        worker.recover(token)
                        recovered = True
                continue
            done.extend(one.reservation.envelope.id for one in settlements if one not in result.stale)
            settlements = [Ack(reservation) for reservation in result.popped.reservations]
            time.sleep(0.005)
        worker.close()

    workers = [threading.Thread(target=work) for _ in range(3)]
    for worker in workers:
        worker.start()
    for _ in range(5):
        time.sleep(0.1)
        end_all_sessions(engine)
    for worker in workers:
        worker.join(30)

    assert sorted(done) == sorted(ids)
    assert open_driver().size("default") == Sizes()


def test_the_error_for_missing_tables_suggests_init_db(server, open_driver):
    with own_database(required_server(server), f"flask_jobs_test_bare_{os.getpid()}") as url:
        driver = open_driver(url)

        with pytest.raises(SchemaMissing, match="flask jobs init-db"):
            driver.push([job()])
        driver.prepare()
        assert driver.push([job()])[0].stored

        with driver.engine.begin() as connection:
            connection.execute(sa.text("DROP TABLE flask_jobs"))
        with pytest.raises(SchemaMissing, match="flask jobs init-db"):
            driver.push([job()])
        driver.close()
