"""Middleware when jobs, locks and counters share the SQLite file that the jobs write to."""

from __future__ import annotations

import time

from flask_jobs import Job, Limit, RateLimited, ThrottlesExceptions, WithoutOverlapping
from flask_jobs.drivers.database import BUSY_TIMEOUT
from tests.support.apps import Order, note

# A connection blocked by another connection's write lock takes at least this long.
LOCK_WAIT = BUSY_TIMEOUT


def register(shop, layers, *, name="charge"):
    """Register a job that writes and then raises before committing."""

    class Charge(Job):
        max_attempts = 1

        def middleware(self):
            return layers

        def handle(self):
            shop.session.add(Order(state="charged"))
            shop.session.flush()
            note("charged")
            raise ConnectionError("the bank does not answer")

    return shop.jobs.register(name)(Charge)


def work_timed(shop):
    start = time.monotonic()
    shop.work()
    return time.monotonic() - start


def test_error_after_flush_is_counted_without_waiting_for_the_write_lock(shop, caplog):
    charge = register(shop, [ThrottlesExceptions("bank", max_exceptions=1, decay=100)])
    shop.jobs.dispatch(charge())
    shop.jobs.dispatch(charge())

    elapsed = work_timed(shop)

    assert shop.noted == ["charged"]
    assert elapsed < LOCK_WAIT
    assert "Cleanup of a middleware failed" not in caplog.text


def test_lock_is_released_after_a_job_flushes_and_raises(shop, caplog):
    charge = register(shop, [WithoutOverlapping("account", release_after=100)])
    shop.jobs.dispatch_many([charge(), charge()])

    elapsed = work_timed(shop)

    assert shop.noted == ["charged", "charged"]
    assert elapsed < LOCK_WAIT
    assert "Cleanup of a middleware failed" not in caplog.text


def test_unused_rate_limit_slot_is_freed_after_middleware_flushes_and_raises(shop, caplog):
    class FlushesAndRaises:
        def handle(self, job, call_next):
            shop.session.add(Order(state="looked at"))
            shop.session.flush()
            raise ConnectionError("no card can be charged today")

    shop.jobs.limiter("bank", lambda job: Limit.per_day(1))
    refused = register(shop, [RateLimited("bank"), FlushesAndRaises()], name="refused")
    charge = register(shop, [RateLimited("bank")])
    shop.jobs.dispatch_many([refused(), charge()])

    elapsed = work_timed(shop)

    assert shop.noted == ["charged"]
    assert elapsed < LOCK_WAIT
    assert "Cleanup of a middleware failed" not in caplog.text


def test_session_is_cleaned_up_after_a_circuit_report_callback_uses_it(shop):
    def report(error):
        shop.session.add(Order(state=f"told: {error}"))
        shop.session.commit()
        shop.session.add(Order(state="never committed"))
        shop.session.flush()

    charge = register(shop, [ThrottlesExceptions("bank", max_exceptions=1, decay=100, report=report)])
    shop.jobs.dispatch(charge())

    elapsed = work_timed(shop)

    assert [order.state for order in shop.session.query(Order)] == ["told: the bank does not answer"]
    assert shop.driver().count_failed() == 1
    assert elapsed < LOCK_WAIT
