"""Database sessions: a pooler may swap the session between transactions, and slow work does not trigger a timeout."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from unittest import mock

import psycopg
import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver import PORTION
from flask_jobs.driver.envelope import Ack, Counters, ErrorRecord, Fail, Room
from flask_jobs.drivers.database import statements
from flask_jobs.drivers.database.servers.connection_cache import MAX_CONNECTIONS
from flask_jobs.drivers.database.servers.postgresql import sessions
from flask_jobs.errors import StoreRefused
from tests.support.databases import POSTGRESQL
from tests.support.faults.support import job

on_postgresql = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
with_each_client = pytest.mark.parametrize("client", ["psycopg", "psycopg2"])


@on_postgresql
@with_each_client
def test_the_driver_works_when_a_session_loses_its_prepared_statements(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    before_each_use(driver, "DEALLOCATE ALL")

    done = [work(driver) for _ in range(2)]

    assert done == [3, 3]


@on_postgresql
@with_each_client
def test_statements_prepared_in_a_failed_transaction_remain_usable(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    driver.push([job(queue="other")])  # prunes expired ids now, so that the following pushes do not
    driver.prune_outcomes(0)  # likewise
    before_each_use(driver, "SET ROLE pg_monitor")
    with pytest.raises(StoreRefused):
        driver.push([job(), job()])
    with pytest.raises(StoreRefused):
        driver.exchange([], ["default"], new_id(), Room(10))
    before_each_use(driver, "RESET ROLE")

    done = [work(driver) for _ in range(2)]

    assert done == [3, 3]
    assert prepared(driver) >= 3


@on_postgresql
@with_each_client
def test_an_idle_worker_prepares_its_poll_query_once(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    driver.prepare()
    driver.prune_outcomes(0)  # which the first pop would do
    before = prepared(driver)

    for _ in range(2):
        assert not driver.pop(["default"], new_id(), Room(1)).reservations

    assert prepared(driver) == before + 1


@on_postgresql
@with_each_client
def test_a_dedicated_session_is_configured_at_session_level(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))

    done = work(driver)

    assert done == 3
    with driver.checkout() as connection:
        assert settings(connection) == ("read committed", "10s", "off")


@on_postgresql
def test_the_settings_of_a_pooled_session_are_left_unchanged(engine, app_engine, open_driver, monkeypatch):
    with app_engine.connect() as connection:
        _, *others = settings(connection.connection)
    # A pooler reports a pid that is not the backend's.
    monkeypatch.setattr(psycopg.ConnectionInfo, "backend_pid", property(lambda _connection: -1))
    driver = open_driver(engine.url)
    before_each_use(driver, "SET default_transaction_isolation = serializable")

    with requiring_read_committed(app_engine):
        done = [work(driver) for _ in range(2)]

    assert done == [3, 3]
    with driver.checkout() as connection:
        assert settings(connection) == ("serializable", *others)


@on_postgresql
@with_each_client
@pytest.mark.parametrize(("limit", "sessions"), [("400ms", 3), ("1min", 1), ("0", 1)])
def test_a_session_close_to_its_idle_timeout_is_not_reused(engine, open_driver, client, limit, sessions):
    url = engine.url.set(drivername=f"postgresql+{client}")
    driver = open_driver(url.update_query_dict({"options": f"-c idle_session_timeout={limit}"}))

    used = {backend_pid_of(driver) for _ in range(3)}

    assert len(used) == sessions


@contextmanager
def requiring_read_committed(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'"
        )
        connection.exec_driver_sql(
            "CREATE TRIGGER refuse BEFORE INSERT OR UPDATE OR DELETE ON flask_jobs FOR EACH ROW "
            "WHEN (current_setting('transaction_isolation') <> 'read committed') EXECUTE FUNCTION refuse()"
        )
    yield
    with engine.begin() as connection:
        connection.exec_driver_sql("DROP FUNCTION refuse CASCADE")


def settings(connection):
    """Return the session's isolation level, statement timeout and `enable_seqscan`."""
    cursor = connection.cursor()
    cursor.execute(
        "SELECT current_setting('default_transaction_isolation'), current_setting('statement_timeout'), "
        "current_setting('enable_seqscan')"
    )
    return cursor.fetchone()


