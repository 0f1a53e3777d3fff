"""Results, cursors and atomic jobs in worker processes that are killed, frozen and stopped."""

from __future__ import annotations

import signal

import pytest
import sqlalchemy as sa

from flask_jobs.driver.envelope import Ack, Counters
from flask_jobs.drivers.database import schema
from flask_jobs.testing.contract.support import pop_one
from tests.records.system import app
from tests.support.processes import wait_until

from .app import PAGE, ROWS, Entry, db, jobs

SERVERS = ["postgresql", "mariadb"]

on_sql = pytest.mark.parametrize("site_on_each_store", ["sqlite", *SERVERS], indirect=True)


def numbers(shop):
    with shop.app.app_context():
        return sorted(db.session.scalars(sa.select(Entry.number)))


def find(shop, job_id, wait=0):
    with shop.app.app_context():
        return jobs.find_job(job_id, wait=wait)


def survive_a_kill(shop, job_id, *, host_dies):
    if host_dies:
        shop.connection["retry_after"] = 3
        assert shop.work().wait() == -signal.SIGKILL
        del shop.connection["retry_after"]
        wait_until(lambda: find(shop, job_id).state == "waiting")
    else:
        supervisor = shop.supervise()
        assert find(shop, job_id, wait=60).has_ended
        supervisor.send(signal.SIGTERM)
        supervisor.wait()
    assert shop.work("--stop-when-empty").wait() == 0


@pytest.mark.release
@pytest.mark.parametrize(("host_dies", "max_attempts"), [(True, 1), (False, 1), (False, 3)])
def test_a_job_killed_after_its_result_is_stored_does_not_run_again(shop, host_dies, max_attempts):
    (job_id,) = shop.dispatch(app.compute(), max_attempts=max_attempts)

    survive_a_kill(shop, job_id, host_dies=host_dies)

    assert find(shop, job_id).value == 42
    assert [line["event"] for line in shop.ledger()] == ["begin", "kill"]


@on_sql
@pytest.mark.parametrize("host_dies", [False, True])
def test_an_atomic_job_killed_right_after_its_commit_succeeds(shop, host_dies):
    with shop.app.app_context():
        db.session.add(entry := Entry(number=1))
        db.session.commit()
        sent = jobs.chain([app.Consume(entry), app.say("next")], catch=app.say("catch"))

    survive_a_kill(shop, sent.id, host_dies=host_dies)

    assert sorted(line["word"] for line in shop.ledger("said")) == ["next", "receipt"]
    assert (numbers(shop), shop.sizes(), len(shop.ledger("kill"))) == ([2], (0, 0, 0, 0), 1)


def fill_under_kills(shop, job):
    """Return the numbers of the rows, and those of the dispatched jobs."""
    (job_id,) = shop.dispatch(job)
    shop.supervise("--preload")
    assert find(shop, job_id, wait=100).state == "ended"
    assert len(shop.ledger("kill")) == job.kills
    shop.drain("--queue", "later")
    return numbers(shop), sorted(line["word"] for line in shop.ledger("said"))


@on_sql
@pytest.mark.release
def test_an_atomic_cursor_commits_each_row_and_job_exactly_once(shop):
    rows, dispatched = fill_under_kills(shop, app.FillAtomically(kills=6))

    assert rows == dispatched == list(range(ROWS))


@pytest.mark.release
def test_without_atomic_each_kill_repeats_at_most_one_page(shop):
    for found in fill_under_kills(shop, app.Fill(kills=6)):
        assert set(found) == set(range(ROWS))
        assert len(found) <= ROWS + 6 * PAGE


@pytest.mark.release
def test_a_job_yields_on_shutdown_and_resumes_without_skipping_a_page(shop):
    (job_id,) = shop.dispatch(app.Fill(stop_at=4 * PAGE), max_attempts=1)
    worker = shop.work()
    wait_until(lambda: shop.ledger("waiting"))
    worker.send(signal.SIGTERM)
    assert worker.wait() == 0
    assert (numbers(shop), shop.stored(job_id).counters) == (list(range(5 * PAGE)), Counters())
    assert any("yielded" in line for line in worker.lines("INFO"))

    shop.drain()

    assert numbers(shop) == list(range(ROWS))


def freeze_past_the_lease(shop, moment):
    (job_id,) = shop.dispatch(app.freeze(moment))
    shop.connection["retry_after"] = 3
    frozen = shop.work("--stop-when-empty")
    del shop.connection["retry_after"]
    wait_until(lambda: shop.ledger("frozen") and find(shop, job_id).state == "waiting")
    return job_id, frozen


@pytest.mark.release
@pytest.mark.parametrize("site_on_each_store", SERVERS, indirect=True)
def test_a_frozen_worker_commits_nothing_after_its_job_is_taken_over(shop):
    job_id, frozen = freeze_past_the_lease(shop, "write")
    shop.drain()
    frozen.send(signal.SIGCONT)
    frozen.wait()

    assert (numbers(shop), find(shop, job_id).state) == ([2], "done")


@pytest.mark.release
@pytest.mark.parametrize("site_on_each_store", SERVERS, indirect=True)
def test_a_step_frozen_between_update_and_commit_is_committed_once(shop):
    job_id, frozen = freeze_past_the_lease(shop, "commit")
    shop.work()
    wait_until(lambda: find(shop, job_id).state == "running")
    frozen.send(signal.SIGCONT)

    assert find(shop, job_id, wait=60).state == "done"
    assert len(numbers(shop)) == 1


@on_sql
@pytest.mark.release
def test_crash_recovery_of_a_plain_job_does_not_need_the_records_table(shop):
    shop.supervise().started()
    with shop.app.app_context():
        schema.records.drop(db.engine)

    shop.dispatch(app.plain())

    assert wait_until(shop.failed)[0].error.type.endswith("WorkerDied")


@pytest.mark.release
def test_the_leader_deletes_expired_records(shop):
    (job_id,) = shop.dispatch(app.compute())
    with shop.driver() as driver:
        reservation = pop_one(driver)
        driver.write_record(driver.claim_record(reservation), "", 0)
        driver.settle([Ack(reservation)])
        assert driver.find_record(job_id) is not None

        shop.supervise()

        wait_until(lambda: driver.find_record(job_id) is None, within=60)
