"""`current_job.sleep` and `current_job.wait_until`."""

from __future__ import annotations

import datetime as dt
import json
import logging
import time
from contextlib import suppress

import pytest
import sqlalchemy as sa
import time_machine

from flask_jobs import (
    CheckpointError,
    ConcurrencyLimit,
    InvalidArgument,
    Limit,
    RateLimited,
    Skip,
    WithoutOverlapping,
    current_job,
)
from tests.support.apps import Note, Order
from tests.support.stores import (
    EVERYWHERE,
    QUEUED,
    SQL,
    STORES,
    add,
    change_elsewhere,
    command,
    committed,
    drain,
    on,
)

DAY = 86_400


@pytest.fixture
def order(shop):
    order = add(shop, "new")
    shop.session.commit()
    return order


@pytest.fixture
def done():
    return []


@pytest.fixture
def fulfil(jobs, done):
    @jobs.task("fulfil", max_attempts=1, keep_result=60)
    def fulfil(order, days=3):
        current_job.step("invoice", done.append, "invoice")
        if not current_job.wait_until("paid", lambda: order.state == "paid", timeout=dt.timedelta(days=days)):
            return current_job.step("cancel", done.append, "cancel")
        current_job.step("ship", done.append, "ship")
        current_job.sleep("settle", dt.timedelta(days=7))
        return current_job.step("review", done.append, "review")

    return fulfil


def pay(shop):
    change_elsewhere(shop, sa.update(Order).values(state="paid"))


@on(*QUEUED)
def test_waits_spend_no_attempts(jobs, travel):
    checks = []

    @jobs.task("patient", max_attempts=1, max_releases=0, max_exceptions=1, keep_result=60)
    def patient():
        for number in range(5):
            current_job.sleep(f"sleep {number}", 600)
        return current_job.wait_until("enough", lambda: checks.append(1) or len(checks) == 50, timeout=DAY)

    sent = jobs.dispatch(patient())
    for _ in range(54):
        jobs.work_one().assert_released()
        travel(601)
    jobs.work_one().assert_done()

    assert (jobs.find_job(sent).value, len(checks)) == (True, 50)


@on(*QUEUED)
def test_run_now_does_not_shorten_a_sleep(jobs, travel, done):
    @jobs.task("later")
    def later():
        current_job.sleep("hour", 3600)
        done.append("woke")

    sent = jobs.dispatch(later())
    jobs.work_one().assert_released(3600, delta=60)
    travel(1000)
    assert jobs.run_now(sent)
    jobs.work_one().assert_released(2600, delta=60)
    assert not done

    travel(2600)
    jobs.work_one().assert_done()
    assert done == ["woke"]


@on(*QUEUED)
@pytest.mark.parametrize("moment", ["before", "during", "after"])
def test_a_webhook_resumes_the_job_within_seconds(shop, jobs, order, travel, moment):
    def webhook():
        pay(shop)
        jobs.run_now(sent)

    @jobs.task("deliver")
    def ship(order):
        def is_paid():
            state = order.state
            if moment == "during" and state != "paid":
                shop.session.rollback()
                webhook()
            return state == "paid"

        assert current_job.wait_until("paid", is_paid, timeout=DAY, every=600)

    sent = jobs.dispatch(ship(order))
    if moment == "before":
        webhook()
    results = [jobs.work_one()]
    if moment == "after":
        webhook()
    travel(2)

    [*results, *drain(jobs)][-1].assert_done()


def test_the_interval_doubles_up_to_every_and_ends_at_the_timeout(jobs):
    task = jobs.task("poll")(lambda: current_job.wait_until("never", bool, timeout=100, every=30))
    with time_machine.travel(1_800_000_000, tick=False), jobs.fake() as queue:
        jobs.dispatch(task())
        *checks, last = queue.drain(travel=True)

    assert [round(check.delay) for check in checks] == [1, 1, 2, 4, 8, 16, 30, 30, 8]
    last.assert_done()


@on(*QUEUED)
def test_a_wait_that_timed_out_stays_timed_out(shop, jobs, order, travel):
    seen = []

    @jobs.task("late", backoff=0)
    def late(order):
        seen.append(current_job.wait_until("paid", lambda: order.state == "paid", timeout=60))
        if len(seen) == 1:
            raise ConnectionError

    jobs.dispatch(late(order))
    jobs.work_one()
    travel(61)
    jobs.work_one().assert_released()
    pay(shop)
    jobs.work_one().assert_done()

    assert seen == [None, None]


