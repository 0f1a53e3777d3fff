"""Runs the time-dependent driver contract against the store's own clock, so these tests really wait.

A test class inherits a clock, the driver's fixtures and the tests, in this order: ``class TestX(StoreClock, OnX,
Timed)``. For locks, use `StoreClockForLocks` and `TimedLocks`.
"""

import time

import pytest

from flask_jobs.driver.locks import Granted, Held, Turn
from flask_jobs.driver.rate_limits import Quota
from flask_jobs.testing import contract


class StoreClock:
    clock = "store"
    lease = 1.2
    delay = 0.5
    # Long enough that ids do not expire during unrelated tests on a busy machine.
    remember_ids = 3.0

    @pytest.fixture
    def advance(self):
        return time.sleep


class StoreClockForLocks(StoreClock):
    lease = 2.0
    remember_ids = 60.0


class StoreClockForFullContract(StoreClock):
    """Settings for the whole contract, most of which does not depend on time."""

    hold = 1.5
    window = 2.0


class Timed(
    contract.PushContract,
    contract.PopContract,
    contract.LeaseContract,
    contract.WaitContract,
    contract.RenewableContract,
    contract.PausableContract,
):
    """The time-dependent parts of the job contract."""


class TimedLocks:
    """Time-dependent tests of locks, rate limits and tallies."""

    def test_a_lock_expires_with_the_lease_of_its_holder(self, driver, second):
        contract.support.push(driver)
        first = contract.stores.next_job_holder(driver)
        start = time.time()
        driver.store.acquire("k", first, seconds=0)

        contract.support.until(lambda: try_acquire(second.store))

        assert time.time() - start > 0.5 * self.lease
        assert not driver.store.release("k", first)

    def test_a_lock_expires_after_its_own_timeout(self, driver, second):
        start = time.time()
        driver.store.acquire("k", contract.support.holder(), seconds=1)

        contract.support.until(lambda: try_acquire(second.store))

        assert time.time() - start > 0.9

    def test_a_reserved_rate_limit_slot_starts_at_a_window_boundary(self, driver, second):
        limit = Quota("emails", 1, 2.0)
        turns = [contract.support.book(driver.store, limit, owner=owner) for owner in ("a", "b", "c")]
        last = turns[-1]

        contract.support.until(
            lambda: isinstance(contract.support.book(second.store, limit, owner="c"), Granted), within=20
        )

        assert isinstance(last, Turn)
        assert last.at % 2.0 == 0
        assert time.time() > last.at - 0.1

    def test_a_counter_expires_after_its_ttl(self, driver, second):
        ends = driver.store.tally("errors", seconds=1).ends

        contract.support.until(lambda: second.store.tally("errors", 0, seconds=1).count == 0)

        assert time.time() > ends - 0.1


def try_acquire(store):
    return store.acquire("k", contract.support.holder(), seconds=60) == Held()
