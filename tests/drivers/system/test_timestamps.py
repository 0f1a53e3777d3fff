"""Times are stored as Unix timestamps by the store's clock, so time zones do not affect them."""

import datetime as dt

import pytest

from tests.support.faults.support import read_result, start


def utc(*parts):
    return dt.datetime(*parts, tzinfo=dt.UTC).timestamp()


@pytest.mark.parametrize("clock", ["store", "local"])
def test_stored_timestamps_do_not_depend_on_the_time_zone(tmp_path, clock):
    file = tmp_path / "jobs.db"

    pushed_at, web_zone = read_result(start("timestamps.py", file, clock, "push", TZ="America/Phoenix"))
    stored, worker_zone = read_result(start("timestamps.py", file, clock, "show", TZ="Asia/Kolkata"))

    expected = {
        "seconds": pushed_at + 5,
        "timedelta": pushed_at + 5,
        "aware": pushed_at + 5,
        "summer": utc(2031, 3, 30, 1, 30),
        "autumn-first": utc(2031, 10, 26, 0, 30),
        "autumn-second": utc(2031, 10, 26, 1, 30),
    }
    assert web_zone != worker_zone
    for name, timestamp in expected.items():
        assert stored[name] == pytest.approx([timestamp, timestamp, pushed_at], abs=1.0)
