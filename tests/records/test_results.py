"""`jobs.find_job`, `jobs.results` and the retention of results."""

from __future__ import annotations

import threading
import uuid
from dataclasses import dataclass
from enum import Enum

import pytest

from flask_jobs import InvalidArgument, Job, NoResult, UnserializableJob, current_job
from flask_jobs._internal.ids import new_id
from tests.support.apps import Note, Order
from tests.support.leftovers import keys_left, tables_left
from tests.support.stores import EVERYWHERE, QUEUED, SQL, STORES, add, command, committed, drain, on

DAY = 86_400


class Format(Enum):
    CSV = "csv"


@dataclass
class Report:
    format: Format
    rows: int


@pytest.fixture
def echo(jobs):
    @jobs.task("echo", keep_result=1)
    def echo(value):
        return value

    return echo


@on(*EVERYWHERE)
def test_none_is_a_valid_result_and_unknown_ids_are_not_found(jobs, echo):
    sent = jobs.dispatch(echo(None))
    drain(jobs)

    info = jobs.find_job(sent.id, of=echo)

    assert (info.id, info.name, info.state, info.attempt, info.value) == (sent.id, "echo", "done", 1, None)
    assert jobs.find_job(sent.id, of=Note) is None
    assert [jobs.find_job(id_, wait=600) for id_ in (uuid.uuid4(), "nonsense", "\0")] == [None] * 3


@on(*QUEUED)
@pytest.mark.parametrize("is_class_given", [True, False])
def test_waiting_for_a_cancelled_job_returns_immediately(jobs, echo, is_class_given):
    sent = jobs.dispatch(echo(1))
    jobs.cancel(sent)

    info = jobs.find_job(sent, of=echo if is_class_given else None, wait=600)

    assert (info.state, info.has_ended) == ("ended", True)
    with pytest.raises(NoResult, match="did not run to completion"):
        _ = info.value


@on(*EVERYWHERE)
def test_reading_a_result_that_was_not_kept_suggests_the_keep_result_option(jobs):
    sent = jobs.dispatch(Note("plain"))
    drain(jobs)

    for result in (jobs.find_job(sent), jobs.run(Note("plain"))):
        with pytest.raises(NoResult, match="add keep_result="):
            _ = result.value
    with pytest.raises(InvalidArgument, match="Add keep_result="):
        jobs.results(Note, within=sent.id)


@on(*QUEUED)
def test_job_status_is_updated_on_each_attempt(jobs):
    seen = []

    @jobs.task("flaky", keep_result=60, max_attempts=2, backoff=0)
    def flaky():
        current_job.progress(1, 4)
        seen.append(jobs.find_job(current_job.id))
        raise ValueError("no luck\nsecond line")

    sent = jobs.dispatch(flaky())
    while jobs.work_one():
        seen.append(jobs.find_job(sent))

    assert [(i.state, i.attempt) for i in seen] == [("running", 1), ("waiting", 1), ("running", 2), ("failed", 2)]
    assert [info.error for info in seen] == [None] + ["ValueError: no luck"] * 3
    assert seen[0].progress.total == 4
    with pytest.raises(NoResult, match=r"'failed'\. See \.error"):
        _ = seen[-1].value


@on(*QUEUED)
def test_find_job_resolves_the_original_id_during_concurrent_retries(jobs, travel, monkeypatch):
    driver, failures, pending, countdown = jobs.driver(), [], [], []

    @jobs.task("export", keep_result=100 * DAY, max_attempts=1, unique=True)
    def export():
        if failures:
            raise failures.pop()
        return "file"

    def retry():
        travel(8 * DAY)
        driver.delete_old_records()
        driver.retry(driver.failed()[0].envelope.id, new_id())

    def interleaved(read):
        def call(job_id):
            if countdown and countdown.pop() == 0:
                pending.pop(0)()
            return read(job_id)

        return call

    for name in ("find_record", "find_in_store", "find_failed"):
        monkeypatch.setattr(driver, name, interleaved(getattr(driver, name)))

    for reads_before in (1, 2, 3):
        failures[:] = ValueError(), ValueError()
        pending[:] = jobs.work_one, retry, jobs.work_one, retry, jobs.work_one
        sent = jobs.dispatch(export())
        assert sent, "the unique key is free"
        while pending:
            countdown[:] = range(reads_before + 1)
            info = jobs.find_job(sent)
            assert info.state in ("waiting", "failed") or info.value == "file"
            if countdown:
                countdown.clear()
                pending.pop(0)()
        assert jobs.find_job(sent).value == "file"
        assert jobs.find_job(sent).id != sent.id


