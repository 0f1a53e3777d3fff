"""Jobs that are blocked by a lock wait in line, on each store and in the fake."""

import json
import threading
import time
from collections import Counter
from dataclasses import asdict
from datetime import UTC, datetime

import pytest
import sqlalchemy as sa

from flask_jobs import (
    ConcurrencyLimit,
    Job,
    JobState,
    Limit,
    RateLimited,
    WithoutOverlapping,
    current_job,
    job_processing,
    job_released,
)
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.locks import Holder
from flask_jobs.driver.stored import Sizes
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerReport
from flask_jobs.operations.notes.kinds import HEARTBEATS
from flask_jobs.operations.notes.queue_marks import Marks
from tests.support.apps import note
from tests.support.processes import wait_until
from tests.support.stores import STORES, on


@pytest.fixture
def releases():
    """The ids of the released jobs, once for each release."""
    found = []

    def record(sender, *, job_id, **details):
        found.append(job_id)

    with job_released.connected_to(record):
        yield found


def register(shop, layers, body=None, **options):
    """Register a job that takes a customer and a number. `layers` returns the middleware for a customer."""

    class Export(Job):
        def __init__(self, customer="big", number=0):
            self.customer, self.number = customer, number

        def middleware(self):
            return layers(self.customer)

        def handle(self):
            if body is not None:
                body(self)
            note(f"{self.customer}{self.number}")

    for option, value in options.items():
        setattr(Export, option, value)
    return shop.jobs.register("export")(Export)


def limit_of(amount, **options):
    return lambda customer: [ConcurrencyLimit(customer, amount, **options)]


def hold(store, middleware):
    """Take one slot of the middleware's lock, and return a function that releases it."""
    key, holder = middleware.lock_key("export"), Holder("0198f000-0000-7000-8000-000000000000", "holder")
    store.acquire(key, holder, places=1, seconds=86_400)
    return lambda: store.release(key, holder)


def size(shop):
    return shop.driver().size("default")


def run_command(shop, *arguments):
    return shop.app.test_cli_runner().invoke(jobs_cli, arguments)


def register_announcement(shop):
    return shop.jobs.task("announce")(lambda: note("announce"))


def one_by_one(shop, jobs):
    for job in jobs:
        shop.jobs.dispatch(job)


def together(shop, jobs):
    shop.jobs.dispatch_many(jobs)


def as_a_batch(shop, jobs):
    shop.jobs.batch(jobs)


def in_a_transaction(shop, jobs):
    shop.add_order().state = "paid"
    shop.session.flush()
    one_by_one(shop, jobs)
    shop.session.commit()


@on(*STORES)
def test_jobs_for_which_the_line_has_room_run_in_dispatch_order(shop):
    export, announce, expected = register(shop, limit_of(3)), register_announcement(shop), []
    for dispatch in (one_by_one, together, as_a_batch, in_a_transaction):
        customer = dispatch.__name__
        dispatch(shop, [announce(), *(export(customer, number) for number in range(3)), announce()])
        expected += ["announce", f"{customer}0", f"{customer}1", f"{customer}2", "announce"]

    shop.work()

    assert shop.noted == expected


def test_front_delays_and_chains_order_limited_jobs_like_any_others(open_store):
    def run(layers):
        shop = open_store()
        export, announce = register(shop, layers), register_announcement(shop)
        with shop.context(), shop.jobs.fake() as fake:
            shop.jobs.chain([export("link", 0), export("link", 1)])
            shop.jobs.dispatch_many([export("big", 0), export("big", 1), announce(), export("big", 2)])
            shop.jobs.dispatch(export("due"), delay=datetime(2000, 1, 1, tzinfo=UTC))
            shop.jobs.dispatch(export("urgent"), front=True)
            fake.drain()
        return shop.noted

    limited = run(lambda customer: [ConcurrencyLimit("exports", 3)])

    assert len(limited) == 8
    assert limited == run(lambda customer: [])


class KeyPerQueue(ConcurrencyLimit):
    def lock_key(self, name):
        return f"{super().lock_key(name)}/{current_job.queue}"


class KindPerQueue(ConcurrencyLimit):
    @property
    def kind(self):
        return current_job.queue


