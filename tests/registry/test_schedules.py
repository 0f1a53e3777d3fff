from __future__ import annotations

import datetime as dt
import zoneinfo
from dataclasses import dataclass
from typing import Any

import pytest

from flask_jobs import Job, Jobs
from flask_jobs._internal.cron import Cron, Interval
from flask_jobs.errors import ConfigurationError, InvalidArgument, NotRegistered


class Report(Job):
    def handle(self) -> None: ...


@dataclass
class CleanUp(Job):
    region: str

    def handle(self) -> None: ...


class Nameless(Job):
    def handle(self) -> None: ...


@pytest.fixture
def jobs() -> Jobs:
    jobs = Jobs()
    jobs.register("reports.morning")(Report)
    jobs.register("cleanup")(CleanUp)
    return jobs


def test_a_class_a_task_and_an_instance_can_be_scheduled(jobs: Jobs) -> None:
    @jobs.schedule(every=dt.timedelta(minutes=10))
    @jobs.task("mails.fetch")
    def fetch() -> None: ...

    assert jobs.schedule("0 7 * * MON-fri", timezone="Europe/Berlin")(Report) is Report
    jobs.schedule("@daily", job=CleanUp("eu"), name="cleanup.eu", timezone=zoneinfo.ZoneInfo("Asia/Tokyo"))
    found = jobs.registry.schedules.by_name

    assert {name: schedule.timing("UTC") for name, schedule in found.items()} == {
        "mails.fetch": Interval(600, "UTC"),
        "reports.morning": Cron("0 7 * * mon-fri", "Europe/Berlin"),
        "cleanup.eu": Cron("0 0 * * *", "Asia/Tokyo"),
    }
    assert [type(schedule.make()) for schedule in found.values()] == [fetch.job, Report, CleanUp]


def test_duplicate_schedule_name_is_rejected(jobs: Jobs) -> None:
    for region in ("eu", "us"):
        jobs.schedule("@daily", job=CleanUp(region), name=f"cleanup.{region}")

    with pytest.raises(ConfigurationError, match=r"two schedules 'cleanup.eu'.* such as name='cleanup.eu-2'"):
        jobs.schedule("@daily", job=CleanUp("asia"), name="cleanup.eu")


def test_identical_schedule_can_be_declared_twice(jobs: Jobs) -> None:
    jobs.schedule("@daily", job=CleanUp("eu"))
    jobs.schedule("@daily", job=CleanUp("eu"))

    assert list(jobs.registry.schedules.by_name) == ["cleanup"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"job": CleanUp, "every": 60}, "CleanUp cannot be scheduled without arguments.*'region'.*job=CleanUp"),
        ({"job": Report}, "needs either a cron expression.* or every="),
        ({"job": Report, "cron": "* * * * *", "every": 60}, "not both"),
        ({"job": Report, "cron": Report}, "A schedule needs a time.*'Report'"),
        ({"job": Report, "cron": dt.timedelta(minutes=1)}, r"every=timedelta\(minutes=10\)"),
        ({"job": Report, "every": 0.4}, "whole seconds.*nearest is 1"),
        ({"job": Report, "every": -1}, "every must be"),
        ({"job": Report, "every": 60, "missed": "late"}, "Did you mean 'latest'"),
        ({"job": Report, "every": 60, "grace": "long"}, "grace must be"),
        ({"job": Report, "every": 60, "timezone": 1}, "timezone must be a name"),
        ({"job": Report, "cron": "0 7 * * *", "timezone": "Berlin"}, "Did you mean 'Europe/Berlin'"),
        ({"job": Report, "every": 60, "name": "a b"}, "'a b' is not a valid name"),
        ({"job": print, "every": 60}, "above @jobs.register.*'print'"),
    ],
)
def test_invalid_schedule_is_rejected_at_declaration(jobs: Jobs, options: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        jobs.schedule(**options)


def test_the_error_for_an_unregistered_class_explains_the_decorator_order(jobs: Jobs) -> None:
    with pytest.raises(NotRegistered, match=r"jobs.register.* Put @jobs.schedule above that line"):
        jobs.schedule(every=60)(Nameless)
