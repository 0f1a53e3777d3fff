"""A yield keeps a job's exclusive locks, a wait frees them, and checks need not count against a rate limit."""

import json
import logging

import pytest

from flask_jobs import ConcurrencyLimit, FailJob, Limit, RateLimited, ReleaseJob, WithoutOverlapping, current_job
from flask_jobs.driver.locks import Held, Holder, Store
from flask_jobs.driver.stored import State
from flask_jobs.errors import ConnectionLost
from flask_jobs.execution.inline import InlineWorker
from flask_jobs.middleware import kept_locks
from tests.chaos.stores import held_locks
from tests.support.apps import note
from tests.support.stores import QUEUED, command, drain, on

LOCK = WithoutOverlapping("account", shared=True)
OTHER_KIND = ConcurrencyLimit("account", 1, shared=True)
OTHER_KEY = WithoutOverlapping("a key that is hashed", shared=True)
IN_ORDER = ["read", "write", "rival"]


class Raises:
    """Raises an error instead of resuming a job, a number of times."""

    def __init__(self, error, times=1):
        self._errors = [error] * times

    def handle(self, job, call_next):
        if self._errors and current_job.is_resumed:
            raise self._errors.pop()
        call_next()


@pytest.fixture
def layers():
    """The middleware of `update`. Changing it simulates a deploy."""
    return [LOCK]


@pytest.fixture
def update(jobs, layers, use_half_the_timeout):
    """A job that yields between its two steps."""

    @jobs.task("update", middleware=lambda: layers, backoff=0)
    def update_():
        current_job.step("read", lambda: note("read") or use_half_the_timeout())
        current_job.step("write", note, "write")

    return update_()


@pytest.fixture
def start(jobs, update):
    """Runs `update` until it has yielded, and returns its id."""

    def start_():
        job = jobs.dispatch(update)
        jobs.work_one().assert_released(0)
        return job.id

    return start_


@pytest.fixture
def warnings(caplog):
    source = ("flask_jobs.records.writer", logging.WARNING)
    return lambda: [each.getMessage() for each in caplog.records if (each.name, each.levelno) == source]


def rival(jobs, lock=LOCK):
    return jobs.task("rival", middleware=[lock])(lambda: note("rival"))()


def try_rival(jobs, lock=LOCK):
    jobs.dispatch(rival(jobs, lock), queue="other")
    return jobs.work_one("other")


def finish(jobs, blocked):
    """Resume the yielded job, then run the job that it has blocked."""
    drain(jobs)
    jobs.run_now(blocked.id)
    jobs.work_one("other").assert_done()


@on(*QUEUED)
@pytest.mark.parametrize("lock", [LOCK, OTHER_KIND, LOCK.in_store("memory")], ids=["overlap", "limit", "other store"])
def test_no_job_runs_between_the_steps_of_a_job_that_yields(shop, jobs, layers, start, warnings, lock):
    layers[:] = [lock]
    start()

    finish(jobs, try_rival(jobs, lock))

    assert (shop.noted, warnings(), shop.driver().store.holds()) == (IN_ORDER, [], [])


@pytest.mark.parametrize("lock", [LOCK, OTHER_KEY])
def test_nested_locks_are_all_kept(shop, jobs, layers, start, warnings, lock):
    layers += [OTHER_KIND, OTHER_KEY]
    start()

    finish(jobs, try_rival(jobs, lock))

    assert (shop.noted, warnings(), shop.driver().store.holds()) == (IN_ORDER, [], [])


def test_a_deploy_can_change_the_kind_of_a_kept_lock(shop, jobs, layers, start, warnings):
    start()
    layers[:] = [OTHER_KIND]

    finish(jobs, try_rival(jobs))

    assert (shop.noted, warnings()) == (IN_ORDER, [])


def test_a_yield_frees_the_slot_of_a_semaphore(shop, jobs, layers, start, warnings):
    layers[:] = [ConcurrencyLimit("account", 2)]
    start()

    assert shop.driver().store.holds() == []
    jobs.work_one().assert_done()
    assert warnings() == []


