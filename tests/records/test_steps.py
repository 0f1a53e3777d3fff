"""Steps, cursors and yielding."""

from __future__ import annotations

import asyncio
import datetime as dt
import gc
import logging
import time
import uuid
from collections import Counter
from contextlib import suppress
from functools import wraps

import pytest
import sqlalchemy as sa

from flask_jobs import (
    CheckpointError,
    ConnectionLost,
    InvalidArgument,
    JobTimeout,
    MalformedEnvelope,
    UnserializableJob,
    clock,
    current_job,
)
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Counters
from flask_jobs.operations.notes.stats import read_stats
from flask_jobs.records import claim
from tests.support.apps import Note, Order
from tests.support.stores import (
    EVERYWHERE,
    QUEUED,
    SETTINGS,
    SQL,
    STORES,
    add,
    command,
    committed,
    drain,
    on,
)


@pytest.fixture
def long(jobs, use_half_the_timeout):
    """A task with one attempt that yields after each of its 100 pages."""

    @jobs.task("long", max_attempts=1, max_releases=0, max_interruptions=0, timeout=60, keep_result=600)
    def long():
        cursor = current_job.cursor("pages", start=0)
        while cursor.value < 100:
            current_job.progress(cursor.value + 1, 100)
            use_half_the_timeout()
            cursor.commit(cursor.value + 1)
        return cursor.value

    return long


@on(*EVERYWHERE)
def test_a_job_with_one_attempt_yields_100_times_and_succeeds(jobs, store, long, caplog):
    sent = jobs.dispatch(long())
    for page in range(0 if store == "sync" else 100):
        assert jobs.work_one().settlement.counters == Counters()
        info = jobs.find_job(sent)
        assert (info.state, info.progress.done, info.error) == ("waiting", page + 1, None)
    drain(jobs)

    assert jobs.find_job(sent).value == 100
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


def test_yields_are_not_failures_in_the_statistics(shop, jobs, long):
    started = clock.now()
    jobs.dispatch(long())

    command(shop, "work", "--in-process", "--stop-when-empty")

    minutes = read_stats(shop.driver(), since=started).values()
    outcomes = sum((stats.outcomes for minute in minutes for _, _, stats in minute), Counter())
    assert outcomes == {"released": 100, "done": 1}


def test_progress_reported_after_the_last_checkpoint_survives_a_yield(jobs, use_half_the_timeout):
    @jobs.task("two-steps")
    def two_steps():
        current_job.step("one", use_half_the_timeout)
        current_job.progress(1, 2)
        current_job.step("two", int)

    sent = jobs.dispatch(two_steps())

    assert jobs.work_one().steps == ["one"]
    assert jobs.find_job(sent).progress.done == 1
    assert jobs.work_one().steps == ["two"]


@pytest.fixture
def _without_collector():
    """A timeout that interrupts a weak reference callback of an earlier test is reported as unraisable."""
    gc.disable()
    yield
    gc.enable()


@on(*QUEUED)
@pytest.mark.usefixtures("_without_collector")
def test_a_job_whose_cursor_does_not_advance_times_out(jobs):
    @jobs.task("stuck", timeout=0.15, max_attempts=1)
    def stuck():
        cursor = current_job.cursor("pages", start=0)
        while True:
            cursor.commit(0)
            time.sleep(0.02)

    jobs.dispatch(stuck())

    jobs.work_one().assert_failed_with(JobTimeout)


@on(*QUEUED)
def test_an_error_on_page_5_resumes_at_page_5(shop, jobs):
    started = []

    @jobs.task("pages", backoff=0)
    def pages():
        cursor = current_job.cursor("pages", start=1)
        while (page := cursor.value) <= 6:
            started.append(page)
            add(shop, page)
            if page == 5 and current_job.attempt < 3:
                raise ValueError
            cursor.commit(page + 1)

    jobs.dispatch(pages())
    drain(jobs)

    assert started == [1, 2, 3, 4, 5, 5, 5, 6]
    assert committed(shop) == list("123456")


