"""Dates and time zones from freezegun, pydantic, pytz and dateutil as job arguments."""

from __future__ import annotations

import datetime as dt
import subprocess
import sys
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import pytz
from dateutil import parser, tz
from flask import Flask
from freezegun import freeze_time
from pydantic import TypeAdapter

from flask_jobs import Jobs, UnserializableJob

BERLIN, PYTZ_BERLIN = ZoneInfo("Europe/Berlin"), pytz.timezone("Europe/Berlin")
AMBIGUOUS = dt.datetime(2024, 10, 27, 2, 30)
PLUS_TWO = dt.timezone(dt.timedelta(hours=2))


def round_trip(value: object) -> Any:
    app, received = Flask(__name__), []
    app.secret_key = "invented"
    jobs = Jobs(app)
    with app.app_context(), jobs.fake() as queue:
        jobs.dispatch(jobs.task("receive")(lambda value: received.append(value))(value))
        queue.drain()[0].assert_done()
    return received[0]


@pytest.mark.parametrize(
    ("value", "zone"),
    [
        (TypeAdapter(dt.datetime).validate_python("2031-05-06T07:08:09Z"), dt.UTC),
        (TypeAdapter(dt.datetime).validate_python("2031-05-06T07:08:09+02:00"), PLUS_TWO),
        (TypeAdapter(dt.time).validate_python("07:08:09+02:00"), PLUS_TWO),
        (pytz.utc.localize(AMBIGUOUS), ZoneInfo("UTC")),
        (pytz.FixedOffset(120).localize(AMBIGUOUS), PLUS_TWO),
        (PYTZ_BERLIN.localize(AMBIGUOUS, is_dst=True), BERLIN),
        (PYTZ_BERLIN.localize(AMBIGUOUS, is_dst=False), BERLIN),
        (PYTZ_BERLIN.localize(AMBIGUOUS, is_dst=True) + dt.timedelta(days=9), PLUS_TWO),
        (parser.parse("2031-05-06T07:08:09Z"), dt.UTC),
        (parser.isoparse("2031-05-06T07:08:09Z"), dt.UTC),
        (parser.parse("2031-05-06T07:08:09+02:00"), PLUS_TWO),
        (AMBIGUOUS.replace(tzinfo=tz.gettz("Etc/UTC")), ZoneInfo("Etc/UTC")),
        (AMBIGUOUS.replace(tzinfo=tz.gettz("Europe/Berlin"), fold=1), BERLIN),
    ],
)
def test_third_party_time_zone_is_converted_to_stdlib_with_the_same_offset(value: Any, zone: dt.tzinfo) -> None:
    received = round_trip(value)

    assert (received.isoformat(), str(received.tzinfo)) == (value.isoformat(), str(zone))


def test_zone_with_unnamed_daylight_saving_rules_is_rejected() -> None:
    with pytest.raises(UnserializableJob, match=r"use zoneinfo\.ZoneInfo"):
        round_trip(AMBIGUOUS.replace(tzinfo=tz.tzstr("EST5EDT")))


def test_frozen_dates_are_accepted_as_values_and_keys() -> None:
    with freeze_time("2031-05-06 07:08:09"):
        value = {dt.date.today(): [dt.datetime.now(), dt.datetime.now(dt.UTC), dt.datetime.now(BERLIN)]}

        assert round_trip(value) == value


IMPORTED_WHILE_FROZEN = """
import datetime as dt
from flask import Flask
from freezegun import freeze_time

with freeze_time("2031-05-06"):
    from flask_jobs import Jobs

    app = Flask("shop")
    app.secret_key = "invented"
    jobs = Jobs(app)
    app.app_context().push()
    task = jobs.task("task")(lambda *values: None)
    jobs.run(task(dt.datetime.now(), dt.date.today())).assert_done()
jobs.run(task(dt.datetime.now(), dt.date.today())).assert_done()
"""


@pytest.mark.ci
def test_real_dates_are_accepted_after_a_first_import_under_freezegun() -> None:
    result = subprocess.run([sys.executable, "-c", IMPORTED_WHILE_FROZEN], capture_output=True, text=True)

    assert result.returncode == 0, result.stderr
