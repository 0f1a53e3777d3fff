"""`current_job.rate_limit` limits each call of a running job."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from flask_jobs import JobStopped, Limit, NoCurrentJob, RateLimited, StoreRefused, current_job
from flask_jobs.app_state import BoundConnection
from flask_jobs.operations.rate_limits import RaisedLimitWatch
from tests.support.stores import DAY, STORES, add, drain, on

pytestmark = pytest.mark.usefixtures("_morning")

CALLS = 5


@pytest.fixture
def _morning(travel):
    travel(DAY - time.time() % DAY + 60)


def call(limit, calls):
    with limit:
        calls.append(time.time())


def in_a_loop(limit, calls):
    for _ in range(CALLS):
        call(limit, calls)


def in_threads(limit, calls):
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: call(limit, calls), range(CALLS)))


async def in_tasks(_, calls):
    async def call_async():
        async with current_job.rate_limit("api"):
            calls.append(time.time())

    async with asyncio.TaskGroup() as group:
        for _ in range(CALLS):
            group.create_task(call_async())


def in_steps(limit, calls):
    for number in range(CALLS):
        current_job.step(f"call {number}", call, limit, calls)


def with_a_cursor(limit, calls):
    done = current_job.cursor("calls", start=0)
    while done.value < CALLS:
        call(limit, calls)
        done.commit(done.value + 1)


without_checkpoints = pytest.mark.parametrize("shape", [in_a_loop, in_threads, in_tasks])
with_and_without_middleware = pytest.mark.parametrize("middleware", [[], [RateLimited("api")]], ids=["alone", "shared"])


def register(jobs, shape, limits, **options):
    calls = []
    jobs.limiter("api", lambda job: limits)
    return jobs.task("api", max_attempts=1, **options)(lambda: shape(current_job.rate_limit("api"), calls)), calls


@on(*STORES, "sync")
@without_checkpoints
def test_calls_wait_for_their_turns(jobs, running_clock, shape, store):
    task, calls = register(jobs, shape, Limit.every(0.1, 2).rolling())
    began = time.time()

    jobs.dispatch(task())
    if store != "sync":
        jobs.work_one().assert_done()

    assert len(calls) == CALLS
    assert all(at - began >= 0.1 * (number // 2) for number, at in enumerate(sorted(calls)))


@without_checkpoints
@with_and_without_middleware
def test_a_turn_beyond_the_time_limit_uses_an_attempt_only_after_calls(jobs, running_clock, shape, middleware):
    task, calls = register(jobs, shape, Limit.per_day(2), middleware=middleware)
    _, waiting = jobs.dispatch_many([task(), task()])

    after_calls, before_calls = drain(jobs)

    after_calls.assert_failed()
    before_calls.assert_released(DAY, delta=600)
    assert len(calls) == 2
    assert [turn.job_id for turn in jobs.driver().store.turns()] == [waiting.id]


@on(*STORES)
@pytest.mark.parametrize("shape", [in_steps, with_a_cursor])
@with_and_without_middleware
def test_a_job_with_checkpoints_spreads_its_calls_over_days(jobs, travel, running_clock, shape, middleware):
    task, calls = register(jobs, shape, Limit.per_day(2), middleware=middleware)
    sent, counts = jobs.dispatch(task()), []

    for _ in range(3):
        travel(DAY)
        drain(jobs)
        counts.append(len(calls))

    assert (counts, jobs.find_job(sent).outcome) == ([2, 4, 5], "succeeded")


@pytest.mark.parametrize("checkpoint", [None, "step", "cursor", "atomic"])
def test_a_job_that_swallows_the_release_is_released_without_skipping_its_call(jobs, travel, running_clock, checkpoint):
    def call_and_ignore_errors(limit, calls):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(call, limit, calls)

    def shape(limit, calls):
        if checkpoint == "step":
            current_job.step("call", call_and_ignore_errors, limit, calls)
        elif checkpoint != "cursor":
            call_and_ignore_errors(limit, calls)
        elif not (done := current_job.cursor("calls", start=0)).value:
            call_and_ignore_errors(limit, calls)
            done.commit(1)

    task, calls = register(jobs, shape, Limit.per_day(1), atomic=checkpoint == "atomic")
    jobs.dispatch_many([task(), task()])

    drain(jobs)[1].assert_released()
    travel(DAY)
    jobs.work_one().assert_done()
    assert len(calls) == 2


def test_calls_queue_behind_booked_jobs(jobs, running_clock):
    task, _ = register(jobs, in_a_loop, Limit.per_day(1))
    mail = jobs.task("mail", middleware=[RateLimited("api")])(lambda: None)
    jobs.dispatch_many([mail(), mail(), task()])

    drain(jobs)[-1].assert_released(2 * DAY, delta=600)


@pytest.mark.parametrize(("amount", "attempts", "made"), [(2, 0, 2), (9, 1, CALLS)])
def test_the_supervisor_wakes_a_released_job_only_if_its_limit_is_raised(
    shop, jobs, running_clock, monkeypatch, amount, attempts, made
):
    monkeypatch.setattr("flask_jobs.operations.rate_limits._WORK_FOR", 600)
    limits = [Limit.per_day(2)]
    task, calls = register(jobs, with_a_cursor, limits)
    jobs.dispatch(task())
    drain(jobs)

    limits[0] = Limit.per_day(amount)
    RaisedLimitWatch(BoundConnection(shop.state, shop.state.connections.settings(None), shop.driver()))()

    assert (len(drain(jobs)), len(calls)) == (attempts, made)


@without_checkpoints
def test_nothing_waits_under_the_fake_or_jobs_run(jobs, running_clock, shape):
    task, calls = register(jobs, shape, Limit.per_day(2))

    jobs.run(task())
    with jobs.fake() as fake:
        jobs.dispatch(task())
        fake.drain()

    assert len(calls) == 2 * CALLS


@without_checkpoints
def test_nothing_waits_under_a_frozen_clock(jobs, shape):
    task, calls = register(jobs, shape, Limit.per_second(2))
    jobs.dispatch(task())

    jobs.work_one().assert_done()
    assert (len(calls), jobs.driver().store.turns()) == (CALLS, [])


@without_checkpoints
def test_a_job_that_holds_the_write_lock_of_the_limits_file_is_told_to_commit(shop, jobs, shape):
    def write_and_call(limit, calls):
        add(shop, "uncommitted")
        shop.session.flush()
        return shape(limit, calls)

    jobs.dispatch(register(jobs, write_and_call, Limit.per_second(9))[0]())

    error = jobs.work_one().error

    error = error.exceptions[0] if shape is in_tasks else error
    assert isinstance(error, StoreRefused)
    assert "Commit before the call" in str(error)


@on("fake")
def test_a_pool_thread_gets_no_turn_after_a_cancellation(jobs):
    def cancel_and_call(limit, calls):
        jobs.cancel(current_job.id, running=True)
        in_threads(limit, calls)

    task, calls = register(jobs, cancel_and_call, Limit.per_second(9))
    sent = jobs.dispatch(task())
    drain(jobs)

    assert (calls, jobs.find_job(sent).outcome) == ([], "cancelled")


def test_a_thread_that_outlives_its_job_gets_no_turn(jobs):
    task, leaked = register(jobs, lambda limit, calls: calls.append(limit), Limit.per_second(9))
    jobs.run(task())

    with pytest.raises(JobStopped):
        call(leaked[0], [])


def test_current_job_explains_how_to_use_it_in_a_pool_thread(jobs):
    @jobs.task("pool", max_attempts=1)
    def pool():
        with ThreadPoolExecutor(1) as threads:
            threads.submit(current_job.progress, 1, 2).result()
            threads.submit(lambda: current_job.progress(2, 2)).result()

    jobs.run(pool()).assert_failed_with(NoCurrentJob, "pass that to the thread")
