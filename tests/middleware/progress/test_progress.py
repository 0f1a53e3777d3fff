"""A backlog behind middleware keeps moving on a bad day.

The guide to large campaigns states three exceptions. Each has its own test at the end.
"""

import logging
import random
import time
from functools import partial
from itertools import permutations, product

import pytest

from flask_jobs import clock
from tests.middleware.progress.campaign import WORKERS, Campaign
from tests.middleware.progress.rules import Circuit, Lock, Rate
from tests.middleware.progress.timeline import Timeline
from tests.support.stores import DAY, STORES

RULES = {
    "fixed": Rate("fixed", 5, 1),
    "rolling": Rate("rolling", 12, 2.5, is_rolling=True),
    "lock": Lock(1),
    "semaphore": Lock(3),
    "circuit": Circuit(),
}
SINGLES = [*RULES, "partitions"]
PAIRS = [*map("+".join, permutations(RULES, 2)), *(f"partitions+{name}" for name in RULES)]
SIZE = 40


def no_trouble(campaign):
    pass


def slow_neighbours(campaign):
    campaign.jobs.dispatch_many(campaign.neighbour(2) for _ in range(campaign.size))


def pause(campaign):
    campaign.timeline.sleep(0.7)
    campaign.jobs.driver().pause("default")
    campaign.timeline.sleep(4)
    campaign.jobs.driver().resume("default")


def outage(campaign, seconds=5):
    """By default, the outage is too short to use up a job's three attempts."""
    campaign.is_provider_down = True
    campaign.timeline.sleep(seconds)
    campaign.is_provider_down = False


def overload(campaign):
    """Other jobs keep arriving a quarter faster than the workers can run them."""
    while not campaign.has_ended:
        campaign.jobs.dispatch_many(campaign.neighbour(2) for _ in range(WORKERS + 1))
        campaign.timeline.sleep(2)


TROUBLES = [no_trouble, slow_neighbours, pause, outage, overload]


@pytest.fixture
def store():
    return "fake"


@pytest.fixture
def plan(open_store, travel, monkeypatch, caplog):
    """Returns a function that prepares a campaign in a new app, at midnight."""
    caplog.set_level(logging.CRITICAL, "flask_jobs")
    monkeypatch.setattr(clock, "monotonic", time.time)

    def plan_(layers, *, seed=0, **options):
        # The half millisecond keeps every event clear of the boundaries of windows.
        travel(DAY - time.time() % DAY + 0.0005)
        random.seed(seed)  # for the jitter of retries
        rules = [RULES[name] for name in layers.split("+") if name != "partitions"]
        partitions = 8 if "partitions" in layers else 0
        return Campaign(open_store(), Timeline(travel), rules, seed=seed, partitions=partitions, **options)

    return plan_


def assert_has_kept_moving(campaign):
    assert campaign.violations[:3] == []
    assert campaign.failures == []
    assert sorted(campaign.sent.elements()) == list(range(campaign.size))


@pytest.mark.parametrize("trouble", TROUBLES)
@pytest.mark.parametrize("layers", [*SINGLES, *(pytest.param(pair, marks=pytest.mark.ci) for pair in PAIRS)])
def test_limits_are_used_but_never_exceeded_and_every_job_succeeds(plan, layers, trouble):
    assert_has_kept_moving(plan(layers).run(SIZE, trouble))


@pytest.mark.ci
@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("trouble", [slow_neighbours, pause])
@pytest.mark.parametrize("layers", ["fixed", "rolling", "fixed+lock", "semaphore+rolling"])
def test_a_backlog_keeps_moving_on_every_store(plan, layers, trouble):
    assert_has_kept_moving(plan(layers, seed=1).run(SIZE, trouble))


@pytest.mark.ci
@pytest.mark.parametrize(("layers", "trouble"), [*product(SINGLES, TROUBLES), *product(PAIRS, [pause])])
def test_fetches_per_job_do_not_grow_at_ten_times_the_backlog(plan, layers, trouble):
    small, large = (plan(layers, seed=2).run(size, trouble) for size in (SIZE, 10 * SIZE))

    assert_has_kept_moving(large)
    # The first jobs never wait, and are up to a third of the small backlog.
    assert large.fetches_per_job < 1.5 * small.fetches_per_job


@pytest.mark.parametrize("layers", ["fixed", "rolling"])
def test_with_busy_workers_a_rate_limited_job_takes_about_two_fetches(plan, layers):
    assert plan(layers).run(100, overload).fetches_per_job < 2.2


@pytest.mark.parametrize("layers", ["circuit", "circuit+fixed", "circuit+semaphore"])
def test_an_open_circuit_spreads_its_test_calls_over_the_backlog(plan, layers):
    campaign = plan(layers).run(SIZE, partial(outage, seconds=200))

    assert_has_kept_moving(campaign)


def test_the_head_start_of_untried_jobs_does_not_push_a_job_past_its_deadline(plan):
    campaign = plan("circuit", retry_until=Circuit.seconds + 0.9).run(3, outage)

    assert_has_kept_moving(campaign)


@pytest.mark.parametrize(("layers", "waits"), [("fixed", True), ("lock", True), ("semaphore+fixed", False)])
def test_an_unrelated_job_waits_for_one_fetch_of_a_campaign_without_an_outer_concurrency_limit(plan, layers, waits):
    campaign = plan(layers).run(SIZE, lambda campaign: campaign.jobs.dispatch(campaign.neighbour(0)))

    assert campaign.fetched.index("neighbour") == pytest.approx(SIZE if waits else 0, abs=2 * WORKERS)


def test_an_open_circuit_fetches_its_backlog_once_per_period(plan):
    campaign = plan("circuit").run(100, partial(outage, seconds=5 * Circuit.seconds))

    assert campaign.fetches_per_job == pytest.approx(5 + 1, abs=1)


def test_retry_until_makes_the_jobs_of_a_lock_poll_and_expires_does_not(plan):
    polling = plan("lock", retry_until=DAY).run(SIZE, no_trouble)
    in_line = plan("lock", expires=DAY).run(SIZE, no_trouble)

    assert_has_kept_moving(polling)
    assert in_line.fetches_per_job < 2.5 < polling.fetches_per_job