@on(*QUEUED)
def test_cursors_and_steps_keep_their_values_through_a_retry(jobs):
    values, seen, calls = [0, None, dt.date(2030, 1, 2), (dt.date(2030, 1, 2), 7)], [], []

    @jobs.task("typed", max_attempts=1)
    def typed():
        current_job.step("none", calls.append, "ran")
        cursors = [current_job.cursor(str(index), start="start") for index in range(4)]
        seen.append((current_job.step("key", uuid.uuid4), [cursor.value for cursor in cursors]))
        for cursor, value in zip(cursors, values, strict=True):
            cursor.commit(value)
        raise ValueError

    sent = jobs.dispatch(typed())
    drain(jobs)
    jobs.driver().retry(sent.id, new_id())
    drain(jobs)

    assert seen[1] == (seen[0][0], values)
    assert calls == ["ran"]


@on(*EVERYWHERE)
def test_the_writes_of_a_failed_step_are_not_committed_by_the_next_step(shop, jobs):
    def broken():
        add(shop, "flushed")
        shop.session.flush()
        add(shop, "pending")
        jobs.dispatch(Note("never"))
        raise ValueError

    @jobs.task("recovering")
    def recovering():
        with suppress(ValueError):
            current_job.step("broken", broken)
        current_job.step("fallback", add, shop, "fallback")

    jobs.dispatch(recovering())
    drain(jobs)

    assert (committed(shop), shop.noted) == (["fallback"], [])


@on(*EVERYWHERE)
def test_a_job_with_a_reused_id_does_not_see_earlier_steps(jobs, travel):
    echo = jobs.task("echo", keep_result=10**6)(lambda text: current_job.step("text", str, text))
    job_id = new_id()
    for text in ("first", "second"):
        jobs.dispatch(echo(text), id=job_id)
        drain(jobs)
        assert jobs.find_job(job_id).value == text
        travel(86_400)


def register_releasing(jobs):
    @jobs.task("releasing", keep_result=60)
    def releasing():
        amount = current_job.step("amount", int, 111)
        return current_job.release() if current_job.attempt == 1 else amount

    return releasing


@on(*QUEUED)
def test_a_modified_or_copied_record_fails_the_job(jobs):
    driver, releasing, texts = jobs.driver(), register_releasing(jobs), []
    for forge in (
        lambda text: text.replace(":111", ":999"),
        lambda text: text.replace('"finished":false', '"finished":true'),
        lambda text: texts[0],
        lambda text: "[]",
    ):
        sent = jobs.dispatch(releasing())
        jobs.work_one()
        record = driver.find_record(sent.id)
        texts.append(record.text)
        driver.write_record(record, forge(record.text), 60)

        jobs.work_one().assert_failed_with(MalformedEnvelope, "damaged or was modified")
        assert jobs.find_job(sent).state == "failed"


def test_job_is_released_if_its_record_is_signed_with_a_newer_key(shop, jobs, open_shop, travel):
    rotated = open_shop(url=shop.url, TESTING=True, SECRET_KEY="new", SECRET_KEY_FALLBACKS=[shop.app.secret_key])
    register_releasing(rotated.jobs)
    jobs.dispatch(register_releasing(jobs)())
    with rotated.context():
        rotated.jobs.work_one(connection="database")

    jobs.work_one().assert_released(5)
    travel(6)
    with rotated.context():
        assert rotated.jobs.work_one(connection="database").value == 111


def traced(function):
    return wraps(function)(lambda *arguments: function(*arguments))


def blocking(function):
    return wraps(function)(lambda *arguments: asyncio.run(function(*arguments)))


MISTAKES = {
    "used twice": lambda shop: (current_job.step("a", int), current_job.cursor("a", start=0)),
    "one at a time": lambda shop: current_job.step("a", current_job.step, "b", int),
    "savepoint": lambda shop: current_job.step("a", shop.session.begin_nested),
    "64 KiB": lambda shop: [current_job.step(name, str, "x" * 40_000) for name in "ab"],
    "uncommitted": lambda shop: (add(shop, "early"), current_job.step("a", int)),
    "would repeat": lambda shop: (add(shop, "early"), shop.session.flush(), current_job.cursor("a", start=0)),
    "awaitable": lambda shop: current_job.step("a", lambda: asyncio.sleep(0)),
    "not awaited": lambda shop: current_job.step("a", asyncio.sleep, 0),
    "never ran": lambda shop: (current_job.step("a", traced(asyncio.sleep), 0), current_job.step("b", add, shop, "b")),
    "non-empty string": lambda shop: current_job.step(1, int),
    "without calling it": lambda shop: current_job.step("a", add(shop, "called too early")),
    "jobs.dispatch": lambda shop: current_job.step("a", shop.jobs.task("inner")(lambda: None)),
}


