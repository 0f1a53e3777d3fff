"""Sessions on servers: a pooler may change the session between transactions, and slow work does not end a session."""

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
from flask_jobs.drivers.database.servers.connection_cache import AT_MOST
from flask_jobs.drivers.database.servers.postgresql import sessions
from flask_jobs.errors import StoreRefused
from tests.faults.support import job
from tests.support.databases import POSTGRESQL

postgresql_alone = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
with_each_client = pytest.mark.parametrize("client", ["psycopg", "psycopg2"])


@postgresql_alone
@with_each_client
def test_a_session_that_knows_no_prepared_statement_is_served_all_the_same(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    before_each_use(driver, "DEALLOCATE ALL")

    done = [work(driver) for _ in range(2)]

    assert done == [3, 3]


@postgresql_alone
@with_each_client
def test_what_was_prepared_in_a_transaction_that_failed_is_run_by_its_name(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    driver.push([job(queue="other")])  # old notes are forgotten now, and not again for a while
    without_rights = "SET ROLE pg_monitor"
    before_each_use(driver, without_rights, without_rights, "RESET ROLE")
    with pytest.raises(StoreRefused):
        driver.push([job(), job()])
    with pytest.raises(StoreRefused):
        driver.exchange([], ["default"], new_id(), Room(10))

    done = [work(driver) for _ in range(2)]

    assert done == [3, 3]
    assert prepared(driver) >= 3


@postgresql_alone
@with_each_client
def test_an_idle_worker_looks_by_a_name_that_its_session_was_told_once(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))
    driver.prepare()
    before = prepared(driver)

    for _ in range(2):
        assert not driver.pop(["default"], new_id(), Room(1)).reservations

    assert prepared(driver) == before + 1


@postgresql_alone
@with_each_client
def test_a_session_of_our_own_is_set_for_good(engine, open_driver, client):
    driver = open_driver(engine.url.set(drivername=f"postgresql+{client}"))

    done = work(driver)

    assert done == 3
    with driver.lending() as connection:
        assert settings(connection) == ("read committed", "10s", "off")


@postgresql_alone
def test_a_session_that_a_pooler_lends_is_left_as_it_was(engine, app_engine, open_driver, monkeypatch):
    with app_engine.connect() as connection:
        _, *others = settings(connection.connection)
    # A pooler tells a number of its own.
    monkeypatch.setattr(psycopg.ConnectionInfo, "backend_pid", property(lambda _connection: -1))
    driver = open_driver(engine.url)
    before_each_use(driver, "SET default_transaction_isolation = serializable")

    with refusing_all_but_read_committed(app_engine):
        done = [work(driver) for _ in range(2)]

    assert done == [3, 3]
    with driver.lending() as connection:
        assert settings(connection) == ("serializable", *others)


@postgresql_alone
@with_each_client
@pytest.mark.parametrize(("limit", "sessions"), [("400ms", 3), ("1min", 1), ("0", 1)])
def test_a_session_that_the_server_may_end_in_this_moment_is_not_used(engine, open_driver, client, limit, sessions):
    url = engine.url.set(drivername=f"postgresql+{client}")
    driver = open_driver(url.update_query_dict({"options": f"-c idle_session_timeout={limit}"}))

    used = {session_number(driver) for _ in range(3)}

    assert len(used) == sessions


@contextmanager
def refusing_all_but_read_committed(engine):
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
    """The settings of a session."""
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


def session_number(driver):
    with driver.lending() as connection:
        return connection.driver_connection.info.backend_pid


def before_each_use(driver, *statements):
    """Run these before the next uses of a connection of the driver, the last one before all that follow."""
    left = list(statements)
    lending = driver.lending

    @contextmanager
    def told():
        with lending() as connection:
            connection.cursor().execute(left.pop(0) if len(left) > 1 else left[0])
            yield connection

    driver.lending = told


def prepared(driver):
    with driver.lending() as connection:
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


@postgresql_alone
def test_a_long_transaction_is_not_taken_for_a_server_that_has_stopped_answering(engine, open_driver, monkeypatch):
    monkeypatch.setattr(sessions, "_CHECK_EVERY", 0.02)
    driver = open_driver(engine.url)
    driver.push([job(queue="other")])
    with inserting_takes(0.7 * sessions.STATEMENT_SECONDS, driver.engine, each="STATEMENT"):
        pushed = driver.push([job() for _ in range(3 * PORTION)])

    assert all(one.stored for one in pushed)


@postgresql_alone
@with_each_client
def test_neither_are_many_runs_of_one_statement(engine, open_driver, monkeypatch, client):
    monkeypatch.setattr(statements, "_ROWS_AT_ONCE", 5)
    monkeypatch.setattr(sessions, "_CHECK_EVERY", 0.02)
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


def test_who_waits_for_a_connection_has_the_next_that_is_given_back(driver):
    with ExitStack() as lent, ThreadPoolExecutor(1) as pool:
        all_but_one = [lent.enter_context(driver.lending()) for _ in range(AT_MOST - 1)]
        with driver.lending():
            waiting = pool.submit(driver.push, [job()])
            time.sleep(0.3)  # if it does not wait by then, it has nothing to wait for afterwards

        (pushed,) = waiting.result(timeout=30)

    assert pushed.stored
    assert len(all_but_one) == AT_MOST - 1
