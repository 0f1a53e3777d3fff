"""`WithoutOverlapping(key)` and `ConcurrencyLimit(key, 1)` are one lock, also for workers of earlier releases."""

import json
import threading
from functools import partial

import pytest

from flask_jobs import ConcurrencyLimit, WithoutOverlapping
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.locks import Held, Holder
from tests.support.apps import note
from tests.support.processes import wait_until
from tests.support.stores import STORES, on

KINDS = {
    "overlap": partial(WithoutOverlapping, shared=True),
    "concurrency": partial(ConcurrencyLimit, limit=1, shared=True),
}

SEMAPHORE = ConcurrencyLimit("account", 5, shared=True)

# A worker of an earlier release takes only the key that `lock_key` returns.
OLD_WORKER = Holder("0198f000-0000-7000-8000-000000000000", "receipt")

each_kind = pytest.mark.parametrize("kind", KINDS)


def register(shop, name, *layers, body=lambda: None, **options):
    def run():
        body()
        note(name)

    return shop.jobs.task(name, middleware=list(layers), max_attempts=1, **options)(run)


def run_another_worker(shop):
    other = threading.Thread(target=shop.worker(queues=("other",)).run)
    other.start()
    other.join()


def run_beside(shop, outer, inner):
    """Let another worker try a job with the `inner` middleware while one with the `outer` middleware runs."""
    shop.jobs.dispatch(register(shop, "inner", *inner, queue="other")())
    shop.jobs.dispatch(register(shop, "outer", *outer, body=partial(run_another_worker, shop))())
    shop.work()


def run_command(shop, *arguments):
    return json.loads(shop.app.test_cli_runner().invoke(jobs_cli, [*arguments, "--json"]).stdout)


def blocked_kinds(store, key="account"):
    """Return the kinds of lock that a worker of an earlier release could not take now."""
    blocked = []
    for kind in KINDS:
        if store.acquire(f"{kind}/{key}", OLD_WORKER, seconds=600) != Held():
            blocked.append(kind)
        store.release(f"{kind}/{key}", OLD_WORKER)
    return blocked


@pytest.mark.parametrize(("first", "second"), [("overlap", "concurrency"), ("concurrency", "overlap")])
@on(*STORES)
def test_the_two_kinds_exclude_each_other(shop, travel, first, second):
    run_beside(shop, [KINDS[first]("account")], [KINDS[second]("account")])
    travel(1)
    run_another_worker(shop)

    assert shop.noted == ["outer", "inner"]
    assert shop.driver().store.holds() == []


@each_kind
@pytest.mark.parametrize("connection", ["main", "other"])
def test_a_job_excludes_old_workers_of_both_kinds(shop, kind, connection):
    store, seen = shop.driver(connection).store, []
    job = register(
        shop, "job", KINDS[kind]("account", store=connection), body=lambda: seen.extend(blocked_kinds(store))
    )
    shop.jobs.dispatch(job())

    shop.work()

    assert (seen, blocked_kinds(store)) == ([*KINDS], [])


@each_kind
@pytest.mark.parametrize("old_kind", KINDS)
def test_an_old_worker_of_either_kind_blocks_a_job(shop, kind, old_kind):
    store = shop.driver().store
    store.acquire(f"{old_kind}/account", OLD_WORKER, seconds=600)
    shop.jobs.dispatch(register(shop, "job", KINDS[kind]("account"))())

    shop.work()

    assert shop.noted == []
    assert [hold.job_id for hold in store.holds() if not hold.key.startswith("next/")] == [OLD_WORKER.job_id]


@on(*STORES)
def test_a_job_does_not_block_itself(shop):
    layers = [*(build("account") for build in KINDS.values()), SEMAPHORE]
    pairs = [(outer, inner) for outer in layers for inner in layers]
    shop.jobs.dispatch_many(register(shop, f"job{number}", *pair)() for number, pair in enumerate(pairs))

    shop.work()

    assert len(shop.noted) == len(pairs)
    assert shop.driver().store.holds() == []


def test_a_job_with_the_same_key_in_two_stores_holds_both_locks(shop):
    stores, seen = [shop.driver(name).store for name in ("main", "other")], []
    layers = [KINDS["overlap"]("account", store=name) for name in ("main", "other")]
    shop.jobs.dispatch(register(shop, "job", *layers, body=lambda: seen.extend(map(blocked_kinds, stores)))())

    shop.work()

    assert seen == [[*KINDS], [*KINDS]]


