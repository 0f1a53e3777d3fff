"""The times, reasons and metadata of `find_job`, the ids of workflows, and `jobs.retry`."""

from __future__ import annotations

import datetime as dt
import itertools
import json
import operator
import uuid
from decimal import Decimal

import pytest

from flask_jobs import InvalidArgument, KeyHeld, Skip, UnserializableJob, current_job
from flask_jobs.driver.envelope import Event
from flask_jobs.testing.contract.support import pop_one
from tests.support.apps import Note
from tests.support.stores import EVERYWHERE, QUEUED, SQL, STORES, add, command, committed, drain, on

DAY = 86_400

OWNER = {"owner": 7}


@pytest.fixture
def double(jobs):
    return jobs.task("double", queue="default")(lambda number: 2 * number)


@pytest.fixture
def broken(jobs):
    return jobs.task("broken", max_attempts=1)(lambda: current_job.fail("no"))


def seconds(later, earlier):
    return pytest.approx((later - earlier).total_seconds(), abs=25)


@on(*QUEUED)
def test_a_job_reports_its_queue_and_times_at_every_stage(jobs, travel):
    while_running = []

    @jobs.task("slow", keep_result=DAY)
    def slow():
        travel(60)
        while_running.append(jobs.find_job(current_job.id))

    sent, now = jobs.dispatch(slow(), queue="reports"), dt.datetime.now(dt.UTC)
    waiting = jobs.find_job(sent)
    travel(100)
    jobs.work_one("reports")
    (running,), done = while_running, jobs.find_job(sent)

    assert {waiting.queue, running.queue, done.queue} == {"reports"}
    assert seconds(waiting.dispatched_at, now) == seconds(done.dispatched_at, now) == 0
    assert (waiting.started_at, waiting.ended_at, running.ended_at, done.reason) == (None, None, None, None)
    assert seconds(done.started_at, now) == 100
    assert seconds(done.ended_at, now) == 160


@on(*QUEUED)
def test_a_running_job_with_a_record_knows_when_it_started(jobs):
    task = jobs.task("look", keep_result=60)(lambda: jobs.find_job(current_job.id).started_at)
    sent = jobs.dispatch(task())
    jobs.work_one()

    assert seconds(jobs.find_job(sent).value, jobs.find_job(sent).started_at) == 0


@on(*QUEUED)
def test_the_start_is_that_of_the_first_attempt_since_the_last_manual_retry(jobs, travel):
    sent = jobs.dispatch(jobs.task("fails", max_attempts=2, backoff=500)(lambda: 1 / 0)(), meta=OWNER)
    now = dt.datetime.now(dt.UTC)
    jobs.work_one()
    travel(501)
    jobs.work_one()
    failed = jobs.find_job(sent)
    assert (seconds(failed.started_at, now), seconds(failed.ended_at, now)) == (0, 501)

    jobs.retry(sent)
    assert (jobs.find_job(sent).started_at, jobs.find_job(sent).meta) == (None, OWNER)


@on(*QUEUED)
def test_what_the_store_does_not_know_about_a_plain_job_is_none(jobs, double):
    sent = jobs.dispatch(double(1))
    jobs.work_one()
    info = jobs.find_job(sent)

    assert (info.state, info.queue, info.dispatched_at, info.started_at, info.reason) == (
        "ended",
        "default",
        *[None] * 3,
    )
    assert (info.meta, seconds(info.ended_at, dt.datetime.now(dt.UTC))) == ({}, 0)


@on(*QUEUED)
@pytest.mark.parametrize("meta", [None, OWNER])
def test_a_cancelled_or_expired_job_says_so(shop, jobs, double, travel, store, meta):
    cancelled, expired = (jobs.dispatch(double(1), expires=10, meta=meta) for _ in range(2))
    jobs.cancel(cancelled)
    travel(11)
    drain(jobs)

    infos = [jobs.find_job(cancelled), jobs.find_job(expired)]
    assert [(info.state, info.reason, info.meta) for info in infos] == [
        ("ended", "cancelled", meta or {}),
        ("ended", "expired", meta or {}),
    ]
    assert all(info.ended_at for info in infos)
    if store != "fake":
        assert "was cancelled" in command(shop, "explain", cancelled.id)
        assert "expired before it started" in command(shop, "explain", expired.id)
        assert json.loads(command(shop, "explain", expired.id, "--json"))["reason"] == "expired"


