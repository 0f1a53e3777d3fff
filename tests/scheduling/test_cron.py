from __future__ import annotations

import datetime as dt
import zoneinfo
from itertools import islice, takewhile

import pytest
from cronsim import CronSim

from flask_jobs._internal.cron import Cron, Interval, Timing, cron_text, time_zone
from flask_jobs.errors import InvalidArgument

# When the new offset takes effect, in UTC. Clocks change at midnight in Santiago, by half an hour in Lord Howe, at 2:45
# in Chatham, and by two hours in Troll.
FORWARD = {
    "Europe/Berlin": "2026-03-29T01:00",
    "America/New_York": "2026-03-08T07:00",
    "Australia/Lord_Howe": "2026-10-03T15:30",
    "America/Santiago": "2026-09-06T04:00",
    "Pacific/Chatham": "2026-09-26T14:00",
    "Antarctica/Troll": "2026-03-29T01:00",
}
BACK = {
    "Europe/Berlin": "2026-10-25T01:00",
    "America/New_York": "2026-11-01T06:00",
    "Australia/Lord_Howe": "2026-04-04T15:00",
    "America/Santiago": "2026-04-05T03:00",
    "Pacific/Chatham": "2026-04-04T14:00",
    "Antarctica/Troll": "2026-10-25T01:00",
}


def utc_timestamp(text: str) -> int:
    return int(dt.datetime.fromisoformat(text).replace(tzinfo=dt.UTC).timestamp())


def around(change: str, timing: Timing) -> list[int]:
    """The ticks from six hours before the change until eight hours after."""
    at = utc_timestamp(change)
    return list(takewhile(lambda tick: tick < at + 8 * 3_600, timing.ticks(at - 6 * 3_600 - 1)))


def shown(timing: Timing, found: list[int]) -> list[str]:
    return [f"{timing.local(tick):%a %H:%M %z}" for tick in found]


@pytest.mark.parametrize(
    ("zone", "cron", "expected"),
    [
        ("Europe/Berlin", "30 2 * * *", ["Sun 03:00 +0200"]),
        ("Europe/Berlin", "0,30 2,3 * * *", ["Sun 03:00 +0200", "Sun 03:30 +0200"]),
        ("America/New_York", "30 2 * * *", ["Sun 03:00 -0400"]),
        ("Australia/Lord_Howe", "15 2 * * *", ["Sun 02:30 +1100"]),
        ("Australia/Lord_Howe", "45 2 * * *", ["Sun 02:45 +1100"]),
        ("America/Santiago", "0 0 * * *", ["Sun 01:00 -0300"]),
        ("America/Santiago", "0 */12 * * *", ["Sun 01:00 -0300"]),
        ("Pacific/Chatham", "0 3 * * *", ["Sun 03:45 +1345"]),
        ("Antarctica/Troll", "30 1,2 * * *", ["Sun 03:00 +0200"]),
    ],
)
def test_time_skipped_by_dst_fires_right_after_the_gap(zone: str, cron: str, expected: list[str]) -> None:
    timing = Cron(cron, zone)

    assert shown(timing, around(FORWARD[zone], timing)) == expected


@pytest.mark.parametrize(
    ("zone", "cron", "expected"),
    [
        ("Europe/Berlin", "30 2 * * *", ["Sun 02:30 +0200"]),
        ("Europe/Berlin", "0 */2 * * *", ["Sat 22:00 +0200", "Sun 00:00 +0200", "Sun 02:00 +0200", "Sun 04:00 +0100"]),
        ("America/New_York", "30 1 * * *", ["Sun 01:30 -0400"]),
        ("Australia/Lord_Howe", "45 1 * * *", ["Sun 01:45 +1100"]),
        ("America/Santiago", "15 23 * * *", ["Sat 23:15 -0300"]),
        ("Pacific/Chatham", "0 3 * * *", ["Sun 03:00 +1345"]),
        ("Antarctica/Troll", "30 1,2 * * *", ["Sun 01:30 +0200", "Sun 02:30 +0200"]),
    ],
)
def test_time_repeated_by_dst_fires_only_the_first_time(zone: str, cron: str, expected: list[str]) -> None:
    timing = Cron(cron, zone)

    assert shown(timing, around(BACK[zone], timing))[: len(expected)] == expected
    assert len({f"{timing.local(tick):%d %H:%M}" for tick in around(BACK[zone], timing)}) == len(
        around(BACK[zone], timing)
    )