def test_a_job_that_wakes_after_the_timeout_checks_once_more(shop, jobs, order, fulfil, done, travel):
    jobs.dispatch(fulfil(order))
    jobs.work_one()
    pay(shop)
    travel(10 * DAY)
    jobs.work_one()

    assert done == ["invoice", "ship"]


@on(*STORES)
def test_a_waiting_job_is_no_retry_and_keeps_its_record(shop, jobs, travel, done):
    @jobs.task("flaky", backoff=0)
    def flaky():
        current_job.step("first", done.append, "first")
        if current_job.attempt == 1 and not done[1:]:
            done.append("error")
            raise ConnectionError("once")
        current_job.sleep("month", 30 * DAY)

    sent = jobs.dispatch(flaky())
    drain(jobs)

    assert jobs.find_job(sent).error is None
    assert sent.id not in command(shop, "retries", "--json")
    assert "ConnectionError" not in command(shop, "explain", sent.id).splitlines()[-1]
    for view in ("explain", "show"):
        assert (
            "waiting for 'month' until 20" in command(shop, view, sent.id).splitlines()[0 if view == "explain" else 3]
        )
    assert "$wait" not in command(shop, "show", sent.id, "--json")
    travel(30 * DAY + 1)
    assert jobs.driver().delete_old_records() == 0
    jobs.work_one().assert_done()
    assert done == ["first", "error"]


@on(*SQL)
def test_an_atomic_job_waits_for_the_batch_that_it_dispatched(shop, jobs, travel):
    @jobs.task("fan-in", atomic=True)
    def fan_in():
        batch = current_job.step("fan out", jobs.batch, [Note("a"), Note("b")])
        current_job.wait_until("members", lambda: batch.is_finished, timeout=DAY)
        add(shop, "merged")

    jobs.dispatch(fan_in())
    drain(jobs)
    travel(2)
    drain(jobs)

    assert (committed(shop), len(jobs.driver().batches())) == (["merged"], 1)


@on("fake")
@pytest.mark.parametrize(("state", "steps"), [("paid", ["invoice", "ship", "review"]), ("new", ["invoice", "cancel"])])
def test_drain_travels_through_waits_without_counting_them(shop, jobs, order, fulfil, done, state, steps):
    order.state = state
    shop.session.commit()
    jobs.dispatch(fulfil(order, days=0.1))

    jobs.fake_queue().drain(travel=True, limit=2)[-1].assert_done()
    assert done == steps


def test_a_sleep_ends_at_its_deadline_on_a_frozen_clock(jobs):
    with time_machine.travel(1_800_000_000, tick=False) as traveller, jobs.fake() as queue:
        jobs.dispatch(jobs.task("nap")(lambda: (time.sleep(0.1), current_job.sleep("day", DAY)))())
        queue.drain()
        traveller.shift(DAY)

        queue.drain(travel=True)[0].assert_done()


@on("sync")
def test_sync_skips_sleeps_and_drops_a_job_that_would_wait(shop, jobs, order, fulfil, done, caplog):
    with caplog.at_level(logging.WARNING):
        dropped = jobs.dispatch(fulfil(order))
    assert (bool(dropped), jobs.run_now(dropped)) == (False, False)
    assert "dropped" in caplog.text
    assert "waiting for 'paid'" in caplog.text

    done.clear()
    pay(shop)
    assert jobs.dispatch(fulfil(order))
    assert done == ["invoice", "ship", "review"]


@pytest.mark.parametrize("resume", [False, True])
def test_run_reports_a_wait_as_a_release(jobs, order, fulfil, resume):
    result = jobs.run(fulfil(order), resume=resume)

    result.assert_released(1)
    assert result.steps == ["invoice"]


@on(*QUEUED)
def test_the_writes_of_an_unmet_check_are_rolled_back(shop, jobs, travel):
    answers = iter([False, True])

    def check():
        add(shop, answer := next(answers))
        shop.session.flush()
        jobs.dispatch(Note(str(answer)))
        return answer

    jobs.dispatch(jobs.task("writes")(lambda: current_job.wait_until("check", check, timeout=60))())
    drain(jobs)
    travel(2)
    drain(jobs)

    assert (committed(shop), len(shop.noted)) == (["True"], 1)


