"""The connection is cut at every command: no link is lost or duplicated, no member miscounted, no key leaked."""

import datetime as dt
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import time_machine

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After
from flask_jobs.driver.pushes import Pushed
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import ConnectionLost, Stored
from flask_jobs.testing.contract.batches import CALLBACKS, batch, member
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import fail, pop, pop_one, release, room_for, until
from flask_jobs.testing.contract.unique_keys import digest, keyed

NAMES = ["shop.send-invoice", *CALLBACKS.values()]

both_cuts = pytest.mark.parametrize("cut", ["cut_before", "drop_reply"])


@pytest.fixture
def proxied(open_driver, proxy):
    return open_driver(proxy.url)


class Worker:
    """Runs jobs one at a time like a real worker: it retries interrupted settlements and recovers interrupted pops."""

    def __init__(self, driver, settle=Ack):
        self.driver = driver
        self.settle = settle
        self.ran = []
        self.followed = []

    def drain(self, *queues):
        done = ()
        while True:
            popped = self.exchange(done, queues)
            if not popped.reservations:
                return
            self.ran += [held.envelope for held in popped.reservations]
            done = [self.settle(held) for held in popped.reservations]

    def exchange(self, done, queues):
        while True:
            token = new_id()
            try:
                exchange = self.driver.exchange(done, queues, token, room_for(1))
            except ConnectionLost:
                assert self.with_retries(self.driver.settle, done).stale == ()
                self.with_retries(self.driver.recover, token)
                done = ()
            else:
                assert exchange.stale == ()
                self.followed += exchange.settled.followed
                return exchange.popped

    def with_retries(self, step, *arguments):
        while True:
            try:
                return step(*arguments)
            except ConnectionLost:
                continue


@both_cuts
@pytest.mark.parametrize("number", range(6))
def test_an_interrupted_chain_runs_each_link_once_and_in_order(driver, proxied, proxy, cut, number):
    plan = chain(4)
    driver.push_chain(plan)
    getattr(proxy, cut)(number)
    worker = Worker(proxied)

    worker.drain("default")

    assert worker.ran == [link.envelope for link in plan.links]
    assert driver.chain(plan.id) is None
    assert driver.size("default") == Sizes()
    assert proxy.cuts_made == (1 if number < 5 else 0)


@both_cuts
@pytest.mark.parametrize("number", range(4))
def test_an_interrupted_failure_runs_the_catch_job_once_and_a_retry_resumes_the_chain(
    driver, proxied, proxy, cut, number
):
    plan = chain(3)
    driver.push_chain(plan)
    driver.settle([Ack(pop_one(driver))])
    held = pop_one(driver)
    getattr(proxy, cut)(number)
    worker = Worker(proxied)

    worker.with_retries(proxied.settle, [fail(held)])
    caught = pop_one(driver)
    worker.with_retries(proxied.settle, [Ack(caught)])
    worker.with_retries(proxied.retry, held.envelope.id, again := new_id())
    worker.drain("default")

    assert plan.catch is not None
    assert caught.envelope == plan.catch.envelope
    assert [job.id for job in worker.ran] == [again, plan.links[2].envelope.id]
    assert driver.chain(plan.id) is None
    assert driver.count_failed() == 0


@both_cuts
def test_an_interrupted_chain_push_stores_all_or_nothing_and_can_be_retried(driver, proxied, proxy, cut):
    plan = chain(3)
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost) as lost:
        proxied.push_chain(plan)
    between = driver.chain(plan.id)
    result = proxied.push_chain(plan)

    assert lost.value.stored is Stored.UNKNOWN
    assert (between is None) == (cut == "cut_before")
    assert result == Pushed(plan.links[0].envelope.id, stored=cut == "cut_before")
    assert driver.size("default") == Sizes(ready=1)
    assert len(driver.chain(plan.id).waiting) == 2


