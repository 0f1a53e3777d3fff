"""Reclaiming never takes a job that another worker has just popped: a pop reclaims and reserves atomically."""

import pytest

from tests.support.faults.support import job, open_driver, read_result, start


@pytest.mark.parametrize("amount", [300, pytest.param(5_000, marks=pytest.mark.volume)])
def test_four_workers_start_each_job_exactly_once(tmp_path, amount):
    driver = open_driver(tmp_path / "jobs.db")
    ids = [pushed.id for pushed in driver.push([job() for _ in range(amount)])]

    workers = [start("drain.py", tmp_path / "jobs.db", 5.0, 0.001) for _ in range(4)]
    results = [read_result(worker) for worker in workers]

    starts = [start_ for result in results for start_ in result["starts"]]
    assert sorted(job_id for job_id, _, _ in starts) == sorted(ids)
    assert {attempt for _, attempt, _ in starts} == {1}
    assert sum(result["reclaims"] for result in results) == 0
    assert driver.count_failed() == 0
    driver.close()