def test_a_duplicate_dispatch_resolves_to_the_job_that_holds_the_key(jobs):
    once = jobs.task("once", unique=True)(lambda: None)
    holder, duplicate = jobs.dispatch(once()), jobs.dispatch(once())

    assert jobs.find_job(duplicate).id == holder.id


def test_wait_returns_the_latest_state(shop, jobs, echo):
    sent = jobs.dispatch(echo(7))
    assert jobs.find_job(sent, wait=0.03).state == "waiting"
    worker = threading.Timer(0.05, shop.work)
    worker.start()

    assert jobs.find_job(sent, wait=100).value == 7
    worker.join()


def test_a_wait_that_could_deadlock_is_rejected(shop, jobs, echo):
    stored = jobs.dispatch(echo(1))
    waiter = jobs.task("waiter", max_attempts=1)(lambda: jobs.find_job(stored, wait=1))
    jobs.run(waiter()).assert_failed_with(InvalidArgument, "cannot wait")
    add(shop, "open")
    shop.session.flush()
    deferred = jobs.dispatch(echo(2))

    assert jobs.find_job(deferred.id).state == jobs.find_job(stored).state == "waiting"
    for job, wait, message in ((deferred.id, 1, "commits"), (stored, 1, "write lock"), (stored, float("inf"), "wait")):
        with pytest.raises(InvalidArgument, match=message):
            jobs.find_job(job, wait=wait)


def test_the_fake_never_sleeps_and_expires_results_by_its_clock(jobs, echo):
    with jobs.fake() as queue:
        sent = jobs.dispatch(echo(1))
        assert jobs.find_job(sent, wait=600).state == "waiting"
        (result,) = queue.drain()
        assert result.value == jobs.find_job(sent).value == 1
        queue.travel(DAY)
        assert jobs.find_job(sent) is None


def test_the_return_annotation_restores_dataclasses_enums_and_rows(shop, jobs):
    order = shop.add_order()

    @jobs.register("report")
    class Build(Job):
        keep_result = 60

        async def handle(self) -> tuple[Report, Order]:
            return Report(Format.CSV, 3), order

    sent = jobs.dispatch(Build())
    shop.work()

    assert jobs.find_job(sent, of=Build).value == (Report(Format.CSV, 3), order)


@pytest.mark.parametrize(
    ("value", "message"),
    [({"secret": object()}, "a part of it"), (Format.CSV, "-> Format"), ("é" * 200_000, "JOBS_MAX_PAYLOAD")],
    ids=["type", "annotation", "size"],
)
def test_a_result_that_cannot_be_stored_fails_the_job_permanently(jobs, value, message):
    result = jobs.run(jobs.task("bad", keep_result=60)(lambda: value)())

    result.assert_failed_with(UnserializableJob, message)
    assert "secret" not in str(result.error)


def test_result_is_stored_without_committing_the_jobs_pending_write(shop, jobs):
    @jobs.task("careless", keep_result=60)
    def careless():
        add(shop, "forgotten")
        shop.session.flush()
        return 1

    jobs.dispatch(careless())

    assert (jobs.work_one().value, committed(shop)) == (1, [])


@pytest.mark.parametrize("options", [{"keep_result": 0}, {"keep_result": True}, {"atomic": "yes"}])
def test_invalid_options_are_rejected(jobs, options):
    with pytest.warns(UserWarning, match=next(iter(options))):
        task = jobs.task("invalid", **options)(lambda: None)

    with pytest.raises(InvalidArgument, match=next(iter(options))):
        jobs.dispatch(task())


def test_fields_named_like_the_options_remain_fields(shop, jobs, caplog):
    @jobs.register("older")
    @dataclass
    class Older(Job):
        keep_result: str
        path: str
        atomic: bool = True

        def handle(self):
            shop.add_order(self.keep_result)

    jobs.run(Older("yes", "a.csv")).assert_done()

    assert committed(shop) == ["yes"]
    assert "Older.atomic is a field or method" in caplog.text


@on(*EVERYWHERE)
def test_chain_link_can_read_an_earlier_result_a_day_later(jobs, echo, travel, store):
    seen = []
    other = jobs.task("other", keep_result=1)(lambda: "other")
    read = jobs.task("read")(lambda: seen.extend(jobs.results(echo)))
    jobs.chain([echo("pdf"), other(), read()])
    while jobs.work_one():
        travel(DAY)
        jobs.driver().delete_old_records()

    assert seen == ["pdf"]


