"""Middleware options, under a worker, the sync connection and the fake."""

from __future__ import annotations

import datetime as dt
import logging
import time

import pytest

from flask_jobs import (
    ConcurrencyLimit,
    ConfigurationError,
    ConnectionLost,
    FailOnException,
    InvalidArgument,
    Job,
    Limit,
    RateLimited,
    ReleaseJob,
    Skip,
    ThrottlesExceptions,
    WithoutOverlapping,
)
from flask_jobs.driver.envelope import Event
from flask_jobs.drivers.memory.lock_backend import MemoryLockBackend
from tests.support.apps import note

from .test_on_each_store import DAYS, register, stored

# Limits


def test_fake_reschedules_rate_limited_jobs_without_writing_to_the_store(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS, 2))
    mail = register(shop, layers=[RateLimited("emails")])
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch_many(mail(str(number)) for number in range(6))
        results = queue.drain(travel=True)

    assert sorted(shop.noted) == [str(number) for number in range(6)]
    released = [result for result in results if result.delay is not None]
    assert len(released) == 4
    assert shop.rows("SELECT * FROM flask_jobs_limits", shop.driver("main").engine.url.database) == []


def test_run_helper_does_not_persist_rate_limit_usage(shop):
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(1))
    mail = register(shop, layers=[RateLimited("emails"), WithoutOverlapping("k")])

    for _ in range(3):
        shop.jobs.run(mail()).assert_done()

    assert shop.rows("SELECT * FROM flask_jobs_slices", shop.driver("main").engine.url.database) == []


def test_sync_jobs_are_rate_limited_in_process_memory(shop, caplog):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    mail = register(shop, layers=[RateLimited("emails", drop=True), WithoutOverlapping("k")])

    for word in "ab":
        shop.jobs.dispatch(mail(word), connection="sync")

    assert shop.noted == ["a"]
    assert "this process's memory" not in caplog.text


def test_sync_jobs_use_the_configured_store(open_store):
    shop = open_store(JOBS_STORE="main", JOBS_DEFAULT="sync")
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    mail = register(shop, layers=[RateLimited("emails", drop=True), WithoutOverlapping("k")])
    with shop.context():
        for word in "ab":
            shop.jobs.dispatch(mail(word))

        assert shop.noted == ["a"]
        assert shop.rows("SELECT count(*) FROM flask_jobs_limits", shop.driver("main").engine.url.database) == [(1,)]


def test_memory_store_warns_once_that_it_is_per_process(open_store, caplog):
    shop = open_store(JOBS_STORE="memory")
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    mail = register(shop, layers=[RateLimited("emails", drop=True), WithoutOverlapping("k")])
    with shop.context():
        shop.jobs.dispatch_many(mail(word) for word in "abc")
        shop.work()

    assert shop.noted == ["a"]
    assert caplog.text.count("they do not limit jobs of other processes") == 1


def test_unknown_limiter_is_rejected_at_dispatch(shop):
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(1))
    mail = register(shop, layers=[RateLimited("emials")])

    with pytest.raises(ConfigurationError, match=r"no limiter 'emials'\. Did you mean 'emails'"):
        shop.jobs.dispatch(mail())

    with pytest.raises(ConfigurationError, match="no limiter 'emials'"):
        shop.jobs.run(mail())
    assert stored(shop) == []


def test_limiter_missing_at_run_time_fails_the_job(shop):
    names = ["emails"]
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(1))
    mail = register(shop, layers=lambda job: [RateLimited(names[0])], max_attempts=1)
    shop.jobs.dispatch(mail())
    names[0] = "gone"

    shop.work()

    (failed,) = shop.driver().failed()
    assert "There is no limiter 'gone'" in failed.error.message
    assert shop.noted == []


def test_limiter_returning_none_means_unlimited(shop):
    @shop.jobs.limiter("emails")
    def emails(job):
        return None if job.word == "free" else Limit.every(DAYS)

    mail = register(shop, layers=[RateLimited("emails")])
    shop.jobs.dispatch_many(mail(word) for word in ("free", "a", "free", "b"))

    shop.work()

    assert sorted(shop.noted) == ["a", "free", "free"]


@pytest.mark.parametrize(
    ("returned", "kind"), [([30], "int"), (0, "int"), (False, "bool"), ("", "str"), ("30", "str"), ([None], "NoneType")]
)
def test_limiter_returning_an_invalid_type_fails_the_job(shop, returned, kind):
    shop.jobs.limiter("emails", lambda job: returned)
    mail = register(shop, layers=[RateLimited("emails")])

    shop.jobs.run(mail(), attempt=3).assert_failed_with(InvalidArgument, f"returned an object of type {kind}.")
    assert shop.noted == []


