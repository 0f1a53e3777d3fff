from __future__ import annotations

import datetime as dt
from zoneinfo import ZoneInfo

import pytest

from flask_jobs import InvalidArgument, next_tick


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        pytest.param("2030-01-01T02:30+01:00", "2030-01-02T01:30", id="strictly later"),
        pytest.param("2030-03-31T00:00+01:00", "2030-03-31T01:00", id="after a skipped hour"),
        pytest.param("2030-10-27T02:30+02:00", "2030-10-28T01:30", id="once in a repeated hour"),
    ],
)
@pytest.mark.parametrize("zone", ["Europe/Berlin", ZoneInfo("Europe/Berlin")])
def test_next_tick_respects_the_time_zone_and_is_returned_in_utc(
    after: str, expected: str, zone: str | ZoneInfo
) -> None:
    tick = next_tick("30 2 * * *", after=dt.datetime.fromisoformat(after), timezone=zone)

    assert tick.isoformat() == f"{expected}:00+00:00"


@pytest.mark.parametrize(
    "invalid",
    [
        *({"cron": cron} for cron in ("", "0 0 31 2 *", "61 * * * *", None)),
        *({"timezone": zone} for zone in ("", "Europe", "Europe/Nowhere", None)),
        *({"after": after} for after in (dt.datetime(2030, 1, 1), 0)),
    ],
)
def test_next_tick_rejects_invalid_arguments(invalid: dict[str, object]) -> None:
    with pytest.raises(InvalidArgument):
        next_tick(**{"cron": "@daily", "after": dt.datetime.now(dt.UTC), "timezone": "UTC", **invalid})