class OnlyForRetries(ConcurrencyLimit):
    def handle(self, job, call_next):
        return super().handle(job, call_next) if current_job.attempt > 1 else call_next()


class OneAtATime(ConcurrencyLimit):
    def __init__(self, key, limit):
        super().__init__(f"customer:{key}", 1)


@pytest.mark.parametrize(
    ("subclass", "waiting"), [(KeyPerQueue, 0), (KindPerQueue, 0), (OnlyForRetries, 0), (OneAtATime, 2)]
)
def test_a_subclass_joins_its_line_at_dispatch_only_if_it_cannot_need_a_worker(open_store, subclass, waiting):
    shop = open_store()
    export = register(shop, lambda customer: [subclass(customer, 1)])
    with shop.context():
        shop.jobs.dispatch(export("big", 0))
        shop.jobs.dispatch_many([export("big", 1)])
        shop.jobs.batch([export("big", 2)])
        dispatched = size(shop)

        shop.work()

    assert dispatched == Sizes(ready=3 - waiting, waiting=waiting)
    assert shop.noted == ["big0", "big1", "big2"]


def test_a_job_whose_key_needs_a_worker_joins_its_line_when_it_is_blocked(open_store, travel):
    shop = open_store()
    export = register(shop, lambda customer: [KeyPerQueue(customer, 1)])
    with shop.context():
        shop.driver().store.acquire("concurrency/export/big/default", Holder("other", "receipt"), seconds=600)
        shop.jobs.dispatch_many(export("big", number) for number in range(3))

        shop.work()

        assert [(one.line.key, one.waiting) for one in shop.driver().lines()] == [("concurrency/export/big/default", 2)]


@pytest.mark.parametrize("limit", [1, 2, 5])
@on(*STORES)
def test_one_worker_runs_the_jobs_of_a_line_in_dispatch_order(shop, limit):
    export = register(shop, limit_of(limit))
    for number in range(9):
        shop.jobs.dispatch(export("big", number))

    list(iter(shop.jobs.work_one, None))

    assert shop.noted == [f"big{number}" for number in range(9)]


@on(*STORES)
def test_a_backlog_under_one_key_does_not_delay_another_key(shop, releases):
    export = register(shop, limit_of(2))
    shop.jobs.dispatch_many(export("big", number) for number in range(1_200))
    shop.jobs.dispatch(export("small"))

    for _ in range(4):  # the two ready heads, and one successor
        shop.jobs.work_one()

    assert "small0" in shop.noted
    assert releases == []


@pytest.mark.volume
@on(*STORES)
def test_a_backlog_of_100_000_jobs_does_not_delay_another_key(shop):
    export = register(shop, limit_of(3))
    shop.jobs.dispatch_many(export("big", number) for number in range(100_000))
    shop.jobs.dispatch(export("small"))

    for _ in range(5):  # the three ready heads, and one successor
        shop.jobs.work_one()

    assert "small0" in shop.noted


@pytest.mark.ci
@pytest.mark.parametrize("layers", [limit_of(3), lambda customer: [WithoutOverlapping(customer)]], ids=["3", "1"])
@pytest.mark.usefixtures("running_clock")
@on(*STORES)
def test_concurrent_workers_respect_the_limit_without_polling(shop, releases, layers):
    running, counts, limit = set(), [], 1 if isinstance(layers("big")[0], WithoutOverlapping) else 3

    def body(job):
        running.add(job.number)
        time.sleep(0.05)
        counts.append(len(running))
        running.discard(job.number)

    export = register(shop, layers, body)
    shop.jobs.dispatch_many(export("big", number) for number in range(30))
    workers = [shop.worker(stop_when_empty=False) for _ in range(6)]
    threads = [threading.Thread(target=worker.run) for worker in workers]
    for thread in threads:
        thread.start()
    try:
        wait_until(lambda: size(shop) == Sizes(), what="all jobs to finish")
    finally:
        for worker in workers:
            worker.stop()
        for thread in threads:
            thread.join()

    assert len(set(shop.noted)) == len(shop.noted) == 30
    assert max(counts) <= limit
    assert len(releases) <= (0 if limit == 3 else 60)