@pytest.mark.parametrize("position", [0, 1], ids=["outer", "inner"])
def test_a_job_keeps_its_lock_while_middleware_delays_it(shop, jobs, layers, start, warnings, position):
    layers.insert(position, Raises(ReleaseJob()))
    start()
    jobs.work_one().assert_released()

    finish(jobs, try_rival(jobs))

    assert (shop.noted, warnings()) == (IN_ORDER, [])


@pytest.mark.parametrize(("position", "times"), [(1, 1), (0, 21)], ids=["inner", "beyond its history"])
def test_a_delayed_job_loses_its_lock_after_ten_minutes(jobs, layers, start, travel, warnings, position, times):
    layers.insert(position, Raises(ReleaseJob(), times))
    start()
    travel(400)
    for _ in range(times):
        jobs.work_one().assert_released()
    travel(300)

    try_rival(jobs).assert_done()
    jobs.work_one().assert_done()

    (warning,) = warnings()
    assert "did not keep its lock" in warning


@on(*QUEUED)
@pytest.mark.parametrize("action", ["cancel", "stop"])
def test_the_chaos_check_accepts_a_kept_lock_only_if_its_job_was_removed(shop, jobs, start, action):
    getattr(jobs, action)(job_id := start())
    drain(jobs)
    store, keys = shop.driver().store, ["overlap/account"]

    assert held_locks(store, keys, removed=()) == [f"overlap/account by {job_id}/yielded"]
    assert held_locks(store, keys, removed={job_id}) == []
    assert store.holds() == []


@on(*QUEUED)
def test_the_lock_of_a_cancelled_job_blocks_nobody(shop, jobs, start):
    jobs.cancel(start())

    try_rival(jobs).assert_done()
    assert shop.driver().store.holds() == []


@pytest.mark.parametrize("deployed", [list, lambda: [Raises(FailJob("no")), LOCK]], ids=["removed", "failed"])
def test_a_job_that_ends_without_reaching_its_lock_blocks_nobody(jobs, layers, start, deployed):
    start()
    layers[:] = deployed()
    drain(jobs)

    try_rival(jobs).assert_done()


def test_a_job_that_inner_middleware_fails_frees_its_lock(shop, jobs, layers, start):
    layers.append(Raises(FailJob("no")))
    start()

    jobs.work_one().assert_failed()

    assert shop.driver().store.holds() == []


def test_a_holder_on_another_connection_is_not_taken_for_ended(open_shop, tmp_path, use_half_the_timeout):
    connections = {name: {"driver": "database", "url": f"sqlite:///{tmp_path}/{name}.db"} for name in ("one", "two")}
    shop = open_shop("flask_sqlalchemy", JOBS_CONNECTIONS=connections, JOBS_DEFAULT="one", JOBS_STORE="one")

    @shop.jobs.task("update", middleware=[LOCK], connection="two")
    def update():
        current_job.step("read", use_half_the_timeout)
        current_job.step("write", note, "write")

    with shop.context():
        for name in connections:
            shop.driver(name).prepare()
        shop.jobs.dispatch(update())
        shop.jobs.work_one(connection="two").assert_released(0)

        try_rival(shop.jobs).assert_released()
        shop.jobs.work_one(connection="two").assert_done()


@on("sqlite", "redis")
def test_a_lock_is_kept_if_the_worker_dies_before_it_releases_the_job(shop, jobs, update, travel, monkeypatch):
    jobs.dispatch(update)
    with monkeypatch.context() as patch:
        patch.setattr(InlineWorker, "settle", lambda *_: None)
        jobs.work_one()
    travel(100)

    finish(jobs, try_rival(jobs))

    assert shop.noted == IN_ORDER


@pytest.mark.parametrize("call", range(4))
def test_a_lock_is_kept_if_the_reply_to_a_hand_over_is_lost(shop, jobs, start, travel, monkeypatch, call):
    store, calls = shop.driver().store, iter(range(100))
    hand_over = store.hand_over

    def lose_reply(*arguments, seconds):
        result = hand_over(*arguments, seconds=seconds)
        if next(calls) == call:
            raise ConnectionLost("no reply")
        return result

    monkeypatch.setattr(store, "hand_over", lose_reply)
    start()
    if call >= 2:
        travel(jobs.work_one().delay + 1)

    assert len(store.holds()) == 2
    finish(jobs, try_rival(jobs))
    assert shop.noted == IN_ORDER