@on(*EVERYWHERE)
def test_a_skipped_job_says_so(jobs):
    task = jobs.task("skipped", keep_result=60, middleware=lambda: [Skip.when(True)])(lambda: 1)
    sent = jobs.dispatch(task(), meta=OWNER)
    drain(jobs)
    info = jobs.find_job(sent, of=task)

    assert (info.state, info.reason, info.meta, info.queue) == ("ended", "skipped", OWNER, "default")


@on(*STORES)
def test_a_deleted_failure_says_so(shop, jobs, broken):
    sent = jobs.dispatch(broken(), meta=OWNER)
    drain(jobs)
    command(shop, "forget", sent.id, "--force")

    assert (jobs.find_job(sent).reason, jobs.find_job(sent).meta) == ("forgotten", OWNER)


@on(*EVERYWHERE)
def test_metadata_follows_the_rules_for_results_and_outlives_the_job(shop, jobs):
    order = add(shop, "new")
    shop.session.commit()
    meta = {"order": order, "meta": {"meta": ['"meta":']}, "cost": Decimal("1.50")}

    @jobs.task("spend")
    def spend():
        current_job.update_meta({"by": uuid.UUID(int=1)}, cost=current_job.meta["cost"] + 1)

    sent = jobs.dispatch(spend(), meta=meta, timeout=30)
    drain(jobs)

    assert jobs.find_job(sent).meta == {**meta, "cost": Decimal("2.50"), "by": uuid.UUID(int=1)}


@on(*QUEUED)
def test_metadata_is_known_before_the_commit(shop, jobs, double):
    add(shop, "new")
    info = jobs.find_job(jobs.dispatch(double(1), meta=OWNER, queue="mail"))

    assert (info.state, info.queue, info.meta, info.dispatched_at) == ("waiting", "mail", OWNER, None)


@on(*SQL)
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("has_written", [False, True])
def test_updates_accumulate_over_attempts_and_commit_nothing(shop, jobs, travel, atomic, has_written):
    @jobs.task("spend", backoff=0, max_attempts=3, atomic=atomic)
    def spend():
        if has_written:
            add(shop, "lost")
            shop.session.flush()
        current_job.update_meta(cost=current_job.meta.get("cost", 0) + 1)
        raise ConnectionError

    sent = jobs.dispatch(spend())
    drain(jobs)

    assert (jobs.find_job(sent).meta, committed(shop)) == ({"cost": 3}, [])


@on(*QUEUED)
def test_an_update_is_visible_while_the_job_runs_and_while_it_waits(jobs):
    seen = []

    @jobs.task("report")
    def report():
        current_job.update_meta(stage="one")
        seen.append(jobs.find_job(current_job.id).meta)
        current_job.sleep("nap", 60)

    sent = jobs.dispatch(report(), meta=OWNER)
    jobs.work_one()

    assert seen == [jobs.find_job(sent).meta] == [{**OWNER, "stage": "one"}]


@on(*QUEUED)
@pytest.mark.parametrize("meta", [None, OWNER])
def test_an_update_is_no_checkpoint(jobs, meta):
    calls = []

    @jobs.task("guarded", middleware=lambda: [Skip.when(lambda job: calls)])
    def guarded():
        calls.append(current_job.update_meta(stage="one"))
        raise KeyboardInterrupt

    jobs.dispatch(guarded(), meta=meta)
    with pytest.raises(KeyboardInterrupt):
        jobs.work_one()
    result = jobs.work_one()

    result.assert_skipped()
    assert result.settlement.reservation.history[-1].event is Event.INTERRUPTED


@pytest.mark.parametrize(
    ("meta", "error"),
    [
        ([("owner", 7)], InvalidArgument),
        ({7: "owner"}, InvalidArgument),
        ({"owner": object()}, UnserializableJob),
        ({"text": "x" * 5000}, UnserializableJob),
    ],
)
def test_invalid_metadata_is_rejected_before_anything_is_stored(jobs, double, meta, error):
    with pytest.raises(error, match="meta"):
        jobs.dispatch(double(1), meta=meta)

    assert jobs.work_one() is None


def test_updates_count_towards_the_size_limit(jobs):
    jobs.dispatch(jobs.task("grow")(lambda: current_job.update_meta(b="x" * 3000))(), meta={"a": "x" * 3000})

    assert isinstance(jobs.work_one().error, UnserializableJob)


def test_forged_metadata_is_ignored(shop, jobs, double):
    sent = jobs.dispatch(double(1), meta=OWNER)
    with shop.engine.begin() as connection:
        connection.exec_driver_sql("UPDATE flask_jobs SET body = replace(body, ': 7}', ': 8}')")

    assert jobs.find_job(sent).meta == {}


