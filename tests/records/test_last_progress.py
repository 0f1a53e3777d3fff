"""A job's last progress outlives the job."""

from __future__ import annotations

import math

import pytest

from flask_jobs import StoreRefused, clock, current_job
from tests.support.stores import EVERYWHERE, QUEUED, drain, on


@pytest.fixture
def load(jobs):
    @jobs.task("load")
    def load(ending="", message="Finished"):
        current_job.progress(1, 250)
        current_job.progress(250, 250, message)  # throttled
        if ending == "release":
            current_job.release(600)
        elif ending == "fail":
            current_job.fail("No more rows")

    return load


@on(*EVERYWHERE)
def test_progress_is_kept_after_a_success_and_the_state_is_unchanged(jobs, load):
    sent = jobs.dispatch(load(message="😀" * 10_000))
    drain(jobs)

    info = jobs.find_job(sent)

    assert (info.state, info.outcome, info.reason) == ("ended", "succeeded", None)
    assert (info.progress.done, info.progress.message) == (250, "😀" * 2_000)


@on(*QUEUED)
def test_progress_is_kept_after_a_failure_or_a_cancellation(jobs, load):
    failed, released = jobs.dispatch(load("fail")), jobs.dispatch(load("release"), meta={"owner": 7})
    jobs.work_one()
    jobs.work_one()
    jobs.cancel(released.id)

    infos = [jobs.find_job(failed), jobs.find_job(released)]

    assert [(info.outcome, info.progress.done) for info in infos] == [("failed", 250), ("cancelled", 250)]


@on("sqlite")
def test_progress_is_kept_for_an_hour(jobs, load, monkeypatch):
    with jobs.fake():
        sent, now = jobs.dispatch(load()), clock.now()
        jobs.work_one()

        monkeypatch.setattr(clock, "now", lambda: now + 3_500)
        assert jobs.find_job(sent).progress.done == 250
        monkeypatch.setattr(clock, "now", lambda: now + 3_700)
        assert jobs.find_job(sent).progress is None


@on("sqlite")
def test_only_jobs_with_progress_write_it_and_a_failed_write_is_harmless(shop, jobs, load, monkeypatch, caplog):
    def refuse(*args, **options):
        raise StoreRefused("read-only")

    monkeypatch.setattr(type(shop.driver()), "write_notes", refuse)
    jobs.dispatch_many([jobs.task("plain")(lambda: None)(), load()])

    jobs.work_one().assert_done()
    assert "last progress" not in caplog.text
    jobs.work_one().assert_done()
    assert "last progress" in caplog.text


@on("sqlite")
def test_an_infinite_total_does_not_fail_the_job(jobs):
    jobs.dispatch(jobs.task("endless")(lambda: current_job.progress(1, math.inf))())

    jobs.work_one().assert_done()
