"""Rate limit turns: no sequence of events exceeds a limit, and every store computes the same turns."""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from unittest import mock

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from flask_jobs import clock
from flask_jobs.driver.locks import Granted, Turn
from flask_jobs.driver.rate_limits import SEEN_AT_ONCE, Line, Quota, earliest
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.memory.lock_backend import MemoryLockBackend
from flask_jobs.drivers.redis.driver import RedisDriver
from tests.support.servers import own_prefix, required_redis
from tests.support.stores import QUEUED, STORES, on

EPOCH = 1_700_000_000.0
OWNERS = "abcdefgh"

quotas = st.lists(
    st.builds(
        Quota,
        key=st.sampled_from("xyz"),
        amount=st.integers(1, 3),
        length=st.sampled_from([0.1, 0.3, 1.0, 7.0]),
        span=st.sampled_from([1, 1, 2, 4]),
    ),
    min_size=1,
    max_size=3,
    unique_by=lambda quota: quota.key,
)

steps = st.lists(
    st.one_of(
        st.tuples(st.just("book"), st.sampled_from(OWNERS)),
        st.tuples(st.just("book some"), st.sampled_from(OWNERS)),
        st.tuples(st.just("look"), st.sampled_from(OWNERS)),
        st.tuples(st.just("come in time"), st.sampled_from(OWNERS)),
        st.tuples(st.just("give back"), st.sampled_from(OWNERS)),
        st.tuples(st.just("unused"), st.sampled_from(OWNERS)),
        st.tuples(st.just("wait"), st.sampled_from([0.05, 0.1, 0.3, 1.0, 3.5])),
    ),
    max_size=40,
)


class Simulation:
    """Sends the same calls to several stores that share one clock."""

    def __init__(self, stores, limits, run=0):
        self.stores = stores
        self.limits = limits
        self.now = EPOCH
        self.run = run
        self.starts = []
        self.turns = {}
        self.granted = {}

    def call_all(self, call):
        with mock.patch.object(clock, "now", return_value=self.now):
            results = [call(store) for store in self.stores]
        assert all(result == results[0] for result in results), results
        return results[0]

    def book(self, owner, *, ahead=True, some=False):
        limits = self.limits[:1] if some else self.limits
        name = "some" if some else "all"
        keyed = [Quota(f"{self.run}{quota.key}", quota.amount, quota.length, quota.span) for quota in limits]
        result = self.call_all(lambda store: store.book(keyed, owner=f"{self.run}{owner}", name=name, ahead=ahead))
        if isinstance(result, Granted):
            self.starts.append((self.now, limits))
            self.granted[owner] = result.places
            self.turns.pop((owner, name), None)
        elif ahead:
            self.turns[owner, name] = result
        return result

    def give_back(self, store, owner):
        """Discard the result: stores sweep at different times, so some may already have dropped expired turns."""
        store.give_back(f"{self.run}{owner}")

    def take(self, step):
        match step:
            case ("book", owner):
                self.book(owner)
            case ("book some", owner):
                self.book(owner, some=True)
            case ("look", owner):
                if (owner, "all") not in self.turns:
                    self.book(owner, ahead=False)
            case ("come in time", owner):
                turn = self.turns.get((owner, "all"))
                if turn is not None and turn.at >= self.now:
                    self.advance_to(turn.at + 1e-4)
                    assert isinstance(self.book(owner), Granted)
            case ("give back", owner):
                self.call_all(lambda store: self.give_back(store, owner))
                self.turns = {key: turn for key, turn in self.turns.items() if key[0] != owner}
            case ("unused", owner):
                places = self.granted.pop(owner, None)
                if places is not None:
                    self.call_all(lambda store: store.give_back("no owner", places))
                    number = next(
                        at
                        for at, (start, limits) in reversed(list(enumerate(self.starts)))
                        if len(limits) == len(places)
                        and all(place.quota.slice_at(start) == place.number for place in places)
                    )
                    del self.starts[number]
            case ("wait", seconds):
                self.advance_to(self.now + seconds)

    def advance_to(self, timestamp):
        """Stop comparing stores once a turn of a rolling window is missed, and continue with the last store.

        A missed turn is returned to its quota unless the store has already swept it. Both are within the limit.
        """
        self.now = timestamp
        is_missed = any(
            quota.slice_at(turn.at) < quota.slice_at(timestamp) for turn in self.turns.values() for quota in self.limits
        )
        if is_missed and any(quota.span > 1 for quota in self.limits):
            self.stores = self.stores[-1:]

    def check(self):
        """Assert that no window of consecutive slices had more starts than its quota allows."""
        for place, quota in enumerate(self.limits):
            counts = Counter(quota.slice_at(start) for start, limits in self.starts if place < len(limits))
            for first in counts:
                assert sum(counts[first + at] for at in range(quota.span)) <= quota.amount


@given(limits=quotas, taken=steps)
@settings(max_examples=150, deadline=None)
def test_limits_are_never_exceeded_and_reserved_slots_are_honored(limits, taken):
    simulation = Simulation([MemoryLockBackend(now=lambda: clock.now())], limits)

    for step in taken:
        simulation.take(step)

    simulation.check()


@pytest.fixture(scope="module")
def runs():
    return iter(range(1_000_000))


