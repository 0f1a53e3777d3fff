"""A stopped job fails however its attempt ends, even without a supervisor. Calls follow a retried job's first id."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from flask_jobs import (
    Access,
    ConnectionLost,
    Job,
    JobInterrupted,
    JobStopped,
    JobTimeout,
    StoreRefused,
    clock,
    current_job,
)
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import After, Entry, Event, Release
from flask_jobs.driver.notes import Note as NewNote
from flask_jobs.execution import attempt
from flask_jobs.testing.contract.support import pop_one
from tests.support.apps import Burst, Note, note
from tests.support.brokers import own_queues, required_rabbitmq
from tests.support.stores import QUEUED, STORES, add, command, drain, on

HOURS = 6 * 3_600


def release(jobs, reservation, delay=HOURS):
    """Release a job like a worker that has not seen the stop request."""
    entry = Entry(Event.ERROR, reservation.now, reservation.attempt)
    jobs.driver().settle([Release(reservation, After(delay), reservation.counters, entry)])


def break_note_reads(jobs, monkeypatch, error):
    def find_note(kind, key):
        raise error

    monkeypatch.setattr(jobs.driver(), "find_note", find_note)


@pytest.fixture
def stopped_job(jobs, monkeypatch):
    """A job class that is stopped during its first attempt, which then ends in the given way."""
    real, skipped = clock.monotonic, []
    monkeypatch.setattr(attempt, "clock", SimpleNamespace(now=clock.now, monotonic=lambda: real() + sum(skipped)))

    @jobs.register("stopped")
    class Stopped(Job):
        max_attempts = 5

        def __init__(self, ending: str, backoff: float = 0) -> None:
            self.ending = ending
            self.backoff = backoff

        def middleware(self):
            return [SimpleNamespace(handle=self.stop_once)]

        def stop_once(self, _job, call_next):
            if current_job.attempt == 1 and not current_job.run.reservation.history:
                note(f"stop: {jobs.stop(current_job.id)}")
                if self.ending == "middleware":
                    current_job.release(self.backoff)
                self.is_first = True
            call_next()

        def handle(self):
            if not hasattr(self, "is_first"):
                note("completed")
            elif self.ending == "release":
                current_job.release(self.backoff)
            elif self.ending == "yield":
                current_job.step("slow", skipped.append, 31)
                current_job.step("next", note, "did not yield")
            else:
                raise {"raise": ValueError, "timeout": JobTimeout, "deploy": JobInterrupted}[self.ending]

        def failed(self, error):
            note(f"failed: {type(error).__name__}")

    return Stopped


@on(*QUEUED)
@pytest.mark.parametrize("ending", ["raise", "release", "middleware", "yield", "timeout", "deploy"])
def test_a_stopped_job_fails_instead_of_being_released(shop, jobs, stopped_job, ending):
    sent = jobs.dispatch(stopped_job(ending, backoff=HOURS))

    (result,) = drain(jobs)

    result.assert_failed_with(JobStopped, "stopped by the application")
    assert shop.noted == ["stop: True", "failed: JobStopped"]
    assert jobs.find_job(sent).state == "failed"


def test_the_fake_does_not_retry_a_stopped_job(jobs, stopped_job):
    with jobs.fake() as queue:
        jobs.dispatch(stopped_job("raise"))
        (result,) = queue.drain()

    result.assert_failed_with(JobStopped)
    assert isinstance(result.error.__cause__, ValueError)


def test_a_job_from_a_broker_is_stopped(open_shop):
    with own_queues() as queues:
        queues.transport().depth("default")  # registers the queue for deletion
        rabbit = {"driver": "rabbitmq", "url": required_rabbitmq(), "store": "database", "prefix": queues.prefix}
        shop = open_shop(JOBS_DEFAULT="rabbit", JOBS_CONNECTIONS={"rabbit": rabbit | {"queue_type": "classic"}})
        with shop.context():
            sent = shop.jobs.dispatch(Burst("x"))
            reservation = pop_one(shop.driver())
            assert shop.jobs.stop(sent)
            release(shop.jobs, reservation, delay=0)
            shop.work()
            shop.jobs.close()

    assert shop.noted == ["x failed: JobStopped"]


@on(*QUEUED)
def test_a_stopped_job_fails_its_chain_and_its_batch(shop, jobs, stopped_job):
    jobs.chain([stopped_job("raise"), Note("next link")], catch=Note("chain catch"))
    jobs.batch([stopped_job("raise")], then=Note("then"), catch=Note("batch catch"))

    drain(jobs)

    assert {*shop.noted} == {"stop: True", "failed: JobStopped", "chain catch", "batch catch"}


@on(*QUEUED)
def test_job_released_before_its_worker_sees_the_stop_request_does_not_restart(shop, jobs, travel):
    sent = jobs.dispatch(Burst("x"))
    reservation = pop_one(jobs.driver())
    assert jobs.stop(sent)
    release(jobs, reservation)

    travel(HOURS + 1)
    jobs.work_one().assert_failed_with(JobStopped)

    assert shop.noted == ["x failed: JobStopped"]


@on(*QUEUED)
def test_a_stopped_job_whose_lease_expired_does_not_start_again(shop, jobs, travel):
    sent = jobs.dispatch(Burst("x"))
    pop_one(jobs.driver())
    assert jobs.stop(sent)

    travel(HOURS)
    jobs.work_one().assert_failed_with(JobStopped)

    assert shop.noted == ["x failed: JobStopped"]


@on(*QUEUED)
def test_stop_works_on_a_job_that_was_released_after_a_failed_cancellation(shop, jobs):
    sent = jobs.dispatch(Burst("x"))
    reservation = pop_one(jobs.driver())

    assert not jobs.cancel(sent)
    release(jobs, reservation)
    assert jobs.stop(sent)

    jobs.work_one().assert_failed_with(JobStopped)
    assert shop.noted == ["x failed: JobStopped"]


def test_stopped_job_fails_instead_of_being_skipped(shop, jobs):
    batch = jobs.batch([Burst("x")])
    reservation = pop_one(jobs.driver())
    assert jobs.stop(reservation.envelope.id)
    entry = Entry(Event.RELEASED, reservation.now, 1)
    jobs.driver().settle([Release(reservation, After(0), reservation.counters.plus(attempts=-1), entry)])
    batch.cancel()

    jobs.work_one().assert_failed_with(JobStopped)

    assert shop.noted == ["x failed: JobStopped"]


@on(*STORES)
def test_a_manual_retry_of_a_stopped_job_runs(shop, jobs, stopped_job):
    sent = jobs.dispatch(stopped_job("raise"))
    drain(jobs)

    command(shop, "retry", sent.id)
    release(jobs, pop_one(jobs.driver()), delay=0)

    jobs.work_one().assert_done()
    assert shop.noted[-1] == "completed"


def test_stop_request_does_not_apply_to_a_later_job_with_the_same_id(shop, jobs, travel):
    sent = jobs.dispatch(Note("first"))
    release(jobs, pop_one(jobs.driver()))
    assert jobs.stop(sent)
    assert jobs.cancel(sent)

    travel(HOURS)
    jobs.dispatch(Burst("x", times=1), id=sent.id)

    drain(jobs)[-1].assert_done()


def test_stop_request_from_an_older_version_also_applies_to_later_attempts(jobs):
    sent = jobs.dispatch(Burst("x"))
    release(jobs, pop_one(jobs.driver()), delay=0)
    jobs.driver().write_notes([NewNote("orders", f"stop/{sent.id}", '{"attempt": 1, "by": "cy"}', HOURS)])

    jobs.work_one().assert_failed_with(JobStopped, "by cy")


def test_successful_first_attempt_does_not_check_for_stop_requests(shop, jobs, monkeypatch):
    failed = jobs.dispatch(Burst("x", times=1), max_attempts=1)
    drain(jobs)
    command(shop, "retry", failed.id)
    jobs.dispatch(Note("new"))
    break_note_reads(jobs, monkeypatch, AssertionError("a request was read"))

    assert [result.error for result in drain(jobs)] == [None, None]


def test_job_does_not_start_while_its_stop_request_is_unreadable(shop, jobs, stopped_job, monkeypatch):
    jobs.dispatch(stopped_job("raise"))
    with monkeypatch.context() as patch:
        break_note_reads(jobs, patch, ConnectionLost("The store is unavailable."))
        jobs.work_one().assert_released()
        jobs.work_one().assert_released()

    jobs.work_one().assert_failed_with(JobStopped)
    assert "completed" not in shop.noted


def test_retries_run_without_permission_to_read_stop_requests(jobs, monkeypatch):
    break_note_reads(jobs, monkeypatch, StoreRefused("permission denied"))
    jobs.dispatch(Burst("x", times=1))

    drain(jobs)[-1].assert_done()


@pytest.fixture
def first_id(shop, jobs):
    """The first id of a job that has failed and was retried twice, and is now waiting."""

    @jobs.task("export", keep_result=3_600, max_attempts=1)
    def export():
        raise ValueError

    first = jobs.dispatch(export()).id
    for _ in range(2):
        drain(jobs)
        jobs.driver().retry(jobs.find_job(first).id, new_id())
    return first


@on(*QUEUED)
@pytest.mark.parametrize("is_deferred", [False, True])
def test_cancel_accepts_the_original_id_of_a_retried_job(shop, jobs, first_id, is_deferred):
    if is_deferred:
        add(shop, "changed")
    cancellation = jobs.cancel(first_id)
    assert cancellation.status.value == ("deferred" if is_deferred else "cancelled")
    shop.session.commit()

    assert (cancellation.id, cancellation.status.value) == (first_id, "cancelled")
    assert drain(jobs) == []


@on(*QUEUED)
def test_stop_and_run_now_actions_accept_the_original_id_of_a_retried_job(jobs, first_id):
    release(jobs, pop_one(jobs.driver()))

    assert jobs.run_now(first_id)
    assert jobs.stop(first_id)

    jobs.work_one().assert_failed_with(JobStopped)


def test_commands_accept_the_original_id_of_a_retried_job(shop, jobs, first_id, monkeypatch):
    monkeypatch.setattr("flask_jobs.cli.workers._WAIT_SECONDS", 0.0)
    current = [jobs.find_job(first_id).id]
    release(jobs, pop_one(jobs.driver()))

    assert json.loads(command(shop, "run-now", first_id, "--json"))["due"] == current
    assert f"{current[0]} is still running" in command(shop, "stop", first_id, exit_code=1)
    assert json.loads(command(shop, "cancel", first_id, "--force", "--json"))["cancelled"] == current


@pytest.mark.parametrize(("action", "key"), [("promote", "due"), ("stop", "stopping"), ("cancel", "cancelled")])
def test_dashboard_accepts_the_original_id_of_a_retried_job(shop, jobs, first_id, action, key):
    shop.app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    current = jobs.find_job(first_id).id
    release(jobs, pop_one(jobs.driver()))

    response = shop.app.test_client().post(
        f"/ops/jobs/{action}?json", data={"id": first_id}, headers={"Authorization": "Bearer x"}
    )

    assert response.json[key] == [current]