@on(*STORES)
@pytest.mark.parametrize("size", [5, pytest.param(20_000, marks=[pytest.mark.volume, pytest.mark.timeout(1800)])])
def test_a_retried_callback_reads_all_results_in_order_before_they_are_deleted(shop, jobs, travel, store, size):
    seen, broken = [], {0, 3, "callback"}

    @jobs.task("member", keep_result=1, max_attempts=1)
    def member(number):
        if number in broken:
            broken.remove(number)
            raise ValueError
        return current_job.delete() if number == 1 else number

    @jobs.task("collect", max_attempts=1)
    def collect():
        member.call("callback")
        seen.extend(jobs.results(member))

    batch = jobs.batch(map(member, range(size)), then=collect(), allow_failures=True)
    for round_ in range(3):
        if round_:
            jobs.driver().retry_many(new_id, upto=jobs.driver().newest_failed())
        shop.work()
        assert 4 in jobs.results(member, within=batch.id)
        travel(8 * DAY)
        while jobs.driver().delete_old_records():
            pass

    assert seen == [0, *range(2, size)]
    options = shop.state.config.connection(None).options
    left = keys_left(options["url"], options["prefix"]) if store == "redis" else tables_left(shop.url)
    assert not [name for name in left if "records" in name]


def test_workers_delete_expired_results_while_processing_jobs(shop, jobs, echo, travel):
    old = jobs.dispatch(echo(0))
    shop.work()
    travel(DAY)
    jobs.dispatch_many(map(echo, range(100)))
    shop.work()

    assert jobs.driver().find_record(old.id) is None


@on("sync")
@pytest.mark.ci
def test_sync_connection_keeps_1000_results_and_all_results_of_a_running_batch(jobs, echo):
    seen = []
    collect = jobs.task("collect")(lambda: seen.extend(jobs.results(echo)))

    batch = jobs.batch(map(echo, range(1_005)), then=collect())

    assert seen == list(range(1_005))
    assert list(jobs.results(echo, within=batch.id)) == seen[5:]


@on("sync")
def test_find_job_reports_a_failed_sync_job(jobs):
    job_id = new_id()
    with pytest.raises(ZeroDivisionError):
        jobs.dispatch(jobs.task("broken")(lambda: 1 / 0)(), id=job_id)

    assert jobs.find_job(job_id).state == "failed"


@on(*STORES)
def test_edited_retry_keeps_the_original_id_and_completed_steps(shop, jobs):
    @jobs.task("divide", keep_result=60, max_attempts=1)
    def divide(by: int):
        return current_job.step("base", lambda: 10 + by) / by

    sent = jobs.dispatch(divide(0))
    drain(jobs)
    command(shop, "retry", sent.id, "--field", "by=2")
    assert jobs.find_job(sent).state == "waiting"
    drain(jobs)

    assert jobs.find_job(sent).value == 5


@on(*EVERYWHERE)
@pytest.mark.parametrize("view", ["reads", "writes", "begins"])
def test_result_reflects_committed_data_instead_of_the_callers_snapshot(shop, jobs, store, view):
    old = shop.add_order("old")
    key = old.id
    shop.session.rollback()

    @jobs.task("build", keep_result=60)
    def build():
        rows = [shop.session.get(Order, key), add(shop, "created")]
        rows[0].state = "changed"
        shop.session.commit()
        return rows

    if view == "begins":
        shop.session.begin()
    if store == "postgresql" and view != "reads":  # a snapshot that must stay open would hide new rows
        shop.session.connection(execution_options={"isolation_level": "READ COMMITTED"})
    assert old.state == "old"
    sent = jobs.dispatch(build())
    drain(jobs)
    if view == "writes":
        add(shop, "never committed")

    assert [order.state for order in jobs.find_job(sent).value] == ["changed", "created"]
    shop.session.rollback()
    assert committed(shop) == ["changed", "created"]


@pytest.mark.parametrize("how", ["add", "flush", "close"])
def test_a_job_that_returns_without_committing_is_reported(shop, jobs, caplog, how):
    @jobs.task("forgetful")
    def forgetful():
        add(shop, "lost")
        if how != "add":
            getattr(shop.session, how)()

    jobs.run(forgetful()).assert_done()

    assert "(forgetful) returned, but changes may have been lost" in caplog.text


@on(*SQL)
def test_a_write_that_matches_no_row_needs_no_commit(shop, jobs, caplog):
    purge = jobs.task("purge")(lambda: shop.session.query(Order).delete() and shop.session.commit())

    jobs.run(purge()).assert_done()

    assert "lost" not in caplog.text
