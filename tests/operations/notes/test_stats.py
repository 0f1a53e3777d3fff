from __future__ import annotations

import marshal

import pytest

from flask_jobs import clock
from flask_jobs.driver.notes import LONGEST_NOTE
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.notes.stats import (
    HOUR,
    MAX_JOBS,
    OTHERS,
    Histogram,
    Stats,
    raw_note,
    read_stats,
    roll_up,
    sum_stats,
)
from flask_jobs.supervisor.recorder import Recorder
from tests.support.processes import wait_until


def attempt(
    outcome: str = "done", *, name: str = "mail", queue: str = "default", wait: float = 1.0, seconds: float = 0.02
) -> EndedAttempt:
    return EndedAttempt("id", name, queue, outcome, 1, 1_000.0, 1_000.0 + wait, seconds)


def make_stats(*attempts: EndedAttempt) -> Stats:
    stats = Stats()
    stats.add(attempts)
    return stats


@pytest.mark.parametrize(
    ("values", "share", "expected"),
    [
        ([], 0.95, None),
        ([0.02] * 100, 0.95, 0.02),
        ([0.02] * 90 + [3.0] * 10, 0.5, 0.018),
        ([0.02] * 90 + [3.0] * 10, 0.95, 3.0),
        ([0.001], 1.0, 0.001),
        ([14.0], 0.95, 14.0),
        ([8.0, 14.0], 0.95, 14.0),
        ([0.26] * 40, 0.95, 0.26),
        ([1e6], 0.95, 1e6),
    ],
)
def test_quantile_is_estimated_within_its_bucket(values: list[float], share: float, expected: float | None) -> None:
    histogram = Histogram()
    for value in values:
        histogram.add(value)

    assert histogram.quantile(share) == (None if expected is None else pytest.approx(expected, rel=0.1))


def test_stats_are_summed_by_queue_by_name_and_overall() -> None:
    stats = make_stats(
        attempt(),
        attempt("failed", queue="high"),
        attempt("retried", name="report"),
        attempt("released", name="report"),
    )

    assert stats.total().outcomes == {"done": 1, "failed": 1, "retried": 1, "released": 1}
    assert stats.total(queue="high").outcomes == {"failed": 1}
    assert stats.total(name="report").outcomes == {"retried": 1, "released": 1}
    assert (stats.total().ended, stats.total(name="report").ended) == (2, 0)
    assert stats.total().runs.total == stats.total().waits.total == 3


def test_job_names_beyond_the_limit_are_aggregated_into_one_bucket() -> None:
    stats = make_stats(*(attempt(name=f"job-{number}") for number in range(MAX_JOBS + 50)))

    assert stats.total().outcomes["done"] == MAX_JOBS + 50
    assert stats.total(name=OTHERS).outcomes["done"] == 50


def test_the_rollup_counts_each_row_once_in_the_minute_and_hour_totals() -> None:
    driver, minute = MemoryDriver(), driver_minute()
    driver.write_notes(
        [raw_note("a:1", minute, make_stats(attempt(), attempt())), raw_note("b:1", minute, make_stats(attempt()))]
    )
    driver.write_notes([raw_note("a:2", minute + 60, make_stats(attempt("failed")))])
    before = read_stats(driver, since=minute)
    roll_up(driver)
    driver.write_notes([raw_note("a:3", minute, make_stats(attempt()))])

    after = read_stats(driver, since=minute)
    roll_up(driver)

    assert {at: each.total().outcomes for at, each in before.items()} == {
        minute: {"done": 3},
        minute + 60: {"failed": 1},
    }
    assert {at: each.total().outcomes for at, each in after.items()} == {
        minute: {"done": 4},
        minute + 60: {"failed": 1},
    }
    assert read_stats(driver, since=minute).keys() == after.keys()
    hours = read_stats(driver, since=minute, span=HOUR)
    assert sum(each.total().outcomes["done"] for each in hours.values()) == 4


def test_rows_are_not_counted_twice_after_a_failed_delete() -> None:
    class Interrupted(MemoryDriver):
        def delete_notes(self, kind: str, keys: object) -> int:
            raise InterruptedError

    driver, minute = Interrupted(), driver_minute()
    driver.write_notes([raw_note("a:1", minute, make_stats(attempt()))])
    for _ in range(2):
        with pytest.raises(InterruptedError):
            roll_up(driver)

    assert read_stats(driver, since=minute)[minute].total().outcomes == {"done": 1}


def test_stats_of_any_size_fit_in_a_note() -> None:
    driver, minute = MemoryDriver(), driver_minute()
    stats = make_stats(*(attempt(name=f"{'x' * 110}-{number}", queue="q" * 80) for number in range(MAX_JOBS)))

    driver.write_notes([raw_note("a:1", minute, stats)])

    assert len(stats.text()) <= LONGEST_NOTE
    assert read_stats(driver, since=minute)[minute].total().outcomes == {"done": MAX_JOBS}


def driver_minute() -> float:
    """The start of the minute two minutes ago."""
    return MemoryDriver().write_notes([]) // 60 * 60 - 120


def test_lost_attempts_are_counted_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    driver = MemoryDriver()
    with Recorder(driver, host="web-1") as recorder:
        recorder.add(marshal.dumps((7, [tuple(attempt())]), 2))

    assert "7 attempts are missing from the statistics" in caplog.text
    assert recorder.totals.total().outcomes == {"done": 1}
    assert recorder.totals.lost == 7


def test_the_first_stats_and_any_failures_are_flushed_early() -> None:
    driver = MemoryDriver()

    def outcomes() -> dict[str, int]:
        return dict(sum_stats(read_stats(driver, since=0.0).values()).total().outcomes)

    recent = attempt()._replace(started=clock.now())
    with Recorder(driver, host="web-1") as recorder:
        recorder.add(marshal.dumps((0, [tuple(recent)]), 2))
        wait_until(lambda: outcomes() == {"done": 1}, what="the first figures", within=5)
        recorder.add(marshal.dumps((0, [tuple(recent._replace(outcome="failed", cause="c1"))]), 2))
        wait_until(lambda: outcomes() == {"done": 1, "failed": 1}, what="the failed job", within=7)
