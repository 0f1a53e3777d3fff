"""A process that dies in the middle of moving a job leaves it in exactly one place."""

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import ErrorRecord, Fail, Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from tests.support.faults.support import job, open_driver, read_result, start


@pytest.mark.parametrize("way", ["release", "retry"])
@pytest.mark.parametrize("kills", [20, pytest.param(300, marks=pytest.mark.volume)])
def test_a_kill_during_a_release_or_retry_leaves_exactly_one_row(tmp_path, way, kills):
    seen = read_result(start("kill_in_transition.py", tmp_path / "jobs.db", way, kills))

    assert len(seen) == kills
    assert {sum(row_counts) for row_counts in seen} == {1}


@pytest.fixture(params=["memory", "sqlite"])
def driver(request, tmp_path):
    driver = MemoryDriver() if request.param == "memory" else open_driver(tmp_path / "jobs.db")
    yield driver
    driver.close()


def test_retrying_a_job_that_keeps_failing_creates_no_duplicates(driver):
    driver.push([job()])
    for _ in range(3):
        (reservation,) = driver.pop(["default"], new_id(), Room()).reservations
        driver.settle([Fail(reservation, ErrorRecord("E", "m"), reservation.counters)])
        (failed,) = driver.failed()
        driver.retry(failed.envelope.id, new_id())
    (reservation,) = driver.pop(["default"], new_id(), Room()).reservations
    driver.settle([Fail(reservation, ErrorRecord("E", "m"), reservation.counters)])

    retried = driver.retry_many(new_id, upto=driver.newest_failed())

    assert len(retried) == 1
    assert driver.count_failed() == 0
    assert driver.size("default") == Sizes(ready=1)
