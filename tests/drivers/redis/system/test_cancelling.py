"""Cancelling jobs in a long queue or partition blocks the server only briefly."""

import random

import pytest

from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.transitions import chunked
from flask_jobs.testing.contract.partitions import ids_of, partitioned
from flask_jobs.testing.contract.support import id_list, pop, room_for
from tests.drivers.redis.system.test_bursts import LatencyProbe, max_latency, push_all


@pytest.fixture
def redis_url(own_server):
    """The server's statistics must count only this test's commands."""
    return own_server.url


def count_calls(client, command):
    return client.info("commandstats").get(f"cmdstat_{command}", {"calls": 0})["calls"]


def push_partition(driver, amount):
    pushes = [partitioned() for _ in range(amount)]
    for chunk in chunked(pushes):
        driver.push(chunk)
    return ids_of(pushes)


def test_scattered_jobs_are_cancelled_by_several_scripts(driver, client):
    ids = push_all(driver, 24_000)
    scattered = [job_id for start in range(0, 24_000, 1_200) for job_id in (ids[start], ids[start + 1])]
    random.Random(7).shuffle(scattered)
    driver.cancel("unknown")  # loads the script
    client.config_resetstat()

    results = driver.cancel_many([*scattered, "unknown", scattered[0]])

    assert count_calls(client, "evalsha") > 1
    assert results == [True] * 40 + [False] * 2
    assert driver.size("default") == Sizes(ready=23_960)
    assert not any(map(driver.find, scattered))


def test_running_jobs_are_not_searched_for(driver, client):
    push_all(driver, 1_000)
    running = id_list(pop(driver, room=room_for(20, names=["shop.mail"])).reservations)
    client.config_resetstat()

    assert driver.cancel_many(running) == [False] * 20
    assert count_calls(client, "lpos") == 0


def test_a_page_may_have_more_jobs_than_lua_can_unpack(driver):
    push_all(driver, 9_000)

    assert len(driver.jobs("default", limit=9_000)) == 9_000


@pytest.mark.volume
@pytest.mark.parametrize("push", [push_all, push_partition])
@pytest.mark.parametrize("step", [-2, 1_501])
def test_other_clients_are_not_blocked(driver, client, push, step):
    amount = 150_000
    cancelled = push(driver, amount)[::step][:20_000]

    with LatencyProbe(client) as other:
        results = [result for chunk in chunked(cancelled) for result in driver.cancel_many(chunk)]

    assert all(results)
    assert other.seconds < max_latency(amount)