def test_limiter_must_be_a_function(shop):
    with pytest.raises(InvalidArgument, match=r"must be a function: jobs.limiter\('emails', lambda job: "):
        shop.jobs.limiter("emails", Limit.per_minute(30))


def test_duplicate_limiter_name_is_rejected(shop):
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(1))

    with pytest.raises(ConfigurationError, match="'emails' is already registered"):
        shop.jobs.limiter("emails", lambda job: Limit.per_minute(2))


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        (Limit.per_second(5), "5 per second"),
        (Limit.per_minute(30), "30 per minute"),
        (Limit.per_minute(30, minutes=5), "30 in 300 s"),
        (Limit.per_hour(1).by(7), "1 per hour for 7"),
        (Limit.per_day(1).by("a", "b"), "1 per day for a|b"),
        (Limit.every(dt.timedelta(seconds=90)), "1 in 90 s"),
        (Limit.per_minute(3).rolling(), "3 per minute"),
    ],
)
def test_str_of_a_limit_describes_its_rate(limit, expected):
    assert str(limit) == expected


@pytest.mark.parametrize(
    "make",
    [
        lambda: Limit.per_minute(0),
        lambda: Limit.per_minute(-1),
        lambda: Limit.per_minute(1.5),
        lambda: Limit.per_minute(2**31),
        lambda: Limit.every(0),
        lambda: Limit.every(-3),
        lambda: RateLimited(Limit.per_minute(3)),
        lambda: WithoutOverlapping(""),
        lambda: WithoutOverlapping("k", release_after=-1),
        lambda: WithoutOverlapping("k", expire_after=0),
        lambda: ConcurrencyLimit("k", 0),
        lambda: ConcurrencyLimit("k", 2**31),
        lambda: ThrottlesExceptions(max_exceptions=0),
        lambda: ThrottlesExceptions(decay=0),
        lambda: FailOnException(),
        lambda: WithoutOverlapping("k", store=MemoryLockBackend()),
        lambda: ConcurrencyLimit("k", 3).in_store(MemoryLockBackend()),
        lambda: RateLimited("emails", store=object()),
        lambda: ThrottlesExceptions("k", store=True),
        # These objects have a different string form in each process, so their keys would differ.
        lambda: WithoutOverlapping(MemoryLockBackend()),
        lambda: ThrottlesExceptions("k").by(object()),
        lambda: Limit.per_minute(1).by("a", object()),
    ],
)
def test_invalid_arguments_are_rejected_at_construction(make):
    with pytest.raises(InvalidArgument):
        make()


def test_store_object_instead_of_a_name_is_rejected_at_dispatch(shop):
    mail = register(shop, layers=lambda job: [WithoutOverlapping("k", store=MemoryLockBackend())])

    with pytest.raises(InvalidArgument, match=r"the name of a connection, or 'memory', not an object of type Memory"):
        shop.jobs.dispatch(mail())

    assert stored(shop) == []


@pytest.mark.parametrize("middleware", [RateLimited("emails", store="redsi"), WithoutOverlapping("k", store="redsi")])
def test_run_helper_reports_an_unknown_store(shop, middleware):
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(1))
    mail = register(shop, layers=[middleware], max_attempts=1)

    shop.jobs.run(mail()).assert_failed_with(InvalidArgument, "no connection 'redsi'")


def test_maximum_32_bit_limits_are_accepted(shop):
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(2**31 - 1))
    mail = register(shop, layers=[RateLimited("emails"), ConcurrencyLimit("k", 2**31 - 1)])

    shop.jobs.run(mail()).assert_done()


def test_composite_limit_keys_do_not_collide():
    assert Limit.per_minute(1).by("a", "b") != Limit.per_minute(1).by("a|b")
    assert Limit.per_minute(1).by("a|", "b") != Limit.per_minute(1).by("a", "|b")