@pytest.mark.parametrize("message", MISTAKES)
def test_misuse_fails_the_job_permanently_even_if_the_error_is_caught(shop, jobs, message):
    @jobs.task("mistaken")
    def mistaken():
        with suppress(BaseException):
            MISTAKES[message](shop)

    jobs.run(mistaken()).assert_failed_with(CheckpointError, message)
    assert committed(shop) == []


def test_a_step_whose_value_cannot_be_stored_commits_nothing(shop, jobs):
    bad = jobs.task("bad")(lambda: current_job.step("a", lambda: (add(shop, "lost"), object())))

    jobs.run(bad()).assert_failed_with(UnserializableJob, "the step 'a'")
    assert committed(shop) == []


def test_async_steps_resume_and_cannot_overlap(jobs):
    @jobs.task("sequential", keep_result=60)
    async def sequential():
        return [await current_job.step(name, asyncio.sleep, 0, name) for name in "ab"]

    @jobs.task("concurrent")
    async def concurrent():
        await asyncio.gather(*(current_job.step(name, asyncio.sleep, 0) for name in "ab"))

    result = jobs.run(sequential(), resume=True)

    assert result.value == result.steps == ["a", "b"]
    jobs.run(concurrent()).assert_failed_with(CheckpointError, "one at a time")


@on(*SQL, "fake")
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("pages", [[["a", None], ["b"]], [["b"], ["a", None]], [[None], ["b"]]], ids=str)
def test_a_caught_cursor_commit_error_fails_the_attempt_if_it_rolled_back_valid_rows(shop, jobs, atomic, pages):
    key = shop.add_order("seed").id

    @jobs.task("import", atomic=atomic, max_attempts=1)
    def import_rows():
        cursor = current_job.cursor("pages", start=0)
        for number, page in enumerate(pages, 1):
            shop.session.add_all(Order(state=state) if state else Order(id=key) for state in page)
            with suppress(sa.exc.IntegrityError):
                cursor.commit(number)

    jobs.dispatch(import_rows())
    result = jobs.work_one()

    result.assert_done() if [None] in pages else result.assert_failed_with(sa.exc.IntegrityError)


def test_a_step_that_is_left_running_in_a_task_fails_the_job(jobs):
    @jobs.task("impatient")
    async def impatient():
        task = asyncio.ensure_future(current_job.step("slow", asyncio.sleep, 60))
        await asyncio.sleep(0)
        return task.done()

    jobs.run(impatient()).assert_failed_with(CheckpointError, "still running")


@on(*SQL, "fake")
@pytest.mark.parametrize("atomic", [False, True])
def test_middleware_that_swallows_an_error_does_not_complete_the_job(shop, jobs, atomic):
    class Swallows:
        def handle(self, job, call_next):
            with suppress(Exception):
                call_next()

    @jobs.task("transfer", middleware=[Swallows()], atomic=atomic, max_attempts=1)
    def transfer():
        add(shop, "debit") if atomic else current_job.step("debit", add, shop, "debit")
        raise ConnectionError

    jobs.chain([transfer(), Note("next")])
    (result,) = drain(jobs)

    result.assert_failed_with(ConnectionError)


@pytest.mark.parametrize("resume", [False, True])
def test_decorated_async_step_is_awaited_only_if_its_wrapper_is_async(jobs, resume):
    @jobs.task("blocking", keep_result=60)
    def run_blocking():
        return [current_job.step(name, blocking(asyncio.sleep), 0, name) for name in "ab"]

    @jobs.task("awaiting", keep_result=60)
    async def run_awaiting():
        return [await current_job.step(name, traced(asyncio.sleep), 0, name) for name in "ab"]

    for job in (run_blocking(), run_awaiting()):
        result = jobs.run(job, resume=resume)
        assert result.value == result.steps == ["a", "b"]


@on(*EVERYWHERE)
def test_step_dispatches_a_batch_once_and_returns_it_on_every_attempt(shop, jobs, store):
    seen = []

    @jobs.task("campaign", backoff=0, keep_result=60)
    def campaign():
        seen.append(batch := current_job.step("fan-out", jobs.batch, [Note("mail")]))
        return {"batch": batch} if store == "sync" or current_job.attempt > 1 else current_job.release()

    sent = jobs.dispatch(campaign())
    drain(jobs)
    batch = jobs.find_job(sent).value["batch"]

    assert shop.noted == ["mail"]
    assert ({each.id for each in seen}, batch.is_finished) == ({batch.id}, True)


