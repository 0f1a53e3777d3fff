"""The app's open transaction does not block work on other jobs.

InnoDB locks each row that a statement examines, and the optimizer prefers a scan if the table is small.
"""

from contextlib import closing

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import fail
from flask_jobs.testing.contract.unique_keys import keyed
from tests.support.databases import MARIADB
from tests.support.faults.support import count, job


def pop(driver, pushes, token="worker"):
    room = Room(len(pushes), 1.0, {pushes[0].envelope.name: 0.0001})
    reservations = driver.pop(["default"], token, room).reservations
    assert len(reservations) == len(pushes)
    return reservations


def acknowledge(driver, pushes):
    assert not driver.settle([Ack(each) for each in pop(driver, pushes)]).stale


def renew(driver, pushes):
    assert driver.renew(pop(driver, pushes)) == []


def recover(driver, pushes):
    pop(driver, pushes, "crashed")
    assert driver.recover("crashed") == len(pushes)


def retry(driver, pushes):
    driver.settle([fail(each) for each in pop(driver, pushes)])
    driver.retry_many(new_id, upto=driver.newest_failed())
    assert driver.count_failed() == 0


def cancel(driver, pushes):
    assert all(driver.cancel_many([each.envelope.id for each in pushes]))


def forget(driver, pushes):
    driver.settle([fail(each) for each in pop(driver, pushes)])
    assert driver.flush() == len(pushes)


def finish_workflows(driver, pushes):
    driver.push_chain(chain(2))
    driver.push_batch(batch(len(pushes)))
    while reservations := driver.pop(["default", "callbacks"], new_id(), Room()).reservations:
        driver.settle([Ack(each) for each in reservations])
    assert driver.prune_batches(older_than=0) == 1


def prune_ids(driver, pushes):
    acknowledge(driver, pushes)
    # A new driver prunes at its first push.
    with closing(DatabaseDriver(open_engine(driver.engine.url), remember_ids=1e-6, retry_after=1e-6)) as new:
        new.push([job()])
    assert count(driver, "flask_jobs_ended") == 0


def cancel_chain(driver, pushes):
    assert driver.cancel(driver.push_chain(chain(len(pushes) + 1)).id)


@pytest.mark.parametrize("amount", [2, 40])
@pytest.mark.parametrize(
    "operation", [acknowledge, renew, recover, retry, cancel, forget, finish_workflows, prune_ids, cancel_chain]
)
@pytest.mark.parametrize("uncommitted", ["job", "workflows", "cancellation"])
def test_driver_operations_do_not_wait_for_an_open_app_transaction(
    server, app_engine, driver, uncommitted, operation, amount
):
    """The request commits only after the operation, so any wait would cause a lock timeout."""
    app_driver = DatabaseDriver(app_engine, app_engine=app_engine, owns_engine=False)
    pushes = [job() for _ in range(amount)]
    driver.push(pushes)
    with app_engine.begin() as connection:
        connection.exec_driver_sql("ANALYZE TABLE flask_jobs" if server == MARIADB else "ANALYZE flask_jobs")
    with closing(app_driver), app_engine.begin() as request:
        if uncommitted == "cancellation":
            (pushed,) = driver.push([job()])
            assert app_driver.cancel_within(request, [pushed.id]) == [True]
        else:
            app_driver.push_within(request, [job()] if uncommitted == "job" else [keyed(new_id()), chain(2), batch(1)])

        operation(driver, pushes)


def test_cancelling_several_jobs_does_not_wait_for_a_locked_row(app_engine, driver):
    """Waiting while holding the other rows could deadlock with a worker."""
    free, locked = [pushed.id for pushed in driver.push([job(), job()])]
    app_driver = DatabaseDriver(app_engine, app_engine=app_engine, owns_engine=False)
    with closing(app_driver), app_engine.connect() as other, app_engine.begin() as request:
        assert app_driver.cancel_within(other, [locked]) == [True]

        results = app_driver.cancel_within(request, [free, locked])

    assert results == [True, False]
    assert driver.cancel(locked)
