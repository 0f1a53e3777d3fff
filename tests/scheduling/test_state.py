from __future__ import annotations

import datetime as dt
from dataclasses import replace

import pytest

from flask_jobs._internal.cron import Cron, Interval
from flask_jobs.scheduling.state import KEPT_TICKS, StoredSchedule, Tick, TickResult, next_state

AT_7, AT_8 = Cron("0 7 * * *"), Cron("0 8 * * *")


def at(text: str) -> int:
    """Parse a day, hour and minute of March 2026 (UTC) into a timestamp."""
    return int(dt.datetime.strptime(f"2026-03-{text}", "%Y-%m-%d %H:%M").replace(tzinfo=dt.UTC).timestamp())


def stored(timing: Cron | Interval = AT_7, next_tick: str = "02 07:00", **parts: object) -> StoredSchedule:
    return replace(StoredSchedule(str(timing), at(next_tick), declared_at=at("01 00:00")), **parts)  # type: ignore[arg-type]


def test_new_schedule_does_not_fire_for_past_ticks() -> None:
    schedule, ticks = next_state(None, AT_7, now=at("02 07:00"), started_at=at("02 07:00"))

    assert (schedule.next, ticks) == (at("03 07:00"), ())


@pytest.mark.parametrize(
    ("missed", "grace", "now", "expected"),
    [
        ("latest", None, "02 07:00", ["02 07:00"]),
        ("latest", None, "05 06:59", ["04 07:00"]),
        ("latest", 3_600.0, "05 07:59", ["05 07:00"]),
        ("latest", 3_600.0, "05 08:01", []),
        ("all", None, "04 12:00", ["02 07:00", "03 07:00", "04 07:00"]),
        ("all", 86_400.0, "04 06:00", ["03 07:00"]),
        ("none", None, "02 07:01", ["02 07:00"]),
        ("none", None, "02 07:02", []),
    ],
)
def test_missed_ticks_follow_the_catch_up_policy(
    missed: str, grace: float | None, now: str, expected: list[str]
) -> None:
    schedule, ticks = next_state(stored(), AT_7, now=at(now), started_at=at("05 12:00"), missed=missed, grace=grace)

    assert ticks == [at(tick) for tick in expected]
    assert schedule.next == (ticks[0] if ticks else AT_7.after(at(now)))
    assert [tick.result for tick in schedule.ticks] == ([] if at("02 07:00") in ticks else [TickResult.MISSED])


def test_catch_up_after_long_downtime_is_capped() -> None:
    often = Interval(1)
    night = stored(often, "02 20:00")

    assert len(next_state(night, often, now=at("03 08:00"), started_at=0, missed="all")[1]) == 100
    assert next_state(night, often, now=at("03 08:00"), started_at=0)[1] == [at("03 08:00")]


def test_ticks_during_a_pause_are_recorded_and_skipped() -> None:
    paused, ticks = next_state(stored(paused_since=at("01 12:00")), AT_7, now=at("04 12:00"), started_at=0)

    assert (ticks, paused.ticks) == ((), (Tick(at("02 07:00"), TickResult.PAUSED),))
    assert next_state(replace(paused, paused_since=None), AT_7, now=at("04 12:01"), started_at=0)[1] == ()


def test_newer_code_replaces_the_timing_and_older_code_stops_firing() -> None:
    new, _ = next_state(stored(), AT_8, now=at("02 06:59"), started_at=at("02 06:59"))

    seen, ticks = next_state(new, AT_7, now=at("02 07:00"), started_at=at("01 00:00"))

    assert (new.timing, new.next) == (str(AT_8), at("02 08:00"))
    assert (seen.timing, seen.next, ticks) == (new.timing, new.next, ())


def test_a_tick_missed_between_a_deploy_and_its_rollback_is_fired_late() -> None:
    new, _ = next_state(stored(), AT_8, now=at("02 06:59"), started_at=at("02 06:59"))

    back, _ = next_state(new, AT_7, now=at("02 07:05"), started_at=at("02 07:05"))

    assert next_state(back, AT_7, now=at("02 07:05"), started_at=at("02 07:05"))[1] == [at("02 07:00")]


def test_a_missed_tick_is_not_fired_after_a_rollback_if_the_newer_schedule_already_fired() -> None:
    new, _ = next_state(stored(), AT_8, now=at("02 06:59"), started_at=at("02 06:59"))
    fired = new.after(Tick(at("02 08:00"), TickResult.PUSHED, "id"), next_tick=at("03 08:00"))

    back, _ = next_state(fired, AT_7, now=at("02 08:05"), started_at=at("02 08:05"))

    assert back.next == at("03 07:00")


def test_a_stored_timing_that_differs_from_the_code_is_marked_unclaimed_until_confirmed_or_replaced() -> None:
    newer = stored(AT_8, "02 08:00", declared_at=at("01 12:00"))

    marked, _ = next_state(newer, AT_7, now=at("01 13:00"), started_at=0)
    confirmed, _ = next_state(marked, AT_8, now=at("01 13:01"), started_at=0)
    replaced, _ = next_state(marked, AT_7, now=at("01 13:02"), started_at=0, is_unclaimed=True)

    assert marked.unclaimed_since == at("01 13:00")
    assert next_state(marked, AT_7, now=at("01 13:01"), started_at=0) == (marked, ())
    assert confirmed == newer
    assert (replaced.timing, replaced.next) == (str(AT_7), at("02 07:00"))


def test_stored_schedule_round_trips_with_unknown_fields() -> None:
    schedule = stored(replaced=(str(AT_8), at("02 08:00")), problem="ValueError: ä", rest={"later": [1]})
    for number in range(30):
        schedule = schedule.after(Tick(number, TickResult.PUSHED, f"id {number}"), next_tick=number + 1)

    text = schedule.dump()

    assert StoredSchedule.load(text) == schedule
    assert len(schedule.ticks) == KEPT_TICKS
    assert text.isascii()


@pytest.mark.parametrize("text", ["", "7", "[]", "{}", '{"timing":"x"}', '{"timing":"x","next":"soon"}'])
def test_corrupt_schedule_loads_as_none(text: str) -> None:
    assert StoredSchedule.load(text) is None
