"""Expired results, other connections and the metadata of added members."""

from __future__ import annotations

from contextlib import suppress

import pytest

from flask_jobs import NoResult, current_job
from tests.support.stores import EVERYWHERE, QUEUED, add, drain, on

HOUR = 3_600


@pytest.fixture
def earn(jobs):
    return jobs.task("earn", keep_result=HOUR)(lambda amount: amount or current_job.delete())


@pytest.fixture
def let_pass(jobs, travel):
    def let_pass(seconds):
        travel(seconds)
        jobs.driver().delete_old_records()

    return let_pass


@on(*QUEUED)
@pytest.mark.parametrize("is_deferred", [False, True])
def test_expired_results_raise_even_after_the_batch_is_pruned(shop, jobs, earn, let_pass, is_deferred):
    if is_deferred:
        add(shop, "new")
    batch = jobs.batch([earn(1), earn(2), earn(0)])
    shop.session.commit()
    drain(jobs)
    assert list(jobs.results(earn, within=batch.id)) == [1, 2]

    let_pass(2 * HOUR)

    for _ in range(2):
        with pytest.raises(NoResult, match="have expired"):
            list(jobs.results(earn, within=batch.id))
        jobs.driver().prune_batches(older_than=0)


@on(*QUEUED)
def test_partly_expired_results_raise_before_the_first_value(jobs, earn, travel, let_pass):
    batch = jobs.batch([earn(1)], delay=2 * HOUR, then=earn(3))
    batch.add([earn(2)])
    drain(jobs)
    travel(3 * HOUR)
    drain(jobs)
    let_pass(1)

    with pytest.raises(NoResult, match="have expired"):
        next(jobs.results(earn, within=batch.id))


def test_results_expire_in_the_fake_while_a_job_sleeps(jobs, earn):
    @jobs.task("pay", max_attempts=1)
    def pay():
        batch = current_job.step("dispatch", jobs.batch, [earn(1)])
        current_job.sleep("objections", 2 * HOUR)
        return sum(jobs.results(earn, within=batch.id))

    with jobs.fake() as queue:
        jobs.dispatch(pay())

        queue.drain(travel=True)[-1].assert_failed_with(NoResult)


@on("fake")
def test_results_that_expire_during_the_iteration_raise(jobs, earn, let_pass):
    batch = jobs.batch([earn(1) for _ in range(101)])
    drain(jobs)
    results = jobs.results(earn, within=batch.id)
    next(results)
    let_pass(2 * HOUR)

    with pytest.raises(NoResult, match="have expired"):
        list(results)


@on(*QUEUED)
def test_members_of_other_jobs_do_not_count_as_expired(jobs, earn, let_pass):
    plain, brief = jobs.task("plain")(lambda: 1), jobs.task("brief", keep_result=1)(lambda: 1)
    mixed, without = jobs.batch([plain(), brief(), earn(1), earn(0)]), jobs.batch([plain(), earn(0)])
    drain(jobs)

    let_pass(HOUR / 2)
    assert list(jobs.results(earn, within=mixed.id)) == [1]
    let_pass(200 * HOUR)
    assert list(jobs.results(earn, within=without.id)) == []


def test_a_member_whose_error_was_swallowed_does_not_count_as_expired(jobs):
    class Swallow:
        def handle(self, job, call_next):
            with suppress(ZeroDivisionError):
                call_next()

    invert = jobs.task("invert", keep_result=HOUR, middleware=[Swallow()])(lambda number: 1 / number)
    batch = jobs.batch([invert(0), invert(1)])
    drain(jobs)

    assert list(jobs.results(invert, within=batch.id)) == [1]


@pytest.mark.parametrize("connection", ["other", "database"])
def test_a_job_finds_workflows_on_its_own_connection_and_the_default(open_store, tmp_path, connection):
    jobs = open_store(JOBS_CONNECTIONS={"other": {"driver": "database", "url": f"sqlite:///{tmp_path}/other.db"}}).jobs
    one, seen = jobs.task("one", keep_result=HOUR)(lambda: 1), []
    chain, batch = jobs.chain([one()], connection=connection, delay=HOUR), jobs.batch([one()], connection=connection)
    jobs.work_one(connection=connection)

    @jobs.task("look", connection="other")
    def look():
        seen.extend([jobs.find_chain(chain.chain).id, jobs.find_batch(batch.id).connection])
        seen.extend(jobs.results(one, within=batch.id))

    jobs.dispatch(look())
    jobs.work_one(connection="other").assert_done()

    assert seen == [chain.chain, connection, 1]
    assert (jobs.find_batch(batch.id) is None) == (connection == "other")


@on(*EVERYWHERE)
def test_a_member_passes_on_the_meta_of_the_batch_without_its_own_updates(jobs, store):
    seen = []

    @jobs.task("page")
    def page(number):
        seen.append(dict(current_job.meta))
        current_job.update_meta({"page": number})
        if number < 3:
            current_job.batch.add([page(number + 1)])

    jobs.batch([page(1)], meta={"owner": 7})
    if store != "sync":
        drain(jobs)

    assert seen == [{"owner": 7}] * 3


@on(*QUEUED)
@pytest.mark.parametrize("first", ["waiting", "done", "failed", "cancelled"])
def test_a_member_added_from_outside_gets_the_meta(jobs, let_pass, first):
    seen = []
    member = jobs.task("member")(lambda: first == "failed" and current_job.fail("refused"))
    added = jobs.task("added")(lambda: seen.append(dict(current_job.meta)))
    batch = jobs.batch([member(), member()], meta={"owner": 7}, allow_failures=True)
    if first == "cancelled":
        jobs.cancel(batch.job_ids[0])
    elif first != "waiting":
        jobs.work_one()
    let_pass(2 * HOUR)

    jobs.find_batch(batch.id).add([added()])
    drain(jobs)

    assert seen == [{"owner": 7}]
