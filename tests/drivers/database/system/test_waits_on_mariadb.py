"""MariaDB and MySQL: lock waits are limited to seconds, and gaps in auto-increment values do not break pruning."""

import re
import time

import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.errors import StoreRefused
from flask_jobs.testing.contract.unique_keys import keyed
from tests.support.databases import MARIADB
from tests.support.faults.support import count, job


@pytest.fixture
def server():
    return MARIADB


@pytest.fixture
def open_driver_with(engine):
    """A factory for drivers whose sessions run this statement on connect."""
    opened = []

    def open_(statement, **options):
        own = open_engine(engine.url)
        sa.event.listen(own, "connect", lambda raw, _: raw.cursor().execute(statement))
        opened.append(DatabaseDriver(own, **options))
        return opened[-1]

    yield open_
    for driver in opened:
        driver.close()


@pytest.mark.alone
def test_repeated_lock_waits_of_a_push_share_one_deadline(monkeypatch, app_engine, driver, open_driver_with):
    short_wait_driver = open_driver_with("SET SESSION innodb_lock_wait_timeout = 1")
    short_wait_driver.push([job()])
    start, seconds = time.monotonic(), clock.monotonic
    monkeypatch.setattr(clock, "monotonic", lambda: 5 * seconds())  # as if each wait took five seconds
    with app_engine.connect() as other:
        DatabaseDriver(app_engine, app_engine=app_engine, owns_engine=False).push_within(other, [keyed()])

        with pytest.raises(StoreRefused, match="another transaction held a lock for too long"):
            short_wait_driver.push([keyed()])

        other.rollback()
    assert time.monotonic() - start < 4


def test_tables_are_not_created_while_another_session_holds_the_schema_lock(app_engine, driver):
    def without_waiting(_connection, _cursor, statement, parameters, *_):
        return re.sub(r"GET_LOCK\('flask_jobs', \d+\)", "GET_LOCK('flask_jobs', 0)", statement), parameters

    sa.event.listen(driver.engine, "before_cursor_execute", without_waiting, retval=True)
    with app_engine.connect() as other:
        other.exec_driver_sql("DROP TABLE flask_jobs_notes")
        other.exec_driver_sql("SELECT GET_LOCK('flask_jobs', 10)").all()
        try:
            with pytest.raises(StoreRefused, match=r"Another session on .* is creating the flask_jobs tables"):
                driver.create_tables()
        finally:
            other.exec_driver_sql("SELECT RELEASE_LOCK('flask_jobs')").all()

    sa.event.remove(
        driver.engine, "before_cursor_execute", without_waiting
    )  # the lock is server-wide, and other tests take it
    driver.create_tables()


def test_the_ids_of_finished_jobs_are_pruned_even_if_auto_increment_skips_values(open_driver_with):
    driver = open_driver_with("SET SESSION auto_increment_increment = 7", remember_ids=0.01, retry_after=0.01)
    room = Room(100, 10.0, {"shop.send-invoice": 0.0001})
    for _ in range(12):
        driver.push([job() for _ in range(100)])
        driver.settle([Ack(one) for one in driver.pop(["default"], new_id(), room).reservations])

    assert count(driver, "flask_jobs_ended") < 500