@pytest.mark.parametrize("sensitive", [(), ("token",)])
def test_operators_see_metadata_unless_the_job_is_sensitive(shop, jobs, sensitive):
    sent = jobs.dispatch(jobs.task("t", sensitive=sensitive)(lambda token: 1)("s3cr3t"), meta={"owner": "margaret"})
    before = command(shop, "show", sent.id) + command(shop, "show", sent.id, "--json")
    drain(jobs)
    after = command(shop, "show", sent.id) + command(shop, "show", sent.id, "--json")

    assert before.count("margaret") == after.count("margaret") == (0 if sensitive else 2)
    assert jobs.find_job(sent).meta == {"owner": "margaret"}


@on(*EVERYWHERE)
def test_a_dispatch_can_keep_the_result(jobs, double, travel):
    kept, other = jobs.dispatch(double(2), keep_result=dt.timedelta(days=1)), jobs.dispatch(double(2))
    (many,) = jobs.dispatch_many([double(3)], keep_result=DAY)
    drain(jobs)
    assert jobs.find_job(other).state == "ended"
    travel(DAY - 100)

    assert (jobs.find_job(kept).value, jobs.find_job(many).value) == (4, 6)


def states(jobs, ids):
    infos = [jobs.find_job(job_id) for job_id in ids]
    assert [info.meta for info in infos] == [OWNER] * len(infos)
    return [info.reason or info.state for info in infos]


@on(*QUEUED)
def test_every_job_of_a_chain_can_be_polled(shop, jobs, double):
    add(shop, "new")
    chain = jobs.chain([double(1), double(2), double(3)], catch=Note("catch"), meta=OWNER)
    ids = [*chain.job_ids, chain.callback_ids["catch"]]
    assert states(jobs, ids) == ["waiting"] * 4
    shop.session.commit()

    assert (ids[0], jobs.find_job(ids[2], of=double).name) == (chain.id, "double")
    assert jobs.work_one().id == ids[0]
    assert states(jobs, ids) == ["ended", "waiting", "waiting", "waiting"]
    assert [result.id for result in drain(jobs)] == ids[1:3]
    assert states(jobs, ids) == ["ended", "ended", "ended", "skipped"]


@on(*QUEUED)
def test_the_later_links_of_a_cancelled_chain_are_cancelled(jobs, double):
    chain = jobs.chain([double(1), double(2), double(3)], meta=OWNER)
    jobs.work_one()
    jobs.cancel(chain.job_ids[1])

    assert states(jobs, chain.job_ids) == ["ended", "cancelled", "cancelled"]


@on(*QUEUED)
def test_links_wait_behind_a_failed_link(jobs, double, broken):
    chain = jobs.chain([broken(), double(2)], catch=double(0), meta=OWNER)
    drain(jobs)

    assert states(jobs, [*chain.job_ids, chain.callback_ids["catch"]]) == ["failed", "waiting", "ended"]


@on(*EVERYWHERE)
def test_every_job_of_a_batch_can_be_polled(jobs, double, store):
    batch = jobs.batch([double(1), double(2)], then=double(3), catch=double(4), finally_=double(5), meta=OWNER)
    ids = [*batch.job_ids, *(batch.callback_ids[role] for role in ("then", "catch", "finally"))]
    if store != "sync":
        assert states(jobs, ids) == ["waiting"] * 5
        jobs.work_one()
        assert states(jobs, ids) == ["ended", *["waiting"] * 4]
    drain(jobs)

    assert states(jobs, ids) == ["ended", "ended", "ended", "skipped", "ended"]


@on(*QUEUED)
def test_the_callback_of_a_failed_batch_is_skipped(jobs, double, broken):
    batch = jobs.batch([broken(), double(2)], then=double(3), meta=OWNER)
    drain(jobs)

    assert states(jobs, [*batch.job_ids, batch.callback_ids["then"]]) == ["failed", "skipped", "skipped"]


@on(*QUEUED)
def test_the_callback_waits_while_a_retry_could_complete_the_batch(jobs, double):
    outcomes = iter([0, 1])
    flaky = jobs.task("flaky", max_attempts=1)(lambda: 1 / next(outcomes))
    batch = jobs.batch([flaky()], then=double(3), allow_failures=True, meta=OWNER)
    drain(jobs)
    assert states(jobs, batch.callback_ids.values()) == ["waiting"]

    jobs.retry(batch.job_ids[0])
    assert [result.id for result in drain(jobs)][-1] == batch.callback_ids["then"]