@on(*SQL, "fake")
@pytest.mark.parametrize("atomic", [False, True])
def test_a_step_can_start_after_a_dispatch_deferred_by_a_sql_set_statement(shop, jobs, store, atomic):
    @jobs.task("tenant", atomic=atomic)
    def tenant():
        shop.session.execute(sa.text(SETTINGS[shop.engine.dialect.name]))
        if not atomic:
            jobs.dispatch(Note("mail"))
        current_job.step("entry", add, shop, "entry")

    jobs.dispatch(tenant())
    drain(jobs)

    assert (committed(shop), shop.noted) == (["entry"], [] if atomic else ["mail"])


@on("postgresql")
def test_the_first_step_runs_with_the_settings_and_locks_taken_before_it(shop, jobs):
    @jobs.task("tenant", keep_result=60)
    def tenant():
        shop.session.execute(sa.text("SELECT set_config('app.tenant', '7', true)"))
        return current_job.step("read", shop.session.scalar, sa.text("SELECT current_setting('app.tenant')"))

    jobs.dispatch(tenant())

    assert jobs.work_one().value == "7"


@pytest.mark.parametrize(
    ("atomic", "options", "rows", "attempts"),
    [
        (False, {}, "h01", 1),
        (False, {"resume": True}, "h01", 4),
        (False, {"crash_at": "pages"}, "h001", 2),
        (False, {"crash_at": "header"}, "hh01", 2),
        (True, {"crash_at": "pages"}, "h01", 2),
    ],
)
def test_run_helper_simulates_yields_and_crashes(shop, jobs, atomic, options, rows, attempts):
    starts = []

    def write_pages():
        cursor = current_job.cursor("pages", start=0)
        while cursor.value < 2:
            add(shop, cursor.value)
            cursor.commit(cursor.value + 1)

    @jobs.task("export", atomic=atomic, max_attempts=1, keep_result=60)
    def export():
        starts.append(None)
        header = current_job.step("header", add, shop, "h")
        current_job.step("body", write_pages)
        return header.state

    assert jobs.run(export(), **options).value == "h"
    assert (committed(shop), len(starts)) == (list(rows), attempts)


def test_a_crash_point_that_is_never_reached_is_reported(jobs):
    with pytest.raises(InvalidArgument, match="no checkpoint named 'typo'"):
        jobs.run(Note("x"), crash_at="typo")


@on(*QUEUED)
def test_yielded_job_keeps_its_key_and_partition_and_survives_batch_cancellation(shop, jobs, use_half_the_timeout):
    @jobs.task("member", unique=True, unique_id=str, partition_key=lambda name: "one")
    def member(name):
        current_job.step(f"{name}1", use_half_the_timeout)
        current_job.step(f"{name}2", int)

    batch = jobs.batch([member("a"), member("b")])
    jobs.work_one().assert_released(0)
    batch.cancel()

    assert not jobs.dispatch(member("a"))
    assert [result.steps for result in drain(jobs)] == [["a2"], []]


@on(*STORES)
def test_a_record_write_is_retried_if_its_reply_is_lost(jobs, monkeypatch):
    write, errors = jobs.driver().write_record, [ConnectionLost("cut")]

    def lossy(*arguments):
        written = write(*arguments)
        if errors:
            raise errors.pop()
        return written

    monkeypatch.setattr(jobs.driver(), "write_record", lossy)
    jobs.dispatch(jobs.task("one", keep_result=60)(lambda: current_job.step("a", int, 1))())

    assert jobs.work_one().value == 1


def test_a_job_does_not_fail_while_its_record_is_unavailable(jobs, monkeypatch):
    def unavailable(*_, **__):
        raise ConnectionLost("down")

    @jobs.task("unlucky", keep_result=60, max_attempts=1)
    def unlucky():
        monkeypatch.setattr(jobs.driver(), "claim_record", unavailable)
        raise ValueError

    monkeypatch.setattr(claim, "RETRY_FOR", 0)
    jobs.dispatch(unlucky())
    jobs.work_one().assert_released(0)
    assert jobs.work_one().settlement.counters == Counters(attempts=1, errors=1, interruptions=1)
    monkeypatch.undo()

    jobs.work_one().assert_failed()