@pytest.mark.parametrize(
    "cron", ["0 * * * *", "30 * * * *", "45 * * * *", "*/15 * * * *", "*/10 2 * * *", "*/30 * * * sat"]
)
@pytest.mark.parametrize("zone", FORWARD)
@pytest.mark.ci
def test_minutely_and_hourly_schedules_follow_the_wall_clock(zone: str, cron: str) -> None:
    timing = Cron(cron, zone)

    for change in (FORWARD[zone], BACK[zone]):
        minutes = range(utc_timestamp(change) - 6 * 3_600, utc_timestamp(change) + 8 * 3_600, 60)
        times = [timing.local(minute).replace(tzinfo=None) for minute in minutes]
        matching = [next(CronSim(cron, time - dt.timedelta(seconds=1))) == time for time in times]

        assert around(change, timing) == [minute for minute, fits in zip(minutes, matching, strict=True) if fits]


def test_interval_is_anchored_to_a_monday_rather_than_the_start_time() -> None:
    hosts = [Interval(7 * 86_400).after(utc_timestamp(day)) for day in ("2026-03-02T00:01", "2026-03-08T23:59")]

    assert hosts == [utc_timestamp("2026-03-09T00:00")] * 2
    assert Interval(600).after(utc_timestamp("2026-03-02T10:10")) == utc_timestamp("2026-03-02T10:20")


def test_latest_ticks_are_found_after_an_arbitrarily_long_gap() -> None:
    daily, often = Cron("0 7 * * *"), Interval(1)
    now = utc_timestamp("2026-03-02T12:00")

    assert daily.newest(daily.after(0), now, 1) == [utc_timestamp("2026-03-02T07:00")]
    assert often.newest(0, now + 0.5, 3) == [now - 2, now - 1, now]
    assert daily.newest(utc_timestamp("2026-03-01T07:00"), now, 100) == [
        utc_timestamp(f"2026-03-0{d}T07:00") for d in (1, 2)
    ]


@pytest.mark.parametrize("timing", [Cron("0 7 * * mon-fri", "Europe/Berlin"), Interval(600, "Asia/Tokyo")])
def test_timing_round_trips_through_its_string_form(timing: Timing) -> None:
    assert Timing.parse(str(timing)) == timing


@pytest.mark.parametrize(
    ("timing", "words"),
    [
        (Cron("0 7 * * mon-fri"), "At 07:00 on Monday through Friday"),
        (Interval(600), "Every 10 minutes"),
        (Interval(86_400), "Every day"),
        (Interval(5_400), "Every 90 minutes"),
    ],
)
def test_timing_has_a_human_readable_description(timing: Timing, words: str) -> None:
    assert timing.in_words == words


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("0 25 * * *", "'25' is not a valid hour (0 to 23). Did you mean '0 23 * * *'?"),
        ("60 24 * * *", "Did you mean '0 0 * * *'?"),
        ("0 7 * * monday-fry", "Did you mean '0 7 * * mon-fri'?"),
        ("0 7 * * fri-mon", "Did you mean '0 7 * * fri-sat,sun-mon'?"),
        ("0 22-4 * * *", "Did you mean '0 22-23,0-4 * * *'?"),
        ("*/0 * * * *", "Did you mean '* * * * *'?"),
        ("0 0 30 2 *", "For the last day of the month write '0 0 L 2 *'."),
        ("0 7 * *", "it has 4 of the five fields"),
        ("0 0 7 * * *", "seconds are not supported"),
        ("", "it has 0 of the five fields"),
        ("@dayly", "'@dayly' is not a valid cron expression. Did you mean '@daily'?"),
        ("weekly", "Did you mean '@weekly'?"),
        ("@reboot", "it has 1 of the five fields"),
        ("x y z a b", "'x' is not a valid minute (0 to 59)."),
        (f"{'9' * 5_000} * * * *", "is not a valid minute"),
    ],
)
def test_invalid_cron_expression_is_rejected_with_a_suggestion(text: str, message: str) -> None:
    with pytest.raises(InvalidArgument) as excinfo:
        cron_text(text)

    assert message in str(excinfo.value)


