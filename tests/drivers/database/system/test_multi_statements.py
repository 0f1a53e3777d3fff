"""If one of several statements in a message to MariaDB fails, none of them has an effect."""

from contextlib import contextmanager

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Counters, Entry, Envelope, ErrorRecord, Event, Fail, Release, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database.servers.mysql import dialect
from flask_jobs.errors import StoreRefused
from tests.support.databases import MARIADB
from tests.support.faults.support import count, job


@pytest.fixture
def server():
    return MARIADB


@pytest.mark.parametrize(
    "change",
    ["INSERT ON flask_jobs_ended", "DELETE ON flask_jobs", "UPDATE ON flask_jobs"],
    ids=["recording the id", "removing", "reserving"],
)
def test_an_exchange_with_a_failing_statement_changes_nothing(driver, engine, change):
    driver.push([job(), job()])
    (first,) = driver.pop(["default"], new_id(), Room()).reservations

    with failing_on(engine, change), pytest.raises(StoreRefused, match="nothing was written"):
        driver.exchange([Ack(first)], ["default"], new_id(), Room())

    assert driver.size("default") == Sizes(ready=1, reserved=1)
    assert count(driver, "flask_jobs_ended") == 0
    exchange = driver.exchange([Ack(first)], ["default"], new_id(), Room())
    assert exchange.stale == ()
    assert [one.attempt for one in exchange.popped.reservations] == [1]
    assert driver.size("default") == Sizes(reserved=1)


@contextmanager
def failing_on(engine, change):
    """Install a trigger that makes this kind of row change fail."""
    with engine.connect() as connection:
        connection.exec_driver_sql(f"CREATE TRIGGER refuse BEFORE {change} FOR EACH ROW SIGNAL SQLSTATE '45000'")
        try:
            yield
        finally:
            connection.exec_driver_sql("DROP TRIGGER refuse")


@pytest.mark.parametrize("max_size", [0, 1_000])
def test_statements_too_large_for_one_message_are_split(driver, monkeypatch, max_size):
    monkeypatch.setattr(dialect, "_MAX_MESSAGE_SIZE", max_size)
    driver.push([job() for _ in range(4)])
    done, released, failed = driver.pop(["default"], new_id(), Room(3, 1.0, {"shop.send-invoice": 0.01})).reservations
    settlements = [
        Ack(done),
        Release(released, After(60.0), Counters(1, 0, 1), Entry(Event.RELEASED, released.now, 1)),
        Fail(failed, ErrorRecord("ValueError", "no"), failed.counters),
    ]

    exchange = driver.exchange(settlements, ["default"], new_id(), Room())

    assert exchange.stale == ()
    assert len(exchange.popped.reservations) == 1
    assert driver.size("default") == Sizes(delayed=1, reserved=1)
    assert driver.count_failed() == 1


def test_a_bulk_pop_after_a_single_pop_returns_the_remaining_jobs_in_order(driver):
    ids = [pushed.id for pushed in driver.push([job() for _ in range(6)])]
    (first,) = driver.pop(["default"], new_id(), Room()).reservations

    rest = driver.pop(["default"], new_id(), Room(10, 1.0, {"shop.send-invoice": 0.01})).reservations

    assert [first.envelope.id, *(one.envelope.id for one in rest)] == ids


@pytest.mark.parametrize("retry_until", [None, After(3_600.0)])
def test_a_job_name_may_contain_spaces(driver, retry_until):
    driver.push([Push(Envelope(new_id(), " shop  send - ", "default", "{}"), retry_until=retry_until)])

    (reservation,) = driver.pop(["default"], new_id(), Room()).reservations

    assert reservation.envelope.name == " shop  send - "
    assert (reservation.retry_until is None) == (retry_until is None)
