"""`expires` skips a job that has not started in time."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
import time_machine

from flask_jobs import InvalidArgument, Job, ReleaseJob, current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.control import JobInterrupted
from flask_jobs.testing import FakeQueue
from tests.support.apps import Burst, InProcessShop, Note, Ship, attempts, note

PAST = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)


class Code(Note):
    expires = 60


@pytest.fixture
def queue(jobs_shop: InProcessShop) -> Iterator[FakeQueue]:
    jobs_shop.jobs.register("code")(Code)
    with jobs_shop.jobs.fake() as queue:
        yield queue


def test_worker_skips_an_expired_job_even_if_its_row_was_deleted(jobs_shop: InProcessShop) -> None:
    order = jobs_shop.add_order()
    late = jobs_shop.jobs.dispatch_many([Note("late"), Ship(order)], expires=PAST)
    jobs_shop.jobs.dispatch(Note("in time"), expires=dt.timedelta(hours=1))
    jobs_shop.session.delete(order)
    jobs_shop.session.commit()
    jobs_shop.work()

    assert jobs_shop.noted == ["in time"]
    assert [jobs_shop.jobs.find_job(job).state for job in late] == ["ended", "ended"]


def test_expiry_starts_at_the_due_time_and_can_be_overridden_at_dispatch(
    jobs_shop: InProcessShop, queue: FakeQueue
) -> None:
    jobs_shop.jobs.dispatch(Code("late"))
    jobs_shop.jobs.dispatch(Code("delayed"), delay=600)
    jobs_shop.jobs.dispatch(Code("overridden"), expires=3600)
    queue.travel(601)
    jobs_shop.jobs.dispatch(Code("new"))
    queue.drain()

    assert sorted(jobs_shop.noted) == ["delayed", "new", "overridden"]


def test_batch_members_and_scheduled_jobs_expire(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    jobs_shop.jobs.schedule(every=3600, job=Code("scheduled"))
    batch = jobs_shop.jobs.batch([Code("late"), Note("plain")])
    queue.travel(3 * 3600)
    queue.drain()

    assert (batch.state().done, batch.state().skipped) == (1, 1)
    assert attempts("scheduled") <= 1 < len(queue.pushed(Code)) - 1


@pytest.mark.parametrize("error", [ValueError, JobInterrupted])
def test_a_job_that_has_started_does_not_expire(
    jobs_shop: InProcessShop, queue: FakeQueue, error: type[BaseException]
) -> None:
    @jobs_shop.jobs.task("flaky", expires=60, backoff=0)
    def flaky() -> None:
        note("ran")
        if attempts("ran") == 1:
            raise error

    jobs_shop.jobs.dispatch(flaky())
    jobs_shop.jobs.work_one()
    queue.travel(600)
    queue.drain()

    assert attempts("ran") == 2


def test_a_job_that_has_yielded_does_not_expire(jobs_shop: InProcessShop) -> None:
    with time_machine.travel(PAST) as traveller:

        @jobs_shop.jobs.task("long", expires=60)
        def long() -> None:
            current_job.step("first", traveller.shift, 600)
            note("finished")

        jobs_shop.jobs.run(long(), resume=True)

    assert jobs_shop.noted == ["finished"]


def test_a_retry_by_an_operator_ignores_the_expiry(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    job = jobs_shop.jobs.dispatch(Burst("ran", times=1), expires=60, max_attempts=1)
    queue.drain()
    queue.travel(600)
    jobs_shop.driver().retry(job.id, new_id())
    queue.drain()

    assert attempts("ran") == 2


def test_chains_and_callbacks_reject_jobs_with_an_expiry(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    with pytest.raises(InvalidArgument, match="Code sets expires"):
        jobs_shop.jobs.chain([Code("first"), Note("second")])
    with pytest.raises(InvalidArgument, match="Code sets expires"):
        jobs_shop.jobs.batch([Note("member")], then=Code("then"))

    queue.assert_nothing_pushed()


@pytest.mark.parametrize("value", [0, -1, True, "soon", float("nan"), dt.datetime(2030, 1, 1)])
def test_invalid_expiry_is_rejected(jobs_shop: InProcessShop, value: object) -> None:
    with pytest.raises(InvalidArgument, match="expires"):
        jobs_shop.jobs.dispatch(Note("never"), expires=value)


def test_field_named_expires_is_not_treated_as_an_option(jobs_shop: InProcessShop, queue: FakeQueue) -> None:
    @jobs_shop.jobs.register("voucher")
    @dataclass(slots=True)
    class Voucher(Job):
        expires: dt.datetime = PAST

        def handle(self) -> None:
            note("voucher")

    link = Code("link")
    link.expires = PAST
    jobs_shop.jobs.dispatch_many([Voucher(), link])
    queue.travel(600)
    queue.drain()

    assert jobs_shop.noted == ["voucher", "link"]


class Blocks:
    def __init__(self, times: int, *, spend_attempt: bool) -> None:
        self.times, self.spend_attempt = times, spend_attempt

    def handle(self, job, call_next) -> None:
        if self.times:
            self.times -= 1
            raise ReleaseJob(0 if self.times else 120, spend_attempt=self.spend_attempt)
        call_next()


@pytest.mark.parametrize("times", [1, 30])
@pytest.mark.parametrize("spend_attempt", [False, True])
def test_job_released_by_middleware_before_starting_still_expires(
    jobs_shop: InProcessShop, queue: FakeQueue, times, spend_attempt
):
    middleware = [Blocks(times, spend_attempt=spend_attempt)]
    task = jobs_shop.jobs.task("blocked", expires=60, max_attempts=99, middleware=middleware)(lambda: note("sent"))

    jobs_shop.jobs.dispatch(task())

    queue.drain(travel=True)[-1].assert_skipped()
    assert jobs_shop.noted == []