@on(*QUEUED)
def test_an_error_in_the_check_is_an_ordinary_failure_and_a_retry_keeps_the_deadline(shop, jobs, travel):
    answers = iter([False, ValueError("down"), False])

    def check():
        if isinstance(answer := next(answers), Exception):
            raise answer
        return answer

    sent = jobs.dispatch(jobs.task("poll", max_attempts=1)(lambda: current_job.wait_until("up", check, timeout=60))())
    jobs.work_one()
    travel(61)
    jobs.work_one().assert_failed_with(ValueError)
    assert jobs.retry(sent)

    jobs.work_one().assert_done()


def test_a_retry_from_the_start_discards_the_deadline(shop, jobs, travel):
    @jobs.task("nap", max_attempts=1)
    def nap():
        current_job.sleep("hour", 3600)
        raise ValueError

    sent = jobs.dispatch(nap())
    jobs.work_one()
    travel(3601)
    jobs.work_one().assert_failed()
    command(shop, "retry", sent.id, "--from-start")

    jobs.work_one().assert_released(3600, delta=60)


@on(*QUEUED)
def test_an_async_job_awaits_an_async_check(jobs, travel):
    answers = iter([None, {"amount": 7}])

    async def fetch():
        return next(answers)

    @jobs.task("async", keep_result=60)
    async def poll():
        payment = await current_job.wait_until("payment", fetch, timeout=DAY)
        current_job.sleep("pause", 10)
        return payment

    sent = jobs.dispatch(poll())
    for _ in range(3):
        jobs.work_one()
        travel(11)

    assert jobs.find_job(sent).value == {"amount": 7}


@on(*QUEUED)
def test_the_first_call_fixes_the_time_and_a_past_time_does_not_yield(jobs, travel):
    due = dt.datetime.now(dt.UTC) + dt.timedelta(hours=1)

    @jobs.task("remind")
    def remind():
        current_job.sleep("relative", due - dt.datetime.now(dt.UTC))
        current_job.sleep("passed", due - dt.datetime.now(dt.UTC))
        current_job.sleep("absolute", due + dt.timedelta(hours=1))

    jobs.dispatch(remind())
    for _ in range(2):
        jobs.work_one().assert_released(3600, delta=120)
        travel(3601)

    jobs.work_one().assert_done()


async def ready():
    return True


@on("sqlite", "sync")
@pytest.mark.parametrize(
    ("body", "error", "message"),
    [
        (lambda: current_job.wait_until("paid", False, timeout=1), CheckpointError, "needs a function"),
        (lambda: current_job.wait_until("paid", ready, timeout=1) and None, CheckpointError, "not awaited"),
        (lambda: current_job.wait_until("paid", lambda: ready(), timeout=1), CheckpointError, "awaitable"),
        (lambda: current_job.wait_until("paid", bool, timeout="1h"), InvalidArgument, "timeout must be"),
        (lambda: current_job.wait_until("paid", bool, timeout=1, every=0), InvalidArgument, "every must be"),
        (lambda: current_job.sleep("nap", dt.datetime(2030, 1, 1)), InvalidArgument, "without a time zone"),
        (lambda: current_job.sleep("nap", float("inf")), InvalidArgument, "finite"),
        (lambda: [current_job.sleep(name, 0) for name in "aba"], CheckpointError, "used twice"),
        (lambda: current_job.step("outer", current_job.sleep, "nap", 1), CheckpointError, "one at a time"),
    ],
)
def test_a_mistake_fails_the_job_permanently(jobs, body, error, message):
    jobs.run(jobs.task("mistake")(lambda: body())()).assert_failed_with(error, message)


@pytest.mark.parametrize("stages", [1, 3])
@pytest.mark.parametrize("name", ["gate", "gate {}"])
@pytest.mark.parametrize("is_sleep", [True, False])
def test_a_job_whose_cursor_bypasses_its_wait_fails_or_is_reported(shop, jobs, caplog, is_sleep, name, stages):
    def wait(name):
        return current_job.sleep(name, DAY) if is_sleep else current_job.wait_until(name, bool, timeout=DAY)

    @jobs.task("stages")
    def run_stages():
        cursor = current_job.cursor("stage", start=0)
        while cursor.value < stages:
            add(shop, cursor.value)
            cursor.commit(cursor.value + 1)
            wait(name.format(cursor.value))

    sent = jobs.dispatch(run_stages())
    jobs.work_one()
    jobs.run_now(sent)

    result = jobs.work_one()

    if is_sleep or stages == 1:
        assert result.error is None
        assert "did not reach its unfinished wait 'gate" in caplog.text
    else:
        result.assert_failed_with(CheckpointError, "went past the unfinished wait")
        assert committed(shop) == ["0"]