@on(*QUEUED)
def test_links_after_one_that_was_dropped_as_a_duplicate_have_ended(jobs, double):
    single = jobs.task("single", unique=True)(lambda: None)
    jobs.dispatch(single(), delay=DAY)
    chain = jobs.chain([double(1), single(), double(2)], meta=OWNER)
    drain(jobs)

    assert states(jobs, chain.job_ids) == ["ended", "skipped", "skipped"]


@on("sqlite", "redis")
@pytest.mark.parametrize("kind", ["chain", "batch"])
@pytest.mark.parametrize("progress", ["queued", "running", "finished"])
@pytest.mark.parametrize("reads", range(9))
def test_a_job_that_is_queued_during_the_lookup_is_never_unknown_or_ended(jobs, monkeypatch, kind, progress, reads):
    task, driver, calls = jobs.task("last", keep_result=60)(lambda: 1), jobs.driver(), itertools.count()
    if kind == "chain":
        job_id = jobs.chain([Note("first"), task()], meta=OWNER).job_ids[-1]
    else:
        job_id = jobs.batch([Note("first")], then=task(), meta=OWNER).callback_ids["then"]

    def advance_before(read):
        def advance_and_read(*arguments):
            if next(calls) == reads:
                jobs.work_one()
                if progress == "running":
                    driver.claim_record(pop_one(driver))
                elif progress == "finished":
                    jobs.work_one()
            return read(*arguments)

        return advance_and_read

    for name in ("find_record", "find_in_store", "find_failed", "find_note", "ended_at", "chain", "batch"):
        monkeypatch.setattr(driver, name, advance_before(getattr(driver, name)))

    assert states(jobs, [job_id])[0] in ("waiting", "running", "done")


def test_a_deleted_row_leaves_the_rest_of_the_metadata_readable(shop, jobs, double):
    order = add(shop, "new")
    shop.session.commit()
    sent = jobs.dispatch(double(1), meta={"order": order, **OWNER})
    shop.session.delete(order)
    shop.session.commit()

    assert jobs.find_job(sent).meta["owner"] == 7


@pytest.mark.parametrize("atomic", [False, True])
def test_middleware_can_update_the_metadata_after_the_job(jobs, atomic):
    class Meter:
        def handle(self, job, call_next):
            call_next()
            current_job.update_meta(cost=1)

    sent = jobs.dispatch(jobs.task("metered", atomic=atomic, middleware=[Meter()])(lambda: None)())
    jobs.work_one().assert_done()

    assert jobs.find_job(sent).meta == {"cost": 1}


def test_a_job_cannot_assign_to_its_metadata(jobs):
    assert isinstance(jobs.run(jobs.task("set")(lambda: operator.setitem(current_job.meta, "a", 1))()).error, TypeError)


@on(*QUEUED)
def test_a_member_that_was_dropped_as_a_duplicate_has_ended(jobs):
    single = jobs.task("single", unique=True)(lambda: None)
    batch = jobs.batch([single(), single()])

    assert [jobs.find_job(job_id).state for job_id in batch.job_ids] == ["waiting", "ended"]


@on(*QUEUED)
def test_ids_near_those_of_a_workflow_are_unknown(jobs, double):
    chain, batch = jobs.chain([double(1), double(2)]), jobs.batch([double(1)])

    for unknown in (chain.chain, f"{chain.chain[:-1]}3", batch.id, f"{batch.id[:-1]}9"):
        assert jobs.find_job(unknown) is None


@on(*QUEUED)
def test_retry_requeues_a_failed_job_under_a_new_id(shop, jobs, broken, store):
    sent = jobs.dispatch(broken(), keep_result=60)
    assert jobs.retry(sent) is None
    for _ in range(2):
        drain(jobs)
        new_id = jobs.retry(sent.id)
        assert (jobs.find_job(sent).id, jobs.find_job(sent).state) == (new_id, "waiting")

    assert jobs.retry(uuid.uuid4()) is None
    assert store == "fake" or "the application" in command(shop, "log")


@on(*QUEUED)
def test_retry_raises_if_the_unique_key_is_taken(jobs):
    task = jobs.task("single", unique=True)(lambda: current_job.fail("no"))
    failed = jobs.dispatch(task())
    drain(jobs)
    holder = jobs.dispatch(task())

    with pytest.raises(KeyHeld) as raised:
        jobs.retry(failed)
    assert raised.value.holder == holder.id


@on(*EVERYWHERE)
def test_there_are_no_workers_and_no_retries_without_a_command(jobs):
    assert (jobs.workers(), jobs.workers("mail"), jobs.retry(uuid.uuid4())) == ([], [], None)
