"""No transaction that stores jobs contains a NOTIFY, which locks the whole PostgreSQL server until the commit."""

import threading

import pytest
import sqlalchemy as sa

from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.databases import create_app_engine
from tests.support.faults.stores import own_server
from tests.support.faults.support import job
from tests.support.processes import wait_until


@pytest.fixture(scope="module")
def server():
    with own_server("postgresql", "max_prepared_transactions=5") as server:
        yield server


@pytest.fixture
def app_engine(server):
    engine = create_app_engine(server.url.set(drivername="postgresql+psycopg"))
    yield engine
    engine.dispose()


@pytest.fixture
def driver(app_engine):
    driver = DatabaseDriver(open_engine(app_engine.url), app_engine=app_engine)
    driver.prepare()
    driver.clear("default")
    yield driver
    driver.close()


def push_in_the_apps_transaction(driver, app_engine):
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])


def push(driver, _app_engine):
    driver.push([job()])


def push_several(driver, _app_engine):
    driver.push([job(), job(front=True)])


@pytest.mark.parametrize("step", [push, push_several, push_in_the_apps_transaction])
def test_a_blocked_commit_does_not_block_notify_in_other_sessions(driver, app_engine, step):
    plain, stopped = sa.create_engine(app_engine.url, isolation_level="AUTOCOMMIT"), threading.Event()
    with plain.connect() as others:
        others.exec_driver_sql("SET synchronous_commit = off")
        others.exec_driver_sql("SET lock_timeout = '5s'")
        # Make durable commits wait for a standby that does not exist.
        set_standby(others, "none")
        pushing = threading.Thread(target=repeat_until_stopped, args=(step, driver, app_engine, stopped))
        pushing.start()
        wait_until(lambda: waits_for_standby(others), what="the commit")

        try:
            others.exec_driver_sql("NOTIFY anything")
        finally:
            stopped.set()
            set_standby(others, "")
            pushing.join()
    plain.dispose()

    assert driver.size("default").ready >= 1


def test_jobs_can_be_pushed_in_a_two_phase_transaction(driver, app_engine):
    with app_engine.connect() as connection:
        transaction = connection.begin_twophase()
        driver.push_within(connection, [job()])
        transaction.prepare()
        transaction.commit()

    assert driver.size("default") == Sizes(ready=1)


def repeat_until_stopped(step, driver, app_engine, stopped):
    """Repeat the step, because the server applies a setting with a delay, and until then no commit blocks."""
    while not stopped.is_set():
        step(driver, app_engine)


def set_standby(connection, name):
    connection.exec_driver_sql(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
    connection.exec_driver_sql("SELECT pg_reload_conf()")


def waits_for_standby(connection):
    text = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    return connection.exec_driver_sql(text).scalar() > 0
