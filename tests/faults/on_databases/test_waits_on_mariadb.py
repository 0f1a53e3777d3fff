"""Locks and gaps in row numbers on MariaDB and MySQL: a call waits for seconds at most, and no number runs out."""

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
from tests.faults.support import count, job
from tests.support.databases import MARIADB


@pytest.fixture
def server():
    return MARIADB


@pytest.fixture
def telling(engine):
    """Opens drivers whose sessions run these statements first."""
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
def test_a_dispatch_waits_for_a_lock_of_others_within_one_deadline(monkeypatch, app_engine, driver, telling):
    hasty = telling("SET SESSION innodb_lock_wait_timeout = 1")
    hasty.push([job()])
    began, seconds = time.monotonic(), clock.monotonic
    monkeypatch.setattr(clock, "monotonic", lambda: 5 * seconds())  # as if each wait took five seconds
    with app_engine.connect() as other:
        DatabaseDriver(app_engine, app_engine=app_engine, owns_engine=False).push_within(other, [keyed()])

        with pytest.raises(StoreRefused, match="another transaction held a lock for too long"):
            hasty.push([keyed()])

        other.rollback()
    assert time.monotonic() - began < 4


def test_tables_are_not_made_while_another_session_holds_the_lock_for_it(app_engine, driver):
    def soon(_connection, _cursor, statement, parameters, *_):
        return re.sub(r"GET_LOCK\('flask_jobs', \d+\)", "GET_LOCK('flask_jobs', 0)", statement), parameters

    sa.event.listen(driver.engine, "before_cursor_execute", soon, retval=True)
    with app_engine.connect() as other:
        other.exec_driver_sql("DROP TABLE flask_jobs_notes")
        other.exec_driver_sql("SELECT GET_LOCK('flask_jobs', 10)").all()
        try:
            with pytest.raises(StoreRefused, match=r"Another session on .* is creating the flask_jobs tables"):
                driver.create_tables()
        finally:
            other.exec_driver_sql("SELECT RELEASE_LOCK('flask_jobs')").all()

    sa.event.remove(driver.engine, "before_cursor_execute", soon)  # the lock is server-wide, and other tests take it
    driver.create_tables()


def test_what_is_remembered_is_forgotten_where_numbers_are_given_in_steps(telling):
    driver = telling("SET SESSION auto_increment_increment = 7", remember_ids=0.01, retry_after=0.01)
    room = Room(100, 10.0, {"shop.send-invoice": 0.0001})
    for _ in range(12):
        driver.push([job() for _ in range(100)])
        driver.settle([Ack(one) for one in driver.pop(["default"], new_id(), room).reservations])

    assert count(driver, "flask_jobs_ended") < 500
