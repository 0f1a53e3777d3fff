"""An app transaction on MariaDB can push and cancel jobs even if its snapshot is stale.

With `innodb_snapshot_isolation`, on by default since MariaDB 11.6, the server rolls back a transaction that locks a row
which has changed since its snapshot.
"""

from contextlib import closing

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.driver.pushes import BatchPush
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver
from flask_jobs.testing.contract.batches import member
from flask_jobs.testing.contract.unique_keys import digest, keyed
from tests.support.databases import MARIADB
from tests.support.faults.support import job
from tests.support.processes import wait_until


@pytest.fixture
def server():
    return MARIADB


@pytest.fixture(params=["OFF", "ON"])
def strict_engine(engine, request):
    """An app's engine with `innodb_snapshot_isolation` off or on."""
    with engine.connect() as connection:
        if not connection.exec_driver_sql("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'").all():
            pytest.skip("this server has no innodb_snapshot_isolation")
    strict = sa.create_engine(engine.url, isolation_level="REPEATABLE READ")
    setting = f"SET SESSION innodb_snapshot_isolation = {request.param}, innodb_lock_wait_timeout = 5"
    sa.event.listen(strict, "connect", lambda raw, _: raw.cursor().execute(setting))
    with strict.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE IF NOT EXISTS purchases (id INT PRIMARY KEY) ENGINE=InnoDB")
        connection.exec_driver_sql("DELETE FROM purchases")
    yield strict
    with strict.begin() as connection:
        connection.exec_driver_sql("DROP TABLE purchases")
    strict.dispose()


@pytest.fixture
def driver(engine, strict_engine):
    driver = DatabaseDriver(engine, app_engine=strict_engine, owns_engine=False)
    yield driver
    driver.close()


@pytest.fixture
def order(strict_engine):
    """An app transaction that has taken a snapshot and inserted a purchase."""
    with strict_engine.begin() as connection:
        connection.exec_driver_sql("SELECT * FROM flask_jobs").all()
        connection.exec_driver_sql("INSERT INTO purchases VALUES (1)")
        yield connection


def purchases(engine):
    with engine.connect() as connection:
        return connection.exec_driver_sql("SELECT count(*) FROM purchases").scalar()


def test_a_push_reports_the_holder_of_a_key_acquired_after_the_snapshot(driver, order, engine):
    holder, again = keyed(), keyed()
    driver.push([holder])

    results = driver.push_within(order, [again, job(), keyed("another")])
    order.commit()

    assert [(result.stored, result.holder) for result in results] == [
        (False, holder.envelope.id),
        (True, None),
        (True, None),
    ]
    assert purchases(engine) == 1


def test_an_expired_key_can_be_acquired_even_if_its_holder_changed_after_the_snapshot(driver, strict_engine, engine):
    holder, next_one = keyed(seconds=0.05), keyed(seconds=60.0)
    driver.push([holder])
    with strict_engine.begin() as connection:
        connection.exec_driver_sql("SELECT * FROM flask_jobs").all()
        connection.exec_driver_sql("INSERT INTO purchases VALUES (1)")
        driver.pop(["default"], new_id(), Room())
        wait_until(lambda: driver.holder(digest(holder)) is None, what="the end of the key")

        results = driver.push_within(connection, [next_one, keyed(seconds=60.0)])

    assert [(result.stored, result.holder) for result in results] == [(True, None), (False, next_one.envelope.id)]
    assert driver.size("default") == Sizes(ready=1, reserved=1)
    assert purchases(engine) == 1


def test_a_key_acquired_in_the_same_transaction_is_held_until_it_expires(driver, order, engine):
    first, second, third = keyed(seconds=0.2), keyed(seconds=60.0), keyed()
    lasting = keyed("another", seconds=600.0)
    driver.push_within(order, [first, lasting])
    order.exec_driver_sql("DO SLEEP(0.25)")

    early = driver.push_within(order, [keyed("another", seconds=600.0)])
    late = [*driver.push_within(order, [second]), *driver.push_within(order, [third])]
    order.commit()

    assert [(result.stored, result.holder) for result in early] == [(False, lasting.envelope.id)]
    assert [(result.stored, result.holder) for result in late] == [(True, None), (False, second.envelope.id)]
    assert purchases(engine) == 1


def test_cancelling_jobs_changed_after_the_snapshot_does_not_abort_the_transaction(driver, strict_engine, engine):
    unchanged, running, new = job(), job(front=True), job()
    batch = BatchPush("a-batch", (member("a-batch"), member("a-batch")))
    driver.push([unchanged, running])
    driver.push_batch(batch)
    with strict_engine.begin() as connection:
        connection.exec_driver_sql("SELECT * FROM flask_jobs").all()
        connection.exec_driver_sql("INSERT INTO purchases VALUES (1)")
        driver.pop(["default"], new_id(), Room())
        driver.push([new])
        driver.cancel(batch.members[0].envelope.id)

        ids = [push.envelope.id for push in (unchanged, running, new, batch.members[1])]
        results = driver.cancel_within(connection, ids)

    assert results == [True, False, True, True]
    assert [driver.find(id_) is None for id_ in ids] == results
    assert purchases(engine) == 1


@pytest.mark.parametrize("stored", ["before the snapshot", "after the snapshot"])
def test_a_unique_job_can_be_replaced_within_one_transaction(driver, strict_engine, stored):
    old, new = keyed(), keyed()
    with strict_engine.begin() as connection:
        if stored == "after the snapshot":
            connection.exec_driver_sql("SELECT * FROM flask_jobs").all()
        driver.push([old])

        cancelled = driver.cancel_within(connection, [old.envelope.id])
        (pushed,) = driver.push_within(connection, [new])

    assert (cancelled, pushed.stored) == ([True], True)
    assert driver.holder(digest(new)) == new.envelope.id


def test_a_cancellation_restores_the_apps_setting(driver, order):
    setting = sa.text("SELECT @@innodb_snapshot_isolation")
    before = order.scalar(setting)

    driver.cancel_within(order, [driver.push([job()])[0].id])

    assert order.scalar(setting) == before


@pytest.mark.parametrize("amount", [2, 40])
def test_a_worker_does_not_wait_for_an_uncommitted_job(driver, strict_engine, amount):
    """With snapshot isolation, an UPDATE that scans the table no longer skips the locked rows that do not match."""
    driver.push([job() for _ in range(amount)])
    with strict_engine.begin() as connection:
        connection.exec_driver_sql("ANALYZE TABLE flask_jobs")
    with closing(DatabaseDriver(strict_engine, owns_engine=False)) as worker, strict_engine.begin() as request:
        driver.push_within(request, [job()])

        popped = worker.pop(["default"], new_id(), Room(amount, 1.0, {job().envelope.name: 0.0001}))

    assert len(popped.reservations) == amount