@both_cuts
def test_retrying_an_interrupted_unique_push_leaks_no_key_and_is_not_treated_as_a_duplicate(
    driver, proxied, proxy, cut
):
    unique = keyed()
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        proxied.push([unique])
    holder, stored = driver.holder(digest(unique)), driver.find(unique.envelope.id)
    (result,) = proxied.push([unique])

    assert (holder is None) == (stored is None) == (cut == "cut_before")
    assert result == Pushed(unique.envelope.id, stored=cut == "cut_before")
    assert driver.size("default") == Sizes(ready=1)


@both_cuts
@pytest.mark.parametrize("end", [Ack, fail])
def test_an_interrupted_settlement_frees_the_unique_key_only_if_it_removes_the_job(driver, proxied, proxy, cut, end):
    unique = keyed()
    driver.push([unique])
    held = pop_one(driver)
    getattr(proxy, cut)(0)

    with pytest.raises(ConnectionLost):
        proxied.settle([end(held)])
    holder, stored = driver.holder(digest(unique)), driver.find(unique.envelope.id)
    driver.push([following := keyed()] if holder is None else [])
    settled = proxied.settle([end(held)])

    assert (holder is None) == (stored is None) == (cut == "drop_reply")
    assert settled.stale == ()
    assert driver.holder(digest(unique)) == (None if holder else following.envelope.id)


@both_cuts
def test_an_interrupted_retry_acquires_the_key_once(driver, proxied, proxy, cut):
    unique = keyed()
    driver.push([unique])
    driver.settle([fail(pop_one(driver))])
    getattr(proxy, cut)(0)
    new = new_id()

    with pytest.raises(ConnectionLost):
        proxied.retry(unique.envelope.id, new)
    between = driver.holder(digest(unique))
    proxied.retry(unique.envelope.id, new)

    assert between == (None if cut == "cut_before" else new)
    assert driver.holder(digest(unique)) == new
    assert driver.size("default") == Sizes(ready=1)


def test_the_job_of_a_killed_worker_keeps_its_unique_key_until_the_job_fails(open_driver):
    driver = open_driver(retry_after=0.05)
    unique = keyed()
    driver.push([unique])
    pop(driver)
    duplicates = []

    def try_reclaim():
        duplicates.extend(driver.push([keyed()]))
        popped = pop(driver).reservations
        return popped[0] if popped else None

    held = []
    until(lambda: bool(held.append(try_reclaim()) or held[-1]))
    driver.settle([fail(held[-1])])

    assert {result.holder for result in duplicates} == {unique.envelope.id}
    assert held[-1].attempt == 2
    assert driver.push([again := keyed()]) == [Pushed(again.envelope.id)]


@both_cuts
@pytest.mark.parametrize("number", range(6))
def test_an_interrupted_batch_counts_each_member_and_runs_each_callback_once(driver, proxied, proxy, cut, number):
    plan = batch(4)
    driver.push_batch(plan)
    getattr(proxy, cut)(number)
    worker = Worker(proxied)

    worker.drain("default")

    callback_worker = Worker(driver)
    callback_worker.drain("callbacks")
    stored = driver.batch(plan.id)
    assert [job.id for job in worker.ran] == [push.envelope.id for push in plan.members]
    assert (stored.total, stored.done, stored.pending) == (4, 4, 0)
    assert [job.name for job in callback_worker.ran] == ["shop.then", "shop.finally"]


@both_cuts
@pytest.mark.parametrize("number", range(3))
def test_an_interrupted_batch_push_triggers_no_callback_until_it_is_retried(driver, proxied, proxy, cut, number):
    plan = batch(2_050)
    reached = number if cut == "cut_before" else number + 1
    getattr(proxy, cut)(number)

    with pytest.raises(ConnectionLost) as lost:
        proxied.push_batch(plan)
    between = driver.batch(plan.id)
    worker = Worker(driver, settle=Ack)
    _run_all(driver, "default")
    called_too_early = driver.size("callbacks").ready if reached < 3 else 0
    results = proxied.push_batch(plan)
    again = proxied.push_batch(plan)
    _run_all(driver, "default")

    worker.drain("callbacks")
    stored = driver.batch(plan.id)
    assert getattr(lost.value, "__notes__", []) == (
        [f"{number * 1_000} of 2050 jobs were stored before the error."] if number else []
    )
    assert (between is None) == (reached == 0)
    assert between is None or (between.is_whole, between.total) == (reached == 3, min(2_050, reached * 1_000))
    assert called_too_early == 0
    assert sum(result.stored for result in results) == 2_050 - min(2_050, reached * 1_000)
    assert not any(result.stored for result in again)
    assert (stored.total, stored.done, stored.is_whole) == (2_050, 2_050, True)
    assert [job.name for job in worker.ran] == ["shop.then", "shop.finally"]