@pytest.fixture(scope="module")
def redis_store():
    url = required_redis()
    with own_prefix(url) as prefix:
        driver = RedisDriver(url, prefix=prefix, connection="redis", clock="local")
        yield driver.store
        driver.close()


@pytest.fixture(scope="module")
def sqlite_store(tmp_path_factory):
    engine = open_engine(f"sqlite:///{tmp_path_factory.mktemp('turns') / 'jobs.sqlite'}")
    driver = DatabaseDriver(engine, clock="local")
    driver.prepare()
    yield driver.store
    driver.close()


@given(limits=quotas, taken=steps)
@example(limits=[Quota("x", 1, 1.0, 4)], taken=[("book", "a"), ("book", "b"), ("wait", 7.0), ("book", "b")])
@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_redis_store_behaves_like_the_memory_store(redis_store, runs, limits, taken):
    simulation = Simulation([MemoryLockBackend(now=lambda: clock.now()), redis_store], limits, next(runs))

    for step in taken:
        simulation.take(step)

    simulation.check()


@given(limits=quotas, taken=steps)
@settings(max_examples=20, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_sql_store_behaves_like_the_memory_store(sqlite_store, runs, limits, taken):
    simulation = Simulation([MemoryLockBackend(now=lambda: clock.now()), sqlite_store], limits, next(runs))

    for step in taken:
        simulation.take(step)

    simulation.check()


@given(
    amount=st.integers(1, 3),
    span=st.integers(1, 5),
    length=st.sampled_from([0.1, 0.3, 1.0]),
    taken=st.lists(st.integers(0, 30), max_size=60),
    offset=st.floats(0, 0.999),
)
@settings(max_examples=150, deadline=None)
def test_search_finds_the_earliest_free_slice(amount, span, length, taken, offset):
    quota = Quota("k", amount, length, span)
    first = quota.slice_at(EPOCH)
    now = quota.begin(first) + offset * length
    counts = defaultdict(int)
    for number in taken:
        counts[first + number] += 1

    found = earliest(
        now, [Line(quota, now, lambda low, high: {n: counts[n] for n in range(low, high + 1)}, last=first + 30)]
    )

    def has_room(number):
        return all(
            sum(counts[start + at] for at in range(span)) < amount for start in range(number - span + 1, number + 1)
        )

    current = quota.slice_at(now)
    expected = next(number for number in range(current, current + 60) if has_room(number))
    assert found.at == (now if expected == current else quota.begin(expected))


@given(st.floats(0, 1e10), st.sampled_from([0.01, 0.1, 0.3, 1.0, 6.0, 8_640.0, 86_400.0]))
def test_timestamp_lies_within_its_slice(timestamp, length):
    quota = Quota("k", 1, length)

    number = quota.slice_at(timestamp)

    assert quota.begin(number) <= timestamp < quota.begin(number + 1)
    assert quota.slice_at(quota.begin(number)) == number


def test_search_cost_is_independent_of_the_number_of_reserved_slots():
    store, now = MemoryLockBackend(now=lambda: EPOCH), EPOCH
    quota = Quota("k", 1, 1.0)
    read = []

    turns = [store.book([quota], owner=str(number), name="n") for number in range(2_000)]
    line = Line(
        quota,
        now,
        lambda low, high: (read.append(high - low), dict.fromkeys(range(low, high + 1), 1))[1],
        last=quota.slice_at(EPOCH) + 2_000,
    )
    found = earliest(now, [line])

    assert [turn.at - EPOCH for turn in turns[1:] if isinstance(turn, Turn)] == list(range(1, 2_000))
    assert len(read) <= 3
    assert max(read) <= 2 * SEEN_AT_ONCE
    assert found.at == EPOCH + 2_001


@on(*QUEUED)
def test_refunds_do_not_thin_out_the_end_of_a_long_backlog(shop):
    store, quotas = shop.driver().store, [Quota("k", 2, 1.0)]
    granted, *_, last = [store.book(quotas, owner=str(number), name="n") for number in range(2 * SEEN_AT_ONCE + 10)]

    for number in range(6):
        store.give_back(None, granted.places)
        store.book(quotas, owner="takes the refund", name="n")
        turn = store.book(quotas, owner=f"new {number}", name="n")

    assert turn.at == last.at + 3


@on(*STORES)
@pytest.mark.parametrize("seed", range(3))
def test_late_jobs_get_the_same_answers_from_every_store(shop, travel, seed):
    rng, stores = random.Random(seed), [MemoryLockBackend(), shop.driver().store]
    travel(60 - clock.now() % 60)
    limits = [Quota("fixed", 3, 1.0), Quota("rolling", 6, 0.25, 11), Quota("long", 15, 10.0)][: seed + 1]
    agenda = [(clock.now() + rng.uniform(0, 8), str(number), "book") for number in range(40)]

    while agenda:
        at, owner, verb = agenda.pop(agenda.index(min(agenda)))
        travel(max(0, at - clock.now()) + rng.choices([0.003, 0.4, 4], [80, 18, 2])[0])
        expected, result = (getattr(store, verb)(limits, owner=owner, name="n") for store in stores)
        assert result == expected
        if isinstance(result, Turn):
            agenda.append((result.at, owner, "claim"))
