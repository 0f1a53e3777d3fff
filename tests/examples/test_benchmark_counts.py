"""The instruction counter compares its readings with the accepted ones."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.contenders import SideError
from benchmarks.count.__main__ import READINGS
from benchmarks.count.callgrind import count_round_trips, count_type_lookups
from benchmarks.count.comparison import (
    compare_traffic_with_targets,
    compare_with_targets,
    find_regressions,
    find_traffic_regressions,
)
from benchmarks.count.readings import ROWS, TRAFFIC_ROWS, Reading, Readings, Row, Traffic, load_readings, save_readings
from benchmarks.count.versions import find_versions

DEFAULT, HUEY = Row("Redis", "default"), Row("Redis", "huey")
BEFORE, AFTER = Reading(2_000_000, 4), Reading(3_000_000, 5)
FREE_LIMIT, TRAFFIC = Row("PostgreSQL", "free-limit"), Traffic(10, 9, 20)


@pytest.mark.parametrize(
    ("reading", "expected"),
    [
        (Reading(1_000_000, 3), []),
        (Reading(2_020_000, 4.04), []),
        (Reading(2_050_000, 4, type_lookups=50_000), []),
        (Reading(2_071_000, 4, type_lookups=50_000), ["Redis default: instructions rose by 1.05%"]),
        (Reading(2_021_000, 4), ["Redis default: instructions rose by 1.05%"]),
        (Reading(1_000_000, 4.05), ["Redis default: round trips rose by 1.25%"]),
    ],
)
def test_only_a_rise_above_one_percent_is_a_regression(reading: Reading, expected: list[str]) -> None:
    assert list(find_regressions({DEFAULT: reading}, {DEFAULT: BEFORE})) == expected


@pytest.mark.parametrize("row", [HUEY, Row("Redis", "no-queue")], ids=str)
def test_a_rise_outside_flask_jobs_is_not_a_regression(row: Row) -> None:
    assert list(find_regressions({row: AFTER}, {row: BEFORE})) == []


def test_a_row_without_an_accepted_reading_does_not_pass() -> None:
    assert list(find_regressions({DEFAULT: BEFORE}, {})) == ["Redis default: no accepted reading"]


def test_jobs_are_compared_with_huey_on_the_same_store_and_requests_with_a_fixed_target() -> None:
    measured = {DEFAULT: BEFORE, Row("PostgreSQL", "default"): BEFORE, Row("Redis", "request"): AFTER}

    assert list(compare_with_targets(measured, {HUEY: Reading(2_000_000, 8)})) == [
        "Redis default: 1.000 × Huey's instructions (target ≤ 1.02, met), 0.50 × its round trips",
        "Redis request: 3,000,000 instructions (target ≤ 2,950,000, missed)",
    ]


def test_accepting_some_rows_keeps_the_others(tmp_path: Path) -> None:
    path, versions = tmp_path / "readings.json", {"Python": "3.11", "huey": "3"}
    accepted = Readings(versions, {DEFAULT: BEFORE, HUEY: BEFORE})

    save_readings(accepted.merge(Readings({"Python": "3.11"}, {DEFAULT: AFTER})), path)

    assert load_readings(path) == Readings(versions, {DEFAULT: AFTER, HUEY: BEFORE})


def test_readings_from_other_versions_are_reported_and_not_merged() -> None:
    accepted, measured = Readings({"Python": "3.11"}, {HUEY: BEFORE}), Readings({"Python": "3.12"}, {DEFAULT: AFTER})

    assert accepted.describe_differences(measured.versions) == ["Python: 3.11 in the readings, 3.12 here"]
    assert accepted.merge(measured) == measured


def test_every_row_has_an_accepted_reading() -> None:
    assert list(load_readings(READINGS).rows) == ROWS
    assert list(load_readings(READINGS).traffic) == TRAFFIC_ROWS


@pytest.mark.parametrize(
    ("traffic", "expected"),
    [
        (Traffic(5, 5, 5), []),
        (Traffic(10.25, 9.9, 22), []),
        (Traffic(10.3, 9, 20), ["PostgreSQL free-limit: request round trips rose from 10.00 to 10.30"]),
        (Traffic(10, 10, 20), ["PostgreSQL free-limit: worker round trips rose from 9.00 to 10.00"]),
        (Traffic(10, 9, 22.1), ["PostgreSQL free-limit: statements rose from 20.00 to 22.10"]),
    ],
)
def test_only_a_rise_in_traffic_beyond_its_noise_is_a_regression(traffic: Traffic, expected: list[str]) -> None:
    assert list(find_traffic_regressions({FREE_LIMIT: traffic}, {FREE_LIMIT: TRAFFIC})) == expected


def test_traffic_without_an_accepted_reading_does_not_pass() -> None:
    assert list(find_traffic_regressions({FREE_LIMIT: TRAFFIC}, {})) == ["PostgreSQL free-limit: no accepted reading"]


def test_round_trips_are_compared_with_the_targets_of_the_worker_and_the_request() -> None:
    assert list(compare_traffic_with_targets({FREE_LIMIT: Traffic(13, 9, 20), Row("Redis", "backlog"): TRAFFIC})) == [
        "PostgreSQL free-limit: 9.00 round trips in the worker (target ≤ 10, met)",
        "PostgreSQL free-limit: 13.00 round trips in the request (target ≤ 10.5, missed)",
    ]


def test_accepting_traffic_keeps_the_instruction_counts(tmp_path: Path) -> None:
    path, versions = tmp_path / "readings.json", {"Python": "3.11"}

    save_readings(Readings(versions, {DEFAULT: BEFORE}).merge(Readings(versions, {}, {FREE_LIMIT: TRAFFIC})), path)

    assert load_readings(path) == Readings(versions, {DEFAULT: BEFORE}, {FREE_LIMIT: TRAFFIC})


def test_only_the_messages_sent_between_the_marks_are_round_trips() -> None:
    calls = ["sendto", "getsid", "sendto", "recvfrom", "sendto", "getsid", "sendto"]

    assert count_round_trips("\n".join(f"SYSCALL[7,1](44) sys_{call} ( 0 )" for call in calls)) == 2


@pytest.mark.parametrize(("symbol", "expected"), [("find_name_in_mro", 320), ("0x51f0a0", 0)])
def test_type_lookups_are_summed_over_all_callers(symbol: str, expected: int) -> None:
    profile = (
        f"fn=(1) lookup\n10 5\ncfn=(2) {symbol}\ncalls=3 40\n* 300\ncfn=(21) other\ncalls=1 7\n+1 9\n"
        "fn=(21)\ncfn=(2)\ncalls=1 40\n-2 20\n"
        "fn=(2)\n40 320\n"
    )

    assert count_type_lookups(profile) == expected


def test_a_missing_tool_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(SideError, match="needs `valgrind`"):
        find_versions(ROWS)
