"""A delayed job waits in the store, and no worker holds it, however short the leases are."""

import time

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import After, Room
from flask_jobs.driver.stored import Sizes
from tests.support.faults.support import job, open_driver, read_result, start

DELAY = 2.5
LEASE = 0.4


def test_delayed_jobs_are_not_reserved_early_and_start_once(tmp_path):
    driver = open_driver(tmp_path / "jobs.db", retry_after=30.0)
    ids = [pushed.id for pushed in driver.push([job(due=After(DELAY)) for _ in range(300)])]
    due = driver.find(ids[0]).due
    workers = [start("drain.py", tmp_path / "jobs.db", LEASE, 0.0) for _ in range(3)]

    reserved_early = 0
    while (now := driver.pop(["empty"], new_id(), Room()).now) < due - 0.1:
        reserved_early = max(reserved_early, driver.size("default").reserved)
        time.sleep(min(0.02, due - now))
    starts = [start_ for worker in workers for start_ in read_result(worker)["starts"]]

    assert reserved_early == 0
    assert sorted(job_id for job_id, _, _ in starts) == sorted(ids)
    assert {attempt for _, attempt, _ in starts} == {1}
    assert min(started_at for _, _, started_at in starts) >= due
    driver.close()


def test_a_ready_job_does_not_wait_behind_delayed_jobs(tmp_path):
    driver = open_driver(tmp_path / "jobs.db")
    driver.push([job(due=After(DELAY)) for _ in range(2_000)])
    (pushed,) = driver.push([job()])

    popped = driver.pop(["default"], new_id(), Room(limit=50))

    assert [reservation.envelope.id for reservation in popped.reservations] == [pushed.id]
    assert driver.size("default") == Sizes(delayed=2_000, reserved=1)
    driver.close()
