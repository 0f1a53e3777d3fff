"""A failed batch member is retried and forgotten concurrently: the batch counts exactly one of the two."""

import threading

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.support import fail, pop_one

ROUNDS = [10, pytest.param(50, marks=pytest.mark.volume)]


def run_concurrently(*steps):
    """Run the steps concurrently, and return their results."""
    barrier, results = threading.Barrier(len(steps)), {}

    def run(number, step):
        barrier.wait(timeout=30)
        results[number] = step()

    threads = [threading.Thread(target=run, args=one) for one in enumerate(steps)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return [results[number] for number in range(len(steps))]


@pytest.mark.parametrize("rounds", ROUNDS)
@pytest.mark.parametrize("how", ["flush", "forget"])
def test_a_failed_member_that_is_retried_and_deleted_concurrently_is_counted_once(driver, open_driver, how, rounds):
    other = open_driver()
    other.size("default")
    for _ in range(rounds):
        plan = batch(1, allow_failures=True)
        driver.push_batch(plan)
        driver.settle([fail(pop_one(driver))])
        (job_id,) = [push.envelope.id for push in plan.members]

        discarded, retried = run_concurrently(
            lambda job_id=job_id: other.flush() if how == "flush" else other.forget(job_id),
            lambda job_id=job_id: driver.retry(job_id, new_id()),
        )

        stored = driver.batch(plan.id)
        assert (bool(discarded), retried) in [(True, False), (False, True)]
        assert (stored.failed, stored.skipped) == ((1, 0) if retried else (0, 1))
        assert driver.size("default").ready == retried
        driver.clear("default")