@on(*STORES)
def test_only_the_first_job_in_line_retries_while_the_lock_is_held(shop, travel, releases):
    export = register(shop, lambda customer: [WithoutOverlapping(customer)], max_attempts=1)
    release_lock = hold(shop.driver().store, WithoutOverlapping("big"))
    shop.jobs.dispatch_many(export("big", number) for number in range(40))

    for _ in range(44):
        shop.work()
        travel(0.5)
    release_lock()
    travel(5)
    shop.work()

    assert 40 < len(releases) <= 60
    assert Counter(releases).most_common(2)[1][1] == 1
    assert shop.noted == [f"big{number}" for number in range(40)]


@on(*STORES)
def test_a_job_that_backs_off_leaves_the_line(shop):
    def body(job):
        if job.number == 0:
            raise ValueError("try again later")

    export = register(shop, limit_of(1), body, backoff=600)
    shop.jobs.dispatch_many(export("big", number) for number in range(3))

    shop.work()

    assert shop.noted == ["big1", "big2"]
    assert size(shop) == Sizes(delayed=1)


@on(*STORES)
def test_a_job_that_books_a_rate_limit_turn_leaves_the_line(shop):
    shop.jobs.limiter("first", lambda job: Limit.every(200_000).rolling() if job.number < 2 else None)
    export = register(shop, lambda customer: [ConcurrencyLimit(customer, 1), RateLimited("first")])
    shop.jobs.dispatch_many(export("big", number) for number in range(4))

    shop.work()

    assert shop.noted == ["big0", "big2", "big3"]


@pytest.mark.parametrize(("deployed", "heads"), [(limit_of(10), 10), (limit_of(1), 2), (lambda customer: [], 19)])
@on(*STORES)
def test_a_deploy_that_changes_the_limit_applies_to_queued_jobs(shop, deployed, heads):
    layers = [limit_of(3)]
    export = register(shop, lambda customer: layers[-1](customer))
    shop.jobs.dispatch_many(export("big", number) for number in range(20))
    for number in range(2):
        shop.driver().pop(["default"], f"worker{number}", Room())

    layers.append(deployed)
    shop.jobs.work_one()

    assert size(shop) == Sizes(ready=heads - 2, reserved=2, waiting=19 - heads)


@pytest.mark.parametrize(
    ("middleware", "options", "config"),
    [
        (ConcurrencyLimit("big", 1, release_after=5), {}, {}),
        (ConcurrencyLimit("big", 1).release_after(5), {}, {}),
        (ConcurrencyLimit("big", 1, spend_attempt=True), {}, {}),
        (ConcurrencyLimit("big", 1), {}, {"JOBS_RELEASES_SPEND_ATTEMPTS": True}),
        (ConcurrencyLimit("big", 1), {"max_releases": 9}, {}),
        (ConcurrencyLimit("big", 1), {"retry_until": 600}, {}),
        (ConcurrencyLimit("big", 1), {"partition_key": lambda job: job.number}, {}),
        (ConcurrencyLimit("big", 1, store="other"), {}, {}),
        (ConcurrencyLimit("big", 1), {}, {"JOBS_STORE": "other"}),
    ],
)
def test_options_that_count_or_time_releases_keep_polling(open_store, middleware, options, config):
    shop = open_store(**config)
    export = register(shop, lambda customer: [middleware], **options)
    with shop.context():
        for connection in ("main", "other"):
            hold(shop.driver(connection).store, middleware)
        shop.jobs.dispatch_many(export("big", number) for number in range(3))
        dispatched = size(shop)

        shop.work()

        entries = [job.history[-1] for job in shop.driver().jobs("default")]
    assert dispatched == Sizes(ready=3)
    assert [round(entry.until - entry.at) for entry in entries] == [5, 5, 5]


@pytest.mark.parametrize("middleware", [ConcurrencyLimit("big", 1, drop=True), ConcurrencyLimit("big", 1_001)])
def test_jobs_that_are_dropped_or_have_a_huge_limit_do_not_join_a_line(open_store, middleware):
    shop = open_store()
    export = register(shop, lambda customer: [middleware])
    with shop.context():
        shop.jobs.dispatch_many(export("big", number) for number in range(1_002))

        assert size(shop) == Sizes(ready=1_002)