@pytest.mark.parametrize(
    ("weekdays", "expected"),
    [("SAT-SUN", "Sat Sun"), ("6-0", "Sat Sun"), ("tue,fri-sun/2", "Tue Fri Sun"), ("sun-sun", "Sun")],
)
def test_a_range_of_weekdays_may_end_on_sunday(weekdays: str, expected: str) -> None:
    timing = Cron(cron_text(f"0 7 * * {weekdays}"))
    monday = int(dt.datetime(2026, 3, 2, tzinfo=dt.UTC).timestamp())

    week = timing.newest(monday, monday + 7 * 86_400, 7)

    assert " ".join(f"{timing.local(tick):%a}" for tick in week) == expected
    assert "Sunday" in timing.in_words


@pytest.mark.parametrize(
    ("cron", "days"),
    [("0 7 1 * mon", [1, 2, 9, 16, 23, 30]), ("0 7 */2 * mon", [9, 23]), ("0 7 * * mon#1", [2])],
)
def test_day_of_month_and_weekday_are_combined_with_or_unless_one_starts_with_a_star(
    cron: str, days: list[int]
) -> None:
    timing = Cron(cron_text(cron))
    march = int(dt.datetime(2026, 3, 1, tzinfo=dt.UTC).timestamp())

    assert [timing.local(tick).day for tick in timing.newest(march, march + 31 * 86_400, 31)] == days


def test_cron_aliases_are_expanded() -> None:
    assert cron_text("@daily") == "0 0 * * *"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("Europe/Berln", "Did you mean 'Europe/Berlin'?"),
        ("New York", "Did you mean 'America/New_York'?"),
        ("Europe", "Use a name such as 'Europe/Berlin'."),
        ("../x", "There is no time zone '../x'."),
    ],
)
def test_unknown_time_zone_is_rejected_with_a_suggestion(text: str, message: str) -> None:
    with pytest.raises(InvalidArgument) as excinfo:
        time_zone(text)

    assert message in str(excinfo.value)


def test_the_error_for_missing_time_zone_data_suggests_tzdata(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_zone(name: str) -> None:
        raise zoneinfo.ZoneInfoNotFoundError(name)

    monkeypatch.setattr(zoneinfo, "ZoneInfo", no_zone)
    monkeypatch.setattr("flask_jobs._internal.cron.zones_by_lower_case", dict)
    time_zone.cache_clear()

    with pytest.raises(InvalidArgument, match="pip install tzdata"):
        time_zone("Asia/Kathmandu")
    assert time_zone("UTC") is dt.UTC


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Australia/Lord_Howe", "Asia/Kathmandu"])
@pytest.mark.parametrize("text", ["17 2 * * *", "0,59 2 * * sun", "*/25 2 * * sun"])
def test_the_quick_test_misses_no_tick_in_a_year(text, zone):
    cron = Cron(text, zone)

    for tick in islice(cron.ticks(dt.datetime(2030, 1, 1, tzinfo=dt.UTC).timestamp()), 365):
        assert all(cron.may_tick(tick - before, tick + after) for before in (1, 60, 7_000) for after in (0, 59))
