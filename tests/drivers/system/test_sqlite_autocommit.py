"""The app's engine may use a different sqlite3 `autocommit` mode than the library."""

import sys
import threading

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.drivers.database import DatabaseDriver, engine_beside
from tests.support.faults.support import count, job, open_driver

pytestmark = pytest.mark.skipif(sys.version_info < (3, 12), reason="sqlite3 has no autocommit before Python 3.12")


@pytest.fixture(params=[False, True], ids=["always-in-one", "each-statement-alone"])
def autocommit(request):
    return request.param


@pytest.fixture
def app_engine(tmp_path, autocommit):
    engine = sa.create_engine(f"sqlite:///{tmp_path / 'shop.db'}", connect_args={"autocommit": autocommit})
    yield engine
    engine.dispose()


@pytest.fixture(params=[True, False], ids=["beside", "given"])
def driver(request, app_engine):
    own = engine_beside(app_engine) if request.param else app_engine
    driver = DatabaseDriver(own, app_engine=app_engine, owns_engine=request.param)
    yield driver
    driver.close()


def test_jobs_are_stored_popped_and_settled(driver, app_engine, autocommit):
    driver.prepare()
    driver.push([job()])
    driver.push([job(), job()])
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])

    popped = driver.pop(["default"], new_id(), Room(1)).reservations
    driver.settle([Ack(reservation) for reservation in popped])

    assert driver.size("default").ready == 3
    with app_engine.connect() as connection:
        assert connection.connection.driver_connection.autocommit is autocommit
        assert connection.exec_driver_sql("PRAGMA journal_mode").scalar() == "wal"


def test_a_failed_transaction_is_rolled_back(driver):
    driver.prepare()

    with pytest.raises(ZeroDivisionError):
        pause_and_fail(driver)

    assert count(driver, "flask_jobs_paused") == 0


def pause_and_fail(driver):
    with driver.writing() as transaction:
        transaction.run(driver.compile(sa.text("INSERT INTO flask_jobs_paused (queue) VALUES ('default')")), {})
        raise ZeroDivisionError


def test_a_waiting_worker_is_woken_by_another_drivers_push(driver, tmp_path):
    other = open_driver(tmp_path / "shop.db")
    polls, waits = [], threading.Event()

    def stopping():
        polls.append(None)
        if len(polls) > 2:
            waits.set()
        return False

    waiting = threading.Thread(
        target=driver.wait, args=(["default"],), kwargs={"timeout": 60.0, "stopping": stopping}, daemon=True
    )
    waiting.start()
    assert waits.wait(10)

    other.push([job()])
    waiting.join(10)

    assert not waiting.is_alive()
    other.close()