def test_a_partially_pushed_batch_finishes_when_it_is_cancelled(driver, proxied, proxy):
    plan = batch(1_500)
    proxy.cut_before(1)
    with pytest.raises(ConnectionLost):
        proxied.push_batch(plan)
    _run_all(driver, "default")

    cancelled = driver.cancel_batch(plan.id)
    repeated = driver.push_batch(plan)
    worker = Worker(driver)
    worker.drain("callbacks")

    stored = driver.batch(plan.id)
    assert cancelled
    assert not any(result.stored for result in repeated)
    assert (stored.total, stored.done, stored.is_whole) == (1_000, 1_000, True)
    assert [job.name for job in worker.ran] == ["shop.finally"]
    assert driver.prune_batches(older_than=0.0) == 1


@both_cuts
def test_a_batch_stays_open_until_the_last_chunk_of_members_is_added(driver, proxied, proxy, cut):
    plan = batch(1)
    driver.push_batch(plan)
    more = [member(plan.id) for _ in range(1_500)]
    getattr(proxy, cut)(0 if cut == "drop_reply" else 1)

    with pytest.raises(ConnectionLost):
        proxied.add_to_batch(plan.id, more)
    _run_all(driver, "default")
    between = driver.batch(plan.id)
    results = proxied.add_to_batch(plan.id, more)
    _run_all(driver, "default")

    stored = driver.batch(plan.id)
    assert (between.total, between.done, between.is_whole, between.finished_at) == (1_001, 1_001, False, None)
    assert sum(result.stored for result in results) == 500
    assert (stored.total, stored.done, stored.is_whole) == (1_501, 1_501, True)
    assert stored.finished_at is not None
    assert driver.size("callbacks") == Sizes(ready=2)


@pytest.mark.parametrize("end", [Ack, fail])
def test_a_batch_stays_open_after_an_interrupted_add_until_the_adding_member_finishes(driver, proxied, proxy, end):
    plan = batch(1, allow_failures=True)
    driver.push_batch(plan)
    adding = pop_one(driver)
    proxy.cut_before(1)

    with pytest.raises(ConnectionLost):
        proxied.add_to_batch(plan.id, [member(plan.id) for _ in range(1_500)], by=adding.envelope.id)
    _run_all(driver, "default")
    between = driver.batch(plan.id)
    driver.settle([end(adding)])

    stored = driver.batch(plan.id)
    assert (between.total, between.done, between.is_whole, between.finished_at) == (1_001, 1_000, False, None)
    assert (stored.total, stored.pending, stored.is_whole) == (1_001, 0, True)
    assert stored.finished_at is not None
    assert driver.size("callbacks") == Sizes(ready=2)


def test_a_batch_can_finish_after_a_job_retries_an_interrupted_add(driver, proxied, proxy):
    plan = batch(1)
    driver.push_batch(plan)
    proxy.cut_before(1)
    with pytest.raises(ConnectionLost):
        proxied.add_to_batch(plan.id, [member(plan.id) for _ in range(1_500)], by="a job of no batch")

    driver.add_to_batch(plan.id, [member(plan.id) for _ in range(1_500)], by="a job of no batch")
    before = driver.batch(plan.id)
    _run_all(driver, "default")

    assert (before.total, before.is_whole, before.finished_at) == (2_501, True, None)
    assert driver.batch(plan.id).finished_at is not None
    assert driver.size("callbacks") == Sizes(ready=2)