def work(driver):
    """Push one job and then several, run all of them, and return how many were acknowledged."""
    driver.push([job()])
    driver.push([job(), job()])
    room = Room(10, means={"shop.send-invoice": 0.001})
    popped = driver.exchange([], ["default"], new_id(), room).popped.reservations
    settled = driver.exchange([Ack(one) for one in popped], ["default"], new_id(), room)
    assert not settled.stale
    assert not settled.popped.reservations
    return len(popped)


def backend_pid_of(driver):
    with driver.checkout() as connection:
        return connection.driver_connection.info.backend_pid


def before_each_use(driver, *statements):
    """Run one of the statements on each connection checkout, in order. The last one is repeated."""
    remaining = list(statements)
    original = driver.checkout

    @contextmanager
    def patched():
        with original() as connection:
            connection.cursor().execute(remaining.pop(0) if len(remaining) > 1 else remaining[0])
            yield connection

    driver.checkout = patched


def prepared(driver):
    with driver.checkout() as connection:
        cursor = connection.cursor()
        cursor.execute("SELECT count(*) FROM pg_prepared_statements")
        return cursor.fetchone()[0]


class InsertClock:
    """A clock that advances only when the server inserts, however busy the machine is."""

    def __init__(self, connection, step):
        self._connection = connection
        self._step = step
        self._start = self._now = time.monotonic()
        self._lock = threading.Lock()

    def monotonic(self):
        with self._lock:
            if self._connection is not None:
                inserts = self._connection.exec_driver_sql("SELECT pg_sequence_last_value('inserts')").scalar()
                self._now = self._start + (inserts or 0) * self._step
            return self._now

    def stop(self):
        with self._lock:
            self._connection = None


@contextmanager
def inserting_takes(seconds, engine, *, each):
    """Within the block each inserted row or insert statement takes this many seconds, as the timeout measures them."""
    with engine.connect() as connection:
        connection.exec_driver_sql(
            "CREATE SEQUENCE inserts; CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql "
            f"AS $$BEGIN PERFORM nextval('inserts'), pg_sleep({seconds / 100}); RETURN NEW; END$$; "
            f"CREATE TRIGGER linger BEFORE INSERT ON flask_jobs FOR EACH {each} EXECUTE FUNCTION linger()"
        )
        clock = InsertClock(connection, seconds)
        try:
            with mock.patch.object(sessions, "clock", clock):
                yield
        finally:
            clock.stop()
            connection.exec_driver_sql("DROP FUNCTION linger CASCADE; DROP SEQUENCE inserts")


@on_postgresql
def test_a_long_transaction_is_not_mistaken_for_an_unresponsive_server(engine, open_driver, monkeypatch):
    monkeypatch.setattr(sessions, "_CHECK_INTERVAL", 0.02)
    driver = open_driver(engine.url)
    driver.push([job(queue="other")])
    with inserting_takes(0.7 * sessions.STATEMENT_SECONDS, driver.engine, each="STATEMENT"):
        pushed = driver.push([job() for _ in range(3 * PORTION)])

    assert all(one.stored for one in pushed)


@on_postgresql
@with_each_client
def test_a_long_multi_row_write_is_not_mistaken_for_an_unresponsive_server(engine, open_driver, monkeypatch, client):
    monkeypatch.setattr(statements, "_ROW_CHUNK_SIZE", 5)
    monkeypatch.setattr(sessions, "_CHECK_INTERVAL", 0.02)
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    room = Room(PORTION, 60.0, {"shop.send-invoice": 0.001})
    driver.push([job() for _ in range(30)])
    fails = [
        Fail(one, ErrorRecord("ValueError", "", ""), Counters(1))
        for one in driver.exchange([], ["default"], new_id(), room).popped.reservations
    ]
    driver.settle(fails)
    with inserting_takes(3 * sessions.STATEMENT_SECONDS / len(fails), driver.engine, each="ROW"):
        retried = driver.retry_many(new_id, upto=driver.newest_failed())

    assert len(retried) == 30


def test_a_caller_waiting_for_the_pool_gets_the_next_free_connection(driver):
    with ExitStack() as checked_out, ThreadPoolExecutor(1) as pool:
        all_but_one = [checked_out.enter_context(driver.checkout()) for _ in range(MAX_CONNECTIONS - 1)]
        with driver.checkout():
            waiting = pool.submit(driver.push, [job()])
            time.sleep(0.3)  # give it time to block; if it has not by then, it will not block later

        (pushed,) = waiting.result(timeout=30)

    assert pushed.stored
    assert len(all_but_one) == MAX_CONNECTIONS - 1
