"""Bursts of jobs neither block other clients for long nor starve other jobs. The full sizes are marked `volume`."""

import threading
import time

import pytest
import time_machine

from flask_jobs._internal.ids import new_id
from flask_jobs.driver import PORTION
from flask_jobs.driver.envelope import Ack, At, Envelope
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.testing.contract.support import id_list, pop, room_for

sizes = pytest.mark.parametrize("amount", [3_000, pytest.param(50_000, marks=pytest.mark.volume)])


def max_latency(amount):
    """Return how many seconds another client may be blocked. The small variants share the machine with other tests."""
    return 0.25 if amount >= 20_000 else 30.0


@pytest.fixture
def advance():
    """Advance the clock of drivers that were opened with `clock="local"`."""
    with time_machine.travel(time.time(), tick=True) as traveller:
        yield traveller.shift


class LatencyProbe:
    """Pings the server from another client, and records the maximum latency."""

    def __init__(self, client):
        self._client = client
        self._done = threading.Event()
        self.seconds = 0.0

    def __enter__(self):
        self._thread = threading.Thread(target=self._watch)
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._done.set()
        self._thread.join()

    def _watch(self):
        while not self._done.is_set():
            start = time.monotonic()
            self._client.ping()
            self.seconds = max(self.seconds, time.monotonic() - start)
            time.sleep(0.001)


def push_all(driver, amount, **options):
    ids = []
    for _ in range(0, amount, PORTION):
        pushes = [Push(Envelope(new_id(), "shop.mail", "default", "x" * 200), **options) for _ in range(PORTION)]
        ids += [result.id for result in driver.push(pushes)]
    return ids


def drain(driver, limit=50):
    room = room_for(limit, names=["shop.mail"])
    taken = []
    popped = pop(driver, room=room)
    while popped.reservations:
        taken += id_list(popped.reservations)
        exchange = driver.exchange([Ack(held) for held in popped.reservations], ["default"], new_id(), room)
        assert exchange.stale == ()
        popped = exchange.popped
    return taken


@sizes
def test_jobs_due_in_the_same_second_do_not_starve_other_jobs(open_driver, advance, client, amount):
    driver = open_driver(clock="local")
    with LatencyProbe(client) as other:
        ids = push_all(driver, amount, due=At(time.time() + 3_600))
        advance(3_601)
        fresh = push_all(driver, PORTION)

        first = drain_some(driver, 2 * PORTION)
        rest = drain(driver)

    assert len(set(fresh).intersection(first)) == PORTION
    assert sorted([*first, *rest]) == sorted([*ids, *fresh])
    assert driver.size("default") == Sizes()
    assert other.seconds < max_latency(amount)


def drain_some(driver, amount):
    taken = []
    while len(taken) < amount:
        reservations = pop(driver, room=room_for(50, names=["shop.mail"])).reservations
        taken += id_list(reservations)
        driver.settle([Ack(held) for held in reservations])
    return taken


@pytest.mark.parametrize("amount", [2_000, pytest.param(20_000, marks=pytest.mark.volume)])
def test_leases_that_expire_together_are_reclaimed_in_chunks(open_driver, advance, client, amount):
    holder = open_driver(retry_after=600.0, clock="local")
    ids = push_all(holder, amount)
    room = room_for(PORTION, names=["shop.mail"])
    while pop(holder, room=room).reservations:
        pass
    advance(601)

    with LatencyProbe(client) as other:
        worker = open_driver(retry_after=600.0, clock="local")
        taken = drain(worker)

    assert sorted(taken) == sorted(ids)
    assert worker.size("default") == Sizes()
    assert other.seconds < max_latency(amount)


@pytest.mark.parametrize("amount", [5_000, pytest.param(300_000, marks=pytest.mark.volume)])
@pytest.mark.alone  # compares the durations of pops
def test_many_delayed_jobs_do_not_slow_down_pops(driver, amount):
    def seconds_for(number):
        push_all(driver, number)
        start = time.monotonic()
        drain_some(driver, number)
        return time.monotonic() - start

    seconds_for(PORTION)
    before = min(seconds_for(PORTION) for _ in range(3))
    push_all(driver, amount, due=At(time.time() + 3_600))

    assert min(seconds_for(PORTION) for _ in range(3)) < 2 * before + 0.1


@pytest.mark.parametrize("per_millisecond", [20, 300])
def test_the_ids_of_finished_jobs_use_little_memory(driver, client, per_millisecond):
    def used():
        keys = client.scan_iter(match=f"{driver._keys.prefix}ended:*")
        return sum(client.memory_usage(key, samples=0) for key in keys)

    ids = [
        f"01a22be0-{n // per_millisecond:04x}-7{n % per_millisecond:03x}-8{n:03x}-{n * 65537:012x}"
        for n in range(4_000)
    ]
    for start in range(0, len(ids), PORTION):
        driver.push([Push(Envelope(id_, "shop.mail", "default", "x")) for id_ in ids[start : start + PORTION]])
    drain(driver)

    assert not any(result.stored for result in driver.push([Push(Envelope(id_, "a", "default", "x")) for id_ in ids]))
    assert used() / len(ids) < 36