@on("fake")
def test_a_job_can_wait_at_the_top_of_a_loop_and_after_it(shop, jobs):
    @jobs.task("stages")
    def run_stages():
        cursor = current_job.cursor("stage", start=0)
        while cursor.value < 3:
            current_job.sleep(f"pause {cursor.value}", 60)
            add(shop, cursor.value)
            cursor.commit(cursor.value + 1)
        current_job.sleep("last", 60)

    jobs.dispatch(run_stages())
    *pauses, last = jobs.fake_queue().drain(travel=True)

    last.assert_done()
    assert (len(pauses), committed(shop)) == (4, ["0", "1", "2"])


def test_a_loop_that_waits_at_the_top_may_run_out_of_work_during_a_pause(jobs, travel):
    pages = [1, 2]

    @jobs.task("drip")
    def drip():
        cursor = current_job.cursor("page", start=0)
        while cursor.value < len(pages):
            current_job.sleep(f"pause {cursor.value}", 60)
            cursor.commit(cursor.value + 1)

    jobs.dispatch(drip())
    for _ in range(2):
        jobs.work_one().assert_released()
        travel(61)
    pages.pop()

    jobs.work_one().assert_done()


def test_a_wait_that_the_code_no_longer_needs_is_over(shop, jobs, order):
    @jobs.task("conditional")
    def conditional(order):
        if order.state != "paid":
            current_job.wait_until("paid", lambda: order.state == "paid", timeout=DAY)
        current_job.cursor("pages", start=0).commit(1)

    sent = jobs.dispatch(conditional(order))
    jobs.work_one()
    pay(shop)
    jobs.run_now(sent)

    jobs.work_one().assert_done()


@pytest.mark.parametrize(
    "wait", [lambda name: current_job.sleep(name, DAY), lambda name: current_job.wait_until(name, bool, timeout=DAY)]
)
def test_a_wait_whose_name_changes_between_wakes_fails_the_job(jobs, wait):
    numbers = iter(range(11))
    sent = jobs.dispatch(jobs.task("renaming")(lambda: wait(f"pause {next(numbers)}"))())
    for _ in range(10):
        jobs.work_one().assert_released()
        jobs.run_now(sent)

    jobs.work_one().assert_failed_with(CheckpointError, "10 waits in a row")


def test_a_wait_that_was_passed_over_is_logged_and_forgotten(shop, jobs, order, travel, caplog):
    def wait_for(name, check):
        return current_job.wait_until(name, check, timeout=DAY)

    @jobs.task("conditional")
    def conditional(order):
        if order.state != "paid":
            assert wait_for("paid", lambda: order.state == "paid")
        wait_for("delivered", bool)

    sent = jobs.dispatch(conditional(order))
    jobs.work_one()
    pay(shop)
    jobs.run_now(sent)
    jobs.work_one().assert_released()
    assert "did not reach its unfinished wait 'paid'" in caplog.text

    change_elsewhere(shop, sa.update(Order).values(state="refunded"))
    travel(2 * DAY)
    jobs.work_one().assert_released(1)


def test_an_async_check_that_is_not_awaited_is_not_taken_for_true(jobs, done):
    @jobs.task("careless")
    async def careless():
        await current_job.sleep("nap", 0)
        if current_job.wait_until("paid", ready, timeout=DAY):
            done.append("shipped")

    jobs.run(careless()).assert_failed_with(CheckpointError, "not awaited")
    assert not done


def test_uncommitted_writes_before_a_wait_fail_the_job(shop, jobs):
    task = jobs.task("careless")(lambda: (add(shop, "lost"), current_job.sleep("nap", 60)))

    jobs.run(task()).assert_failed_with(CheckpointError, "uncommitted writes")


def test_a_job_cannot_swallow_its_wait(jobs):
    @jobs.task("swallow")
    def swallow():
        with suppress(BaseException):
            current_job.sleep("nap", 60)

    jobs.run(swallow()).assert_released(60, delta=30)