@pytest.mark.parametrize("semaphore_first", [False, True])
@on(*STORES)
def test_a_higher_limit_with_the_same_key_is_a_separate_lock(shop, semaphore_first):
    layers = [[SEMAPHORE], [KINDS["overlap"]("account")]]

    run_beside(shop, *(layers if semaphore_first else reversed(layers)))

    assert shop.noted == ["inner", "outer"]


def test_jobs_with_both_a_higher_limit_and_an_exclusive_lock_do_not_overlap(shop):
    layers = [SEMAPHORE, KINDS["overlap"]("account")]

    run_beside(shop, layers, layers)

    assert shop.noted == ["outer"]


@on(*STORES)
def test_a_busy_line_wakes_a_blocked_job_of_the_other_kind(shop, travel):
    def let_another_worker_try():
        for _ in range(2):  # the job joins its line, and then asks for the lock as the line's head
            run_another_worker(shop)
            travel(0.06)

    shop.jobs.dispatch(register(shop, "blocked", KINDS["overlap"]("account"), queue="other")())
    shop.jobs.dispatch(register(shop, "holder", KINDS["concurrency"]("account"), body=let_another_worker_try)())

    shop.work()
    run_another_worker(shop)

    assert shop.noted == ["holder", "blocked"]


@pytest.mark.ci
@each_kind
@pytest.mark.usefixtures("running_clock")
def test_a_lock_in_another_store_is_extended_whole(open_store, kind):
    shop, seen = open_store(), []

    def expiry_times():
        return [hold.until for hold in shop.driver("other").store.holds()]

    def wait_for_renewal():
        seen.extend(first := expiry_times())
        wait_until(lambda: min(expiry_times(), default=0) > max(first), what="both keys to be extended")

    job = register(shop, "job", KINDS[kind]("account", store="other", expire_after=2), body=wait_for_renewal)
    with shop.context():
        shop.jobs.dispatch(job())
        shop.work()

    assert (len(seen), shop.noted) == (2, ["job"])


@on(*STORES)
def test_a_lock_ends_whole_with_the_lease_of_its_job(shop, travel):
    store, seen = shop.driver().store, []

    def lose_the_lease():
        seen.append(blocked_kinds(store))
        travel(4)
        seen.append(blocked_kinds(store))

    shop.jobs.dispatch(register(shop, "job", KINDS["overlap"]("account"), body=lose_the_lease)())

    shop.jobs.work_one()

    assert seen == [[*KINDS], []]


@pytest.mark.parametrize(
    ("kind", "freed_as", "key"),
    [
        ("overlap", "overlap", "account"),
        ("concurrency", "concurrency", "a b"),
        ("overlap", "concurrency", "a b"),
    ],
)
@on(*STORES)
def test_a_lock_is_listed_once_and_released_whole(shop, kind, freed_as, key):
    store, seen = shop.driver().store, {}

    def operate():
        seen["listed"] = [lock["key"] for lock in run_command(shop, "locks")["locks"]]
        seen["freed"] = run_command(shop, "locks", "free", f"{freed_as}/{key}", "--force")["freed"]
        seen["blocked"] = blocked_kinds(store, key), blocked_kinds(store, "unrelated")

    job = register(shop, "job", KINDS[kind](key), KINDS[kind]("unrelated"), body=operate)
    dispatched = shop.jobs.dispatch(job())

    shop.work()

    assert sorted(seen["listed"]) == [f"{kind}/{key}", f"{kind}/unrelated"]
    assert seen["freed"] == [dispatched.id]
    assert seen["blocked"] == ([], [*KINDS])


def test_the_listing_is_not_cut_short_by_holds_that_it_hides(shop):
    listed = []
    layers = [KINDS["overlap"](number) for number in range(5)]
    job = register(
        shop, "job", *layers, body=lambda: listed.extend(run_command(shop, "locks", "--limit", "1")["locks"])
    )
    shop.jobs.dispatch(job())

    shop.work()

    assert [lock["key"] for lock in listed] == ["overlap/0"]