def test_release_after_method_sets_a_fixed_delay_and_reserves_no_slot(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    mail = register(shop, layers=[RateLimited("emails").release_after(7)])
    shop.jobs.dispatch_many(mail(word) for word in "abc")

    shop.work()

    waiting = stored(shop)
    assert [round(job.history[0].until - job.history[0].at) for job in waiting] == [7, 7]
    assert shop.rows("SELECT count(*) FROM flask_jobs_bookings", shop.driver("main").engine.url.database) == [(0,)]


def test_job_skipped_by_outer_middleware_frees_its_slot(shop):
    shop.jobs.limiter("emails", lambda job: Limit.every(DAYS))
    skips = []
    mail = register(shop, layers=lambda job: [Skip.when(lambda job: job.word in skips), RateLimited("emails")])
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch_many(mail(word) for word in "abc")
        queue.drain()
        skips.append("b")
        second = queue.drain(travel=True, limit=50)

    assert [str(result) for result in second].count("skipped (skipped by its middleware)") == 1
    assert sorted(shop.noted) == ["a", "c"]


# Releases and attempts


@pytest.mark.parametrize(
    ("setting", "layer", "spends"),
    [
        (False, WithoutOverlapping("k"), False),
        (True, WithoutOverlapping("k"), True),
        (True, WithoutOverlapping("k").spend_attempt(False), False),
        (False, WithoutOverlapping("k", spend_attempt=True), True),
    ],
)
def test_release_counts_as_an_attempt_if_configured_on_the_app_or_middleware(open_store, setting, layer, spends):
    shop = open_store(JOBS_RELEASES_SPEND_ATTEMPTS=setting)

    class Busy:
        def handle(self, job, call_next):
            layer._release_or_drop(0, "busy")

    mail = register(shop, layers=[Busy()], max_attempts=2)
    with shop.context():
        first = shop.jobs.run(mail())
        last = shop.jobs.run(mail(), attempt=2)

    first.assert_released()
    assert first.settlement.counters.attempts == (1 if spends else 0)
    assert first.settlement.counters.releases == 1
    if spends:
        last.assert_failed()
        assert "it was released in its last attempt, and max_attempts is 2" in str(last)
    else:
        last.assert_released()


def test_releasing_a_job_from_its_handle_method_always_counts_as_an_attempt(shop):
    def body(job):
        raise ReleaseJob(3, spend_attempt=False)

    mail = register(shop, body=body, max_attempts=1)

    shop.jobs.run(mail()).assert_failed()


# Locks


@pytest.mark.parametrize(
    ("holder", "blocked"),
    [("scoped", {"scoped"}), ("shared", {"shared", "also_shared"}), ("also_shared", {"shared", "also_shared"})],
)
def test_lock_key_is_scoped_to_the_job_class_unless_shared(shop, holder, blocked):
    def body(job):
        if job.word != "holder":
            note(job.word)
            return
        for name, kind in kinds.items():
            shop.jobs.dispatch(kind(name), connection="sync")

    locks = {
        "scoped": WithoutOverlapping("k").dont_release(),
        "also_scoped": WithoutOverlapping("k").dont_release(),
        "shared": WithoutOverlapping("k", shared=True, drop=True),
        "also_shared": WithoutOverlapping("k").shared().dont_release(),
    }
    kinds = {name: register(shop, name, layers=[lock], body=body) for name, lock in locks.items()}

    shop.jobs.dispatch(kinds[holder]("holder"), connection="sync")

    assert set(shop.noted) == kinds.keys() - blocked


def test_renamed_job_with_a_lock_runs(shop):
    class Old(Job):
        def middleware(self):
            return [WithoutOverlapping("k")]

        def handle(self):
            note("ran")

    shop.jobs.register("new-name", aliases=["old-name"])(Old)
    result = shop.jobs.run(Old())

    result.assert_done()
    assert shop.noted == ["ran"]


def test_lock_is_freed_when_the_job_raises_or_is_released(shop):
    def body(job):
        note(job.word)
        if job.word == "raises":
            raise ValueError
        if job.word == "released":
            raise ReleaseJob(100)

    mail = register(shop, layers=[WithoutOverlapping("k")], body=body, backoff=100)
    for word in ("raises", "released", "done"):
        shop.jobs.dispatch(mail(word), connection="main")
        shop.work()

    assert shop.noted == ["raises", "released", "done"]


# Errors


@pytest.mark.parametrize("middleware", [WithoutOverlapping("k"), RateLimited("emails"), ThrottlesExceptions("k")])
def test_an_unavailable_store_releases_the_job_without_using_an_attempt(open_store, middleware):
    unavailable = {"driver": "redis", "url": "redis://127.0.0.1:1/0"}
    shop = open_store(also={"away": unavailable}, JOBS_STORE="away")
    shop.jobs.limiter("emails", lambda job: Limit.per_minute(1))
    mail = register(shop, layers=[middleware], backoff=5)
    with shop.context():
        shop.jobs.dispatch(mail())
        shop.work("main")
        (waiting,) = shop.driver("main").jobs("default")

    assert shop.noted == []
    assert (waiting.history[0].event, waiting.counters.attempts) == (Event.RELEASED, 0)
    assert ConnectionLost.__name__ in waiting.history[0].reason


def test_connection_without_lock_support_fails_the_job_with_a_hint(open_store):
    shop = open_store()
    mail = register(shop, layers=[WithoutOverlapping("k", store="sync")], max_attempts=1)
    with shop.context():
        shop.jobs.dispatch(mail())
        shop.work()
        (failed,) = shop.driver().failed()

    assert "The connection 'sync' cannot store locks and limits" in failed.error.message
    assert "JOBS_STORE" in failed.error.message


def test_unknown_store_is_rejected_at_app_creation(open_store):
    with pytest.raises(ConfigurationError, match="JOBS_STORE names the store 'reddis'"):
        open_store(JOBS_STORE="reddis")


def test_fail_on_exception_fails_the_job_permanently_on_a_matching_error(shop):
    def body(job):
        raise {"type": TypeError("t"), "key": KeyError("k"), "value": ValueError("final")}[job.word]

    mail = register(shop, layers=[FailOnException(TypeError, lambda error: "final" in str(error))], body=body)

    shop.jobs.run(mail("type")).assert_failed_with(TypeError)
    shop.jobs.run(mail("value")).assert_failed_with(ValueError, "final")
    shop.jobs.run(mail("key")).assert_released()


def test_throttle_counts_only_errors_matching_its_condition(shop):
    def body(job):
        note(job.word)
        raise {"bank": ConnectionError, "mine": ValueError}[job.word]

    layer = ThrottlesExceptions("k", max_exceptions=1, decay=100).when(lambda e: isinstance(e, ConnectionError))
    mail = register(shop, layers=[layer], body=body, max_attempts=1)
    for word in ("mine", "mine", "bank", "mine"):
        shop.jobs.dispatch(mail(word))
        shop.work()

    assert shop.noted == ["mine", "mine", "bank"]


@pytest.mark.parametrize(("backoff", "delay"), [(0, 100), (dt.timedelta(0), 100), (30, 30)])
def test_open_circuit_delays_the_job_by_the_backoff_or_until_the_circuit_closes(shop, backoff, delay):
    layer = ThrottlesExceptions(max_exceptions=1, decay=100, retry_after=5).backoff(backoff)
    mail = register(shop, layers=[layer], body=lambda job: 1 / 0, backoff=0)
    shop.jobs.dispatch(mail())
    shop.jobs.work_one()

    shop.jobs.work_one().assert_released(delay, delta=10)


def test_throttle_counts_a_timeout_as_an_error(shop):

    def body(job):
        note(job.word)
        time.sleep(30)

    mail = register(
        shop, layers=[ThrottlesExceptions(max_exceptions=1, decay=100)], body=body, max_attempts=1, timeout=2
    )
    for word in "ab":
        shop.jobs.dispatch(mail(word))
        shop.work()

    assert shop.noted == ["a"]
    assert "the circuit 'mail' is open" in stored(shop)[0].history[0].reason


def test_error_in_report_callback_is_logged_and_does_not_change_the_outcome(shop, caplog):
    def body(job):
        raise ConnectionError("the bank")

    def report(error):
        raise RuntimeError("no mail server")

    mail = register(shop, layers=[ThrottlesExceptions("k", max_exceptions=1, report=report)], body=body)
    with caplog.at_level(logging.WARNING):
        shop.jobs.run(mail(), attempt=3).assert_failed_with(ConnectionError, "the bank")

    assert "Cleanup of a middleware failed after job" in caplog.text


@pytest.mark.parametrize(
    ("layer", "skipped"),
    [
        (Skip.when(True), True),
        (Skip.when(False), False),
        (Skip.unless(True), False),
        (Skip.unless(False), True),
        (Skip.when(lambda job: job.word == "x"), True),
        (Skip.unless(lambda job: job.word == "x"), False),
    ],
)
def test_skip_middleware_evaluates_when_and_unless_conditions(shop, layer, skipped):
    mail = register(shop, layers=[layer])

    result = shop.jobs.run(mail("x"))

    assert shop.noted == ([] if skipped else ["x"])
    if skipped:
        result.assert_skipped()
    else:
        result.assert_done()