@on(*QUEUED)
@pytest.mark.parametrize("lock", [WithoutOverlapping("key"), ConcurrencyLimit("key", 1)], ids=["mutex", "line"])
def test_a_waiting_job_frees_its_lock_and_its_place_in_line(jobs, travel, done, lock):
    @jobs.task("locked", middleware=lambda seconds: [lock])
    def locked(seconds):
        current_job.sleep("nap", seconds)
        done.append(seconds)

    jobs.dispatch_many([locked(DAY), locked(0)])
    drain(jobs)
    assert done == [0]

    travel(DAY + 1)
    drain(jobs)
    assert done == [0, DAY]


@on(*QUEUED)
def test_a_waiting_job_keeps_its_partition_its_unique_key_and_its_chain(jobs, travel, done):
    @jobs.task("ordered", unique=True, unique_id=lambda name: name, partition_key=lambda name: "one")
    def ordered(name):
        current_job.sleep("nap", DAY if name == "first" else 0)
        done.append(name)

    jobs.chain([ordered("first"), ordered("link")])
    jobs.dispatch(ordered("second"))
    drain(jobs)
    assert (done, bool(jobs.dispatch(ordered("first")))) == ([], False)

    travel(DAY + 1)
    drain(jobs)
    assert done == ["first", "second", "link"]


@on(*QUEUED)
def test_a_waking_job_is_delayed_by_middleware_but_neither_skipped_nor_expired(jobs, travel, done):
    jobs.limiter("daily", lambda job: Limit.per_day(1).rolling())  # a fixed window could end during the nap

    @jobs.task("guarded", expires=60, middleware=lambda: [Skip.when(lambda job: done), RateLimited("daily", drop=True)])
    def guarded():
        current_job.step("begin", done.append, "begin")
        current_job.sleep("nap", 3600)
        done.append("end")

    jobs.dispatch(guarded())
    jobs.work_one()
    travel(3601)
    (delayed := jobs.work_one()).assert_released()
    travel(delayed.delay + 1)
    jobs.work_one().assert_done()

    assert done == ["begin", "end"]


@on(*STORES)
def test_stop_fails_a_waiting_job_at_once_and_cancel_removes_it(jobs):
    nap = jobs.task("nap")(lambda: current_job.sleep("week", 7 * DAY))
    stopped, cancelled = jobs.dispatch_many([nap(), nap()])
    drain(jobs)

    assert jobs.stop(stopped)
    assert jobs.cancel(cancelled)
    drain(jobs)
    assert "JobStopped" in jobs.find_job(stopped).error
    assert jobs.find_job(cancelled).reason == "cancelled"


@on(*QUEUED)
def test_progress_is_kept_while_the_job_waits(jobs, travel):
    checks = []

    def check():
        checks.append(None)
        current_job.progress(len(checks), 10)

    sent = jobs.dispatch(jobs.task("poll")(lambda: current_job.wait_until("never", check, timeout=DAY))())
    for _ in range(2):
        travel(2)
        jobs.work_one()

    assert jobs.find_job(sent).progress.done == 2


@on(*EVERYWHERE)
def test_a_timeout_of_zero_checks_once(jobs):
    task = jobs.task("once", keep_result=60)(lambda: [current_job.wait_until("now", bool, timeout=0)])
    sent = jobs.dispatch(task())
    drain(jobs)

    assert jobs.find_job(sent).value == [None]


def test_the_name_of_a_wait_hides_sensitive_arguments(shop, jobs):
    task = jobs.task("secret", sensitive=["token"])(lambda token: current_job.sleep(f"nap {token}", 60))
    sent = jobs.dispatch(task("s3cr3t-value"))
    jobs.work_one()

    assert "s3cr3t" not in command(shop, "show", sent.id, "--json") + command(shop, "explain", sent.id)


@on(*STORES)
@pytest.mark.parametrize("count", [20, pytest.param(100_000, marks=pytest.mark.volume)])
def test_sleeping_jobs_raise_no_finding_and_delay_no_other_job(shop, jobs, travel, count):
    nap = jobs.task("nap")(lambda: current_job.sleep("month", 30 * DAY))
    jobs.dispatch_many(nap() for _ in range(count))
    assert sum(1 for _ in iter(jobs.work_one, None)) == count
    travel(DAY)

    assert json.loads(command(shop, "status", "--check", "--json"))["findings"] == []
    sent = jobs.dispatch(Note("next"))
    assert jobs.work_one().id == sent.id
