"""The hints for timings that people type are right, or absent."""

import re

import pytest

from flask_jobs import InvalidArgument

ZONES = {
    "GMT+8": None,
    "Tokio": "Asia/Tokyo",
    "Erope/Berlin": "Europe/Berlin",
    "Europe-Paris": "Europe/Paris",
    "america/new yrok": "America/New_York",
    **dict.fromkeys(["CEST", "PST", "UTC+2", "GMT-5", "Asia/Delhi", "America/Houston", "Bern", "Etc/GMT+15"]),
}


@pytest.mark.parametrize("typed", ZONES)
def test_a_zone_is_suggested_only_for_a_near_miss(jobs, typed):
    with pytest.raises(InvalidArgument) as raised:
        jobs.next_runs("@daily", timezone=typed)

    hint = re.search("Did you mean '(.+)'", str(raised.value))
    assert (hint and hint[1]) == ZONES[typed]


@pytest.mark.parametrize(("typed", "meant"), [("0 9, 17 * * *", "0 9,17 * * *"), ("0 9 * * 1 - 5", "0 9 * * 1-5")])
def test_a_space_within_a_field_is_named(jobs, typed, meant):
    with pytest.raises(InvalidArgument, match=f"the space .* {re.escape(repr(meant))}"):
        jobs.next_runs(typed)


@pytest.mark.parametrize(("typed", "warns"), [("61M", True), ("61m", False), ("1H1M", False)])
def test_a_capital_m_means_minutes_with_a_warning(jobs, caplog, typed, warns):
    first, second = jobs.next_runs(every=typed, count=2)

    assert ((second - first).seconds, "minutes, not months" in caplog.text) == (3_660, warns)


def test_an_hour_before_the_minute_is_swapped(jobs):
    with pytest.raises(InvalidArgument, match="Did you mean '30 9 "):
        jobs.next_runs("9 30 * * *")
