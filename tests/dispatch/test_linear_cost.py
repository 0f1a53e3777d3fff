"""The work for one job does not grow with the number of jobs in its transaction."""

from __future__ import annotations

import gc
import sys
import threading
from collections import Counter
from contextlib import contextmanager, nullcontext

import pytest

from flask_jobs import ConcurrencyLimit, Job
from tests.support.apps import Order

FEW = 20
MANY = 200

# The functions through which the database modules and the Redis client send a statement.
SENDERS = ("execute", "executemany", "send_packed_command")


class Plain(Job):
    def __init__(self, group, number):
        self.group = group
        self.number = number

    def tags(self):
        return [self.group, f"{self.group} {self.number}"]

    def handle(self):
        pass


class Unique(Plain):
    unique = True

    def unique_id(self):
        return f"{self.group} {self.number}"


class Ordered(Plain):
    def partition_key(self):
        return self.group


class Partitioned(Plain):
    def partition_key(self):
        return f"{self.group} {self.number // 2}"


class Limited(Plain):
    def middleware(self):
        return [ConcurrencyLimit(self.group, 2)]


@contextmanager
def counting(counts):
    """Count the current thread's function calls and statements, and the threads that it starts."""

    def count(frame, event, function):
        if event in ("call", "c_call"):
            counts["calls"] += 1
            counts["statements"] += (frame.f_code.co_name if event == "call" else function.__name__) in SENDERS
            counts["threads"] += event == "call" and frame.f_code is threading.Thread.start.__code__

    previous = sys.getprofile()
    gc.disable()  # a collection would add the finalizers and weak reference callbacks of earlier tests
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(previous)
        gc.enable()


def write(shop):
    shop.session.add(Order())
    shop.session.flush()


# Each case prepares, yields, and then does the work that is counted together with its commit.


def dispatch_many(shop, jobs):
    write(shop)
    yield
    assert all(shop.jobs.dispatch_many(jobs))


def dispatch_loop(shop, jobs):
    write(shop)
    yield
    assert all(shop.jobs.dispatch(job) for job in jobs)


def dispatch_duplicates(shop, jobs):
    write(shop)
    yield
    assert sum(map(bool, shop.jobs.dispatch_many(jobs * 2))) == len(jobs)
    assert not any(shop.jobs.dispatch(job) for job in jobs)


def change_rows_and_dispatch(shop, jobs):
    shop.session.add_all(Order() for _ in jobs)
    shop.session.commit()
    orders = shop.session.query(Order).limit(len(jobs)).all()
    yield
    for order, job in zip(orders, jobs, strict=True):
        order.state = job.group
        shop.jobs.dispatch(job)


def roll_back_every_other_savepoint(shop, jobs):
    write(shop)
    yield
    for job in jobs:
        with shop.session.begin_nested() as savepoint:
            assert shop.jobs.dispatch(job)
            if job.number % 2:
                savepoint.rollback()


def replace_one_job(shop, jobs):
    write(shop)
    yield
    for _ in jobs:
        assert shop.jobs.cancel(shop.jobs.dispatch(jobs[0]))


def cancel_many(shop, jobs):
    shop.jobs.dispatch_many(jobs)
    write(shop)
    yield
    assert sum(map(bool, shop.jobs.cancel_many(shop.jobs.find_jobs(tag=jobs[0].group)))) == len(jobs)


def cancel_loop(shop, jobs):
    shop.jobs.dispatch_many(jobs)
    write(shop)
    yield
    assert sum(bool(shop.jobs.cancel(job)) for job in shop.jobs.find_jobs(tag=jobs[0].group)) == len(jobs)


def cancel_in_a_partial_fake(shop, jobs):
    with shop.jobs.fake(only=[Plain]):
        sent = shop.jobs.dispatch_many(jobs)
        yield
        assert all(shop.jobs.cancel_many(sent))


def cancel_new_jobs(shop, jobs):
    write(shop)
    yield
    assert all(shop.jobs.cancel(job) for job in shop.jobs.dispatch_many(jobs))


def cancel_members_of_a_new_batch(shop, jobs):
    write(shop)
    yield
    assert all(shop.jobs.cancel(job_id) for job_id in shop.jobs.batch(jobs).job_ids)


def cancel_members_of_a_stored_batch(shop, jobs):
    batch = shop.jobs.batch(jobs)
    write(shop)
    yield
    assert all(shop.jobs.cancel_many(batch.job_ids))


def cancel_links_of_a_new_chain(shop, jobs):
    write(shop)
    yield
    assert all(shop.jobs.cancel_many(shop.jobs.chain(jobs).job_ids))


def find_stored_jobs(shop, jobs):
    sent = shop.jobs.dispatch_many(jobs)
    write(shop)
    yield
    assert all(shop.jobs.find_job(job) for job in sent)


def find_new_jobs(shop, jobs):
    write(shop)
    yield
    for job in jobs:
        sent = shop.jobs.dispatch(job)
        assert shop.jobs.find_job(sent.id)
        assert [found.id for found in shop.jobs.find_jobs(tag=job.tags()[1])] == [sent.id]


CASES = [
    *((case, cls) for case in (dispatch_many, dispatch_loop) for cls in (Plain, Unique, Ordered, Limited)),
    *((cancel_many, cls) for cls in (Plain, Unique, Ordered, Partitioned, Limited)),
    *((cancel_loop, cls) for cls in (Plain, Ordered, Limited)),
    (dispatch_duplicates, Unique),
    (change_rows_and_dispatch, Plain),
    (roll_back_every_other_savepoint, Unique),
    (replace_one_job, Unique),
    (cancel_in_a_partial_fake, Plain),
    (cancel_new_jobs, Plain),
    (cancel_members_of_a_new_batch, Plain),
    (cancel_members_of_a_stored_batch, Plain),
    (cancel_links_of_a_new_chain, Plain),
    (find_stored_jobs, Ordered),
]

# The fake has no index of tags, so each search reads all of its jobs.
STORE_CASES = [(find_new_jobs, Plain)]


def measure(shop, case, cls, size):
    """Run a case twice, and count the second run. The first compiles the statements for this size."""
    counts = Counter()
    for name, context in (("rehearsal", nullcontext()), ("run", counting(counts))):
        steps = case(shop, [cls(f"{name} of {size}", number) for number in range(size)])
        next(steps)
        with context:
            next(steps, None)
            shop.session.commit()
    return counts


@pytest.mark.parametrize(
    ("store", "case", "cls"),
    [
        *(("sqlite", *each) for each in CASES + STORE_CASES),
        *(pytest.param("redis", *each, marks=pytest.mark.ci) for each in CASES + STORE_CASES),
        *(pytest.param("fake", *each, marks=pytest.mark.ci) for each in CASES),
    ],
)
def test_ten_times_the_jobs_cost_ten_times_as_much(open_store, store, case, cls):
    shop = open_store(store=store)
    shop.jobs.register("measured")(cls)

    few = measure(shop, case, cls, FEW)
    many = measure(shop, case, cls, MANY)

    assert many["calls"] / MANY <= 1.2 * few["calls"] / FEW
    assert many["statements"] / MANY <= 1.2 * few["statements"] / FEW
    assert many["threads"] <= few["threads"] + 1
