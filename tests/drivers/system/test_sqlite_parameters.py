"""SQLite before 3.32 allows only 999 parameters per statement."""

import sqlite3

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.faults.support import job

ROOM = Room(1_000, 10.0, {"shop.send-invoice": 0.0001})


@pytest.fixture
def driver(tmp_path):
    engine = open_engine(f"sqlite:///{tmp_path / 'jobs.db'}")
    sa.event.listen(engine, "connect", lambda raw, _: raw.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999))
    driver = DatabaseDriver(engine)
    driver.push([job() for _ in range(1_000)])
    yield driver
    driver.close()


def test_a_thousand_jobs_are_cleared_in_one_call(driver):
    assert driver.clear("default") == 1_000
    assert driver.size("default") == Sizes()


def test_a_thousand_deliveries_are_renewed_and_settled_in_one_call(driver):
    held = driver.pop(["default"], new_id(), ROOM).reservations

    lost = driver.renew(held)
    settled = driver.settle([Ack(one) for one in held])

    assert (len(held), lost, settled.stale) == (1_000, [], ())
    assert driver.size("default") == Sizes()


def test_a_thousand_deliveries_are_recovered_in_one_call(driver):
    token = new_id()
    driver.pop(["default"], token, ROOM)

    assert driver.recover(token) == 1_000
    assert driver.size("default") == Sizes(ready=1_000)