def test_an_interrupted_add_from_outside_a_job_keeps_the_batch_open_for_one_lease(open_driver, proxy):
    with time_machine.travel(dt.datetime.now(dt.UTC), tick=False) as traveller:
        driver, proxied = open_driver(clock="local"), open_driver(proxy.url, clock="local")
        plan = batch(1)
        driver.push_batch(plan)
        proxy.cut_before(1)
        with pytest.raises(ConnectionLost):
            proxied.add_to_batch(plan.id, [member(plan.id) for _ in range(1_500)])
        _run_all(driver, "default")

        traveller.shift(59)
        early = driver.batch(plan.id)
        traveller.shift(2)
        (stored,) = driver.batches()

    assert (early.is_whole, early.finished_at) == (False, None)
    assert (stored.total, stored.done, stored.is_whole) == (1_001, 1_001, True)
    assert stored.finished_at is not None
    assert driver.size("callbacks") == Sizes(ready=2)


def test_retrying_an_add_counts_a_member_skipped_as_a_duplicate_only_once(driver, proxied, proxy):
    driver.push([keyed()])
    plan = batch(1)
    driver.push_batch(plan)
    held = member(plan.id, key=keyed().envelope.ties.key)
    proxy.drop_reply(0)

    with pytest.raises(ConnectionLost):
        proxied.add_to_batch(plan.id, [held])
    proxied.add_to_batch(plan.id, [held])

    stored = driver.batch(plan.id)
    assert (stored.total, stored.pending, stored.skipped) == (2, 1, 1)


@pytest.mark.release
def test_concurrent_workers_run_batch_callbacks_once_and_never_early(open_driver):
    rounds, size, workers = 12, 40, 8
    driver = open_driver()
    stopped = threading.Event()
    early, ran = [], []

    def work():
        worker, done = open_driver(), ()
        while not stopped.is_set():
            exchange = worker.exchange(done, ["callbacks", "default"], new_id(), room_for(3, names=NAMES))
            done = []
            for held in exchange.popped.reservations:
                ran.append(held.envelope)
                stored = driver.batch(held.envelope.ties.batch)
                if held.envelope.ties.is_callback:
                    early.extend([stored] if stored.pending or not stored.is_whole else [])
                    driver.prune_batches(older_than=0.0)
                done.append(Ack(held, skipped=held.envelope.id.endswith("0")))
        worker.settle(done)

    plans = [batch(size) for _ in range(rounds)]
    with ThreadPoolExecutor(workers) as pool:
        working = [pool.submit(work) for _ in range(workers)]
        try:
            for plan in plans:
                driver.push_batch(plan)
            until(lambda: len(ran) >= rounds * (size + 2), within=60.0)
        finally:
            stopped.set()
        for one in working:
            one.result(timeout=60)

    assert early == []
    assert sorted(job.id for job in ran) == sorted(
        push.envelope.id
        for plan in plans
        for push in [*plan.members, *[plan.callbacks[role] for role in plan.callbacks if role.value != "catch"]]
    )
    driver.prune_batches(older_than=0.0)
    assert driver.batches() == []


def test_the_last_member_can_extend_a_batch_but_later_additions_are_rejected(driver):
    plan = batch(1)
    driver.push_batch(plan)
    last = pop_one(driver)

    added = driver.add_to_batch(plan.id, [member(plan.id)])
    after_the_last = driver.settle([Ack(last)]).followed
    driver.settle([Ack(pop_one(driver))])
    callback = pop_one(driver, "callbacks")
    late = driver.add_to_batch(plan.id, [member(plan.id)])
    driver.settle([release(callback, After(0.0))])

    assert added is not None
    assert after_the_last == ()
    assert callback.envelope.name == "shop.then"
    assert late is None
    assert driver.batch(plan.id).callbacks == 2
    assert driver.prune_batches(older_than=0.0) == 0


def _run_all(driver, queue):
    while popped := pop(driver, queue, room=room_for(1_000)).reservations:
        assert driver.settle([Ack(held) for held in popped]).stale == ()