@on(*STORES)
def test_delayed_and_urgent_jobs_bypass_the_line_until_they_are_blocked(shop, travel):
    export = register(shop, limit_of(1))
    shop.jobs.dispatch(export("big", 0))
    shop.jobs.dispatch(export("big", 1), delay=1)
    shop.jobs.dispatch(export("big", 2), front=True)
    dispatched = size(shop)

    hold(shop.driver().store, ConcurrencyLimit("big", 1))
    travel(1)
    shop.work()

    assert dispatched == Sizes(ready=2, delayed=1)
    assert size(shop) == Sizes(delayed=2, waiting=1)


@pytest.mark.parametrize("options", [{"queue": "high"}, {"front": True}])
@pytest.mark.usefixtures("running_clock")
@on(*STORES)
def test_an_urgent_job_gets_the_lock_next_instead_of_waiting_for_a_busy_line(shop, travel, options):
    def body(job):
        if job.number != 0:
            return
        shop.jobs.dispatch(export("big", 99), **options)
        for _ in range(3):  # another worker finds the urgent job blocked, again and again
            travel(0.5)
            other = threading.Thread(target=shop.worker(queues=("high", "default")).run)
            other.start()
            other.join()
        listed.extend(json.loads(run_command(shop, "locks", "--json").stdout)["locks"])

    export, listed = register(shop, limit_of(1), body), []
    shop.jobs.dispatch_many(export("big", number) for number in range(4))

    shop.work(queues=("high", "default"))

    assert shop.noted == ["big0", "big99", "big1", "big2", "big3"]
    assert [lock["key"] for lock in listed] == ["concurrency/export/big"]


def test_an_uncontended_exclusive_lock_sends_no_statement_about_lines(open_store):
    shop, statements = open_store(), []
    export = register(shop, lambda customer: [WithoutOverlapping(customer)])
    with shop.context():
        shop.driver().prepare()
        shop.driver().close()
        sa.event.listen(shop.driver().engine, "connect", lambda raw, record: raw.set_trace_callback(statements.append))

        shop.jobs.dispatch(export())
        shop.jobs.work_one()

    assert any("flask_jobs_locks" in statement for statement in statements)
    assert not any("flask_jobs_partitions" in statement for statement in statements)


@on(*STORES)
def test_a_batch_and_a_chain_finish_although_their_jobs_wait_in_line(shop, travel):
    export = register(shop, limit_of(1))
    release_lock = hold(shop.driver().store, ConcurrencyLimit("big", 1))
    members = [export("big", number) for number in range(3)]
    batch = shop.jobs.batch(members, then=export("then"), finally_=export("finally"))
    shop.jobs.chain([export("big", 3), export("big", 4)])

    shop.work()
    blocked = size(shop)
    release_lock()
    travel(5)
    shop.work()

    assert blocked == Sizes(delayed=1, waiting=3)
    assert sorted(shop.noted) == ["big0", "big1", "big2", "big3", "big4", "finally0", "then0"]
    assert shop.jobs.find_batch(batch.id).is_finished


@on(*STORES)
def test_a_job_in_line_can_be_found_and_cancelled(shop):
    export = register(shop, limit_of(1))
    first, second, _ = (shop.jobs.dispatch(export("big", number)) for number in range(3))

    state = shop.jobs.find_job(second.id).state
    cancelled = [shop.jobs.cancel(second.id), shop.jobs.cancel(first.id)]
    shop.work()

    assert state is JobState.WAITING
    assert all(cancelled)
    assert shop.noted == ["big2"]


@pytest.mark.parametrize(
    ("seconds", "progressed_ago", "is_late"), [(5, None, False), (900, 5, False), (900, None, True)]
)
@on(*STORES)
def test_a_line_is_late_only_if_its_holder_is_stuck(shop, travel, seconds, progressed_ago, is_late):
    export = register(shop, limit_of(1))
    first, *_ = [shop.jobs.dispatch(export("big", number)) for number in range(3)]
    travel(3_600)
    driver = shop.driver()
    (reservation,) = driver.pop(["default"], "worker", Room()).reservations
    driver.store.acquire("concurrency/export/big", Holder(first.id, reservation.receipt), seconds=60)
    job = RunningJob(first.id, "export", "default", 1, seconds, progressed_ago=progressed_ago)
    report = SupervisorReport("host", 1, ("default",), 3_600, workers=(WorkerReport(1, 2, jobs=(job,)),))
    driver.write_notes([HEARTBEATS.note(report.key, json.dumps(asdict(report)))])

    assert ("is backed up" in run_command(shop, "status").output) is is_late


