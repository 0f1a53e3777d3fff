"""In tests, schedules fire only when the fake's clock is advanced."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from zoneinfo import ZoneInfo

import pytest
from flask import Flask

from flask_jobs import InvalidArgument, Job, Jobs, current_job, job_dispatched

BERLIN = ZoneInfo("Europe/Berlin")
MONDAY = dt.datetime(2026, 3, 2, 6, 59, tzinfo=BERLIN)

days: list[dt.date] = []


class Report(Job):
    def handle(self) -> None:
        days.append(current_job.scheduled_for.date())


class Unique(Job):
    unique = True

    def handle(self) -> None: ...


@pytest.fixture
def jobs() -> Iterator[Jobs]:
    days.clear()
    jobs = Jobs()
    jobs.register("report")(Report)
    jobs.register("unique")(Unique)
    jobs.schedule("0 7 * * mon-fri", job=Report, timezone="Europe/Berlin")
    app = Flask("shop")
    app.config.update(SECRET_KEY="x", TESTING=True)
    jobs.init_app(app)
    with app.app_context():
        yield jobs


def test_schedule_fires_when_the_clock_passes_its_due_time(jobs: Jobs) -> None:
    dispatched: list[str] = []

    def record(sender: object, *, job_name: str, **_: object) -> None:
        dispatched.append(job_name)

    with jobs.fake() as queue, job_dispatched.connected_to(record):
        queue.travel(MONDAY)
        queue.assert_nothing_pushed()
        queue.travel(60)
        queue.assert_pushed_once(Report)
        queue.drain()

    assert (days, dispatched) == ([dt.date(2026, 3, 2)], ["report"])


def test_time_travel_fires_each_scheduled_run_once(jobs: Jobs) -> None:
    with jobs.fake() as queue:
        queue.travel(MONDAY)
        queue.travel(dt.timedelta(days=7))
        queue.travel(0)

    queue.assert_pushed_times(Report, 5)


def test_running_delayed_jobs_fires_no_schedule(jobs: Jobs) -> None:
    with jobs.fake() as queue:
        queue.travel(MONDAY)
        jobs.dispatch(Report(), delay=86_400)

        assert len(queue.drain(travel=True)) == 1


def test_unique_scheduled_job_is_pushed_once_and_later_runs_are_duplicates(jobs: Jobs) -> None:
    jobs.schedule("0 * * * *", job=Unique)
    with jobs.fake(only=[Unique]) as queue:
        queue.travel(MONDAY)
        queue.travel(5 * 3_600)

    queue.assert_count(1)
    assert len(queue.duplicates(Unique)) == 4


def test_run_helper_accepts_a_scheduled_for_argument(jobs: Jobs) -> None:
    jobs.run(Report(), scheduled_for=dt.datetime(2030, 1, 7, 0, 30, tzinfo=BERLIN)).assert_done()

    assert days == [dt.date(2030, 1, 7)]
    with pytest.raises(InvalidArgument, match="scheduled_for"):
        jobs.run(Report(), scheduled_for=dt.datetime(2030, 1, 7))
