"""Each rate-limited job is rescheduled to its own slot, so it is popped only a few times however large the backlog."""

from __future__ import annotations

import datetime as dt
import time

import pytest
import time_machine

from flask_jobs import Limit, RateLimited
from flask_jobs.driver.envelope import Event
from tests.support.stores import STORES, on

from .test_on_each_store import register

WINDOW = 20


class Counting:
    """Rate-limiting middleware that counts pops."""

    def __init__(self) -> None:
        self.popped = 0
        self.limited = RateLimited("emails")

    def handle(self, job, call_next):
        self.popped += 1
        self.limited.handle(job, call_next)


def pops_per_job(shop, jobs, limit):
    """Run `jobs` jobs limited to `limit` per window, and return the mean number of pops per job."""
    counting, done = Counting(), []
    shop.jobs.limiter("emails", lambda job: Limit.every(WINDOW, limit))
    mail = register(shop, layers=[counting], body=lambda job: done.append(time.time()))
    with shop.context(), time_machine.travel(dt.datetime.now(dt.UTC), tick=True) as traveller:
        for first in range(0, jobs, 1_000):
            shop.jobs.dispatch_many(mail() for _ in range(min(1_000, jobs - first)))
        while len(done) < jobs:
            shop.work()
            traveller.shift(WINDOW - time.time() % WINDOW + 0.01)
        left = shop.driver().size("default")

    assert (left.ready, left.delayed, left.reserved) == (0, 0, 0)
    assert shop.driver().count_failed() == 0
    windows = [at // WINDOW for at in done]
    # A job admitted at the very end of a window may start in the next one.
    assert max(windows.count(window) for window in set(windows)) <= limit + 1
    return counting.popped / jobs


@pytest.mark.ci
@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", STORES)
def test_rate_limited_jobs_average_fewer_than_three_pops(open_store, store):
    pops = pops_per_job(open_store(), 200, limit=20)
    print(f"{pops:.2f} pops for each job")

    assert 1 < pops < 3


@pytest.mark.volume
@pytest.mark.timeout(2_400)
@pytest.mark.parametrize("store", STORES)
def test_ten_thousand_rate_limited_jobs_average_fewer_than_three_pops(open_store, store):
    pops = pops_per_job(open_store(), 10_000, limit=100)
    print(f"{pops:.2f} pops for each job")

    assert 1 < pops < 3


@pytest.mark.ci
@on(*STORES)
def test_slot_of_a_cancelled_job_is_reused_by_a_later_job(open_store, store):
    shop = open_store()
    shop.jobs.limiter("emails", lambda job: Limit.every(200_000))
    mail = register(shop, layers=[RateLimited("emails")])
    with shop.context():
        shop.jobs.dispatch(mail())
        shop.work()
        turns = [shop.jobs.dispatch(mail()) for _ in range(3)]
        shop.work()
        due = [shop.driver().find(turn.id).due for turn in turns]

        cancelled = shop.driver().cancel(turns[0].id)
        next_one = shop.jobs.dispatch(mail())
        shop.work()
        found = shop.driver().find(next_one.id)

    assert cancelled
    assert due == sorted(due)
    assert found.due == pytest.approx(due[0], abs=1)
    assert found.history[0].event is Event.RELEASED