@on(*QUEUED)
@pytest.mark.usefixtures("running_clock")
def test_a_head_makes_way_for_the_holder_that_waits_behind_it(shop, jobs, start, monkeypatch):
    head = jobs.dispatch(rival(jobs), delay=3_600)
    holder = start()
    with monkeypatch.context() as patch:  # like a worker of 0.3.0, which blocks a job with its own kept lock
        patch.setattr(kept_locks, "find_kept_holder", lambda *_, **__: None)
        for _ in range(5):
            jobs.run_now(head)
            jobs.run_now(holder)
            jobs.work_one().assert_released()
    assert shop.driver().find(holder).state is State.WAITING

    for job in (head, holder, head):
        jobs.run_now(job)
        jobs.work_one()

    assert shop.noted == IN_ORDER


@pytest.mark.parametrize("key", ["overlap/account", "concurrency/account"])
def test_a_kept_lock_excludes_workers_that_take_only_one_key(shop, start, key):
    start()

    assert shop.driver().store.acquire(key, Holder("old", "receipt"), seconds=60) != Held()


def test_an_operator_can_list_and_free_a_kept_lock(shop, start):
    start()

    (lock,) = json.loads(command(shop, "locks", "--json"))["locks"]
    command(shop, "locks", "free", lock["key"], "--force")

    assert (lock["key"], shop.driver().store.holds()) == ("overlap/account", [])


def test_a_store_without_hand_over_frees_the_lock_with_a_warning(shop, jobs, start, warnings, monkeypatch):
    monkeypatch.setattr(type(shop.driver().store), "hand_over", Store.hand_over)
    start()

    try_rival(jobs).assert_done()
    jobs.work_one().assert_done()

    assert len(warnings()) == 1


def wait_and_check(jobs, layer, *, works=True):
    """Run a job up to its wait, and wake it five times."""

    @jobs.task("wait", middleware=[layer])
    def wait():
        if works:
            current_job.step("work", lambda: None)
        current_job.wait_until("paid", lambda: note("check") and False, timeout=3_600)

    job = jobs.dispatch(wait())
    for _ in range(6):
        jobs.run_now(job)
        jobs.work_one().assert_released()


@pytest.mark.parametrize(
    ("lock", "works", "count"),
    [(LOCK, True, 1), (LOCK, False, 0), (LOCK.free_during_waits(), True, 0), (ConcurrencyLimit("k", 2), True, 0)],
    ids=["half done", "no work yet", "intended", "semaphore"],
)
def test_a_wait_frees_the_lock_and_warns_if_that_may_be_a_mistake(shop, jobs, warnings, lock, works, count):
    wait_and_check(jobs, lock, works=works)

    assert shop.driver().store.holds() == []
    assert ["free_during_waits()" in each for each in warnings()] == [True] * count


@on(*QUEUED)
def test_five_checks_that_are_not_counted_cost_one_turn(shop, jobs, warnings):
    jobs.limiter("sms", lambda job: Limit.per_day(2).rolling())
    wait_and_check(jobs, RateLimited("sms", count_checks=False))
    other = rival(jobs, RateLimited("sms"))
    for _ in range(2):
        jobs.dispatch(other, queue="other")
        jobs.work_one("other")

    assert (shop.noted, warnings()) == (["check"] * 6 + ["rival"], [])


@pytest.mark.parametrize(("count_checks", "count"), [(None, 1), (True, 0)])
def test_checks_are_counted_otherwise_with_a_warning_if_unset(shop, jobs, warnings, count_checks, count):
    jobs.limiter("sms", lambda job: Limit.per_day(3).rolling())

    wait_and_check(jobs, RateLimited("sms", count_checks=count_checks))

    assert shop.noted == ["check"] * 3
    assert ["count_checks=False" in each for each in warnings()] == [True] * count