@on(*STORES)
def test_operators_see_the_line_and_its_latency(shop, travel):
    export = register(shop, limit_of(2))
    dispatched = [shop.jobs.dispatch(export("big", number)) for number in range(7)]
    travel(3_600)
    driver = shop.driver()
    first, _ = [driver.pop(["default"], "worker", Room()).reservations[0] for _ in range(2)]
    driver.settle([Ack(first)])
    driver.pop(["default"], "worker", Room())
    Marks(driver.store).add("default")

    (line,) = json.loads(run_command(shop, "locks", "--json").stdout)["lines"]
    (queue,) = json.loads(run_command(shop, "status", "--json").stdout)["queues"]
    check = run_command(shop, "status", "--check")
    explanation = " ".join(run_command(shop, "explain", dispatched[-1].id).output.split())

    assert (line["key"], line["limit"], line["waiting"]) == ("concurrency/export/big", 2, 4)
    assert "4 in line" in run_command(shop, "locks").output
    assert (queue["ready"], queue["waiting"], round(queue["oldest_seconds"])) == (0, 4, 3_600)
    assert check.exit_code != 0
    assert "4 jobs are in line for a lock with a limit of 2" in " ".join(check.output.split())
    assert "it is in line for the lock concurrency/export/big, which allows 2 jobs at a time" in explanation


@on(*STORES)
def test_the_wait_time_of_a_job_includes_its_time_in_line(shop, travel):
    waits = []
    export = register(shop, limit_of(1))
    shop.jobs.dispatch_many(export("big", number) for number in range(2))
    travel(100)

    with job_processing.connected_to(lambda sender, *, waited, **details: waits.append(round(waited))):
        shop.work()

    assert waits == [100, 100]


@on(*STORES)
def test_sensitive_arguments_do_not_appear_in_the_name_of_a_line(shop):
    export = register(shop, lambda customer: [ConcurrencyLimit(customer, 1)], sensitive=("customer",))
    shop.jobs.dispatch_many(export("ada@example.com", number) for number in range(2))

    (line,) = json.loads(run_command(shop, "locks", "--json").stdout)["lines"]

    assert "ada@" not in line["key"]


@on(*STORES)
def test_jobs_dispatched_in_a_transaction_join_the_line_when_it_commits(store, open_store):
    shop = open_store()
    export = register(shop, limit_of(2))
    with shop.context():
        shop.add_order().state = "paid"
        shop.session.flush()
        for number in range(5):
            shop.jobs.dispatch(export("big", number))
        shop.session.commit()

        assert size(shop) == Sizes(ready=2, waiting=3)


def test_the_fake_runs_jobs_that_wait_in_line(open_store):
    shop = open_store()
    export = register(shop, limit_of(1))
    with shop.context(), shop.jobs.fake() as fake:
        shop.jobs.dispatch_many([*(export("big", number) for number in range(3)), export("small")])

        fake.assert_pushed_times(export, 4)
        fake.drain()

    assert shop.noted == ["big0", "big1", "small0", "big2"]


@on(*STORES)
def test_a_holder_outside_the_line_wakes_the_blocked_head(shop, travel, monkeypatch):
    monkeypatch.setattr("flask_jobs.middleware.lock_lines._BRIEF_SECONDS", 0)

    def block_the_second_job(job):
        for seconds in (0, 1) if job.number == 1 else ():  # it joins the line, and is blocked again as its head
            travel(seconds)
            shop.jobs.work_one().assert_released()

    export = register(shop, lambda customer: [WithoutOverlapping(customer)], block_the_second_job)
    shop.jobs.dispatch_many([export(number=1), export(number=2)])

    shop.jobs.work_one().assert_done()
    shop.jobs.work_one().assert_done()

    assert shop.noted == ["big1", "big2"]
