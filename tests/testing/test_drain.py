"""`drain()` raises errors on request, selects jobs, stops at a time and follows the pools."""

from datetime import UTC, datetime, timedelta

import pytest

from flask_jobs import FakeQueue, JobFailed, MaxAttemptsExceeded, UnreliableTestWarning, current_job
from tests.support.apps import Burst, Note
from tests.support.stores import wait_for_ever


@pytest.fixture
def store():
    return "fake"


def test_the_first_error_is_raised_with_its_traceback_and_the_job_can_still_be_retried(shop, jobs):
    jobs.dispatch_many([Burst("a", times=1), Note("b")])

    with pytest.raises(ValueError, match="burst a") as caught:
        FakeQueue.drain(raise_errors=True)

    assert (caught.traceback[-1].name, shop.noted) == ("handle", ["a"])
    assert len(FakeQueue.drain(raise_errors=True)) == 2


def test_an_error_of_the_failed_hook_is_raised_with_the_jobs_error_as_its_cause(jobs):
    jobs.dispatch(jobs.task("pay", failed=lambda error: 1 / 0)(lambda: current_job.fail("declined"))())

    with pytest.raises(ZeroDivisionError) as caught:
        FakeQueue.drain(raise_errors=True)

    assert isinstance(caught.value.__cause__, JobFailed)


def test_a_release_is_no_error_until_it_fails_the_job(jobs):
    jobs.dispatch(jobs.task("poll", max_attempts=2)(lambda: current_job.release(5))())

    FakeQueue.drain(raise_errors=True)[0].assert_released(5)
    with pytest.raises(MaxAttemptsExceeded):
        FakeQueue.drain(raise_errors=True, travel=True)


def test_queues_are_drained_in_the_given_order(shop, jobs):
    for name in "abcd":
        jobs.dispatch(Note(name), queue=name)

    FakeQueue.drain(queue="c")
    FakeQueue.drain(queue=["d", "a"])

    assert shop.noted == ["c", "d", "a"]


def test_only_leaves_other_jobs_in_their_order_and_does_not_travel_to_them(shop, jobs):
    jobs.dispatch_many(map(Note, "abc"))
    jobs.dispatch(Burst("soon", times=0), delay=5)
    jobs.dispatch(Note("later"), delay=500)

    FakeQueue.drain(only=Note("b"))
    FakeQueue.drain(only=[Burst], travel=True)
    FakeQueue.drain()

    assert shop.noted == ["b", "soon", "a", "c"]


@pytest.mark.parametrize("work_seconds", [0, 7])
def test_until_ends_a_job_that_reschedules_itself_however_slow_it_is(jobs, travel, work_seconds):
    @jobs.task("poll")
    def poll():
        travel(work_seconds)
        jobs.dispatch(poll(), delay=3_600)

    jobs.dispatch(poll())

    assert len(FakeQueue.drain(until=datetime.now(UTC) + timedelta(hours=3))) == 4
    assert len(FakeQueue.drain(until=timedelta(minutes=40))) == 0
    assert len(FakeQueue.drain(until=1_200, travel=True)) == 1


def test_until_ends_a_wait_without_a_timeout(jobs):
    jobs.dispatch(jobs.task("wait")(wait_for_ever)())

    assert len(FakeQueue.drain(until=600, limit=1)) > 1


@pytest.mark.parametrize("queues", ["z,*,a", ["z", "m", "a"]])
def test_the_pools_decide_the_order(open_store, queues):
    shop = open_store(JOBS_POOLS={"main": {"queue": queues}})
    for name in "maz":
        shop.jobs.dispatch(Note(name), queue=name)

    FakeQueue.drain()

    assert shop.noted == ["z", "m", "a"]


def test_a_queue_without_a_pool_is_drained_with_one_warning(open_store):
    shop = open_store(JOBS_POOLS={"main": {}})
    shop.jobs.dispatch_many(map(Note, "bc"), queue="bulk")
    shop.jobs.dispatch(Note("a"))

    with pytest.warns(UnreliableTestWarning, match="No pool serves the queue 'bulk'") as caught:
        FakeQueue.drain()

    assert (shop.noted, len(caught)) == (["a", "b", "c"], 1)


def test_a_warning_that_is_an_error_escapes_from_a_job(open_store):
    jobs = open_store(SECRET_KEY=None).jobs
    jobs.dispatch(jobs.task("first")(lambda: jobs.dispatch(Note("a"), connection="database"))())
    outer = jobs.fake_queue()

    with jobs.fake(connection="database"), pytest.raises(UnreliableTestWarning, match="no SECRET_KEY"):
        outer.drain()
