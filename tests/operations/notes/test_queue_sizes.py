from __future__ import annotations

from collections.abc import Mapping

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Envelope
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.notes import queue_sizes
from flask_jobs.operations.notes.heartbeats import SupervisorReport
from flask_jobs.operations.notes.kinds import store_time
from flask_jobs.operations.notes.queue_sizes import (
    QueueRates,
    QueueSizeRecorder,
    count_failed,
    measure_queues,
    rates,
    read_queue_sizes,
    read_rates,
)
from flask_jobs.operations.notes.stats import Stats
from flask_jobs.testing.contract.failed_jobs import failed_jobs


def ended(queue: str, count: int, outcome: str = "done") -> Stats:
    stats = Stats()
    stats.add([EndedAttempt("id", "mail", queue, outcome, 1, 0.0, 0.0, 0.1)] * count)
    return stats


def test_enqueue_rate_is_finished_jobs_plus_queue_growth() -> None:
    before, after = (
        {"mail": Sizes(ready=100), "old": Sizes(ready=50)},
        {"mail": Sizes(ready=400), "new": Sizes(delayed=6)},
    )

    found = rates(ended("mail", 500), {0.0: before, 300.0: after}, seconds=300.0)

    assert found["mail"] == QueueRates(ended=100.0, added=160.0)
    assert found["new"] == QueueRates(ended=0.0, added=1.2)
    assert found["old"] == QueueRates(ended=0.0, added=0.0)


def test_rate_excludes_the_time_before_the_first_worker_started() -> None:
    driver, now = MemoryDriver(), 1_000_000 * 60.0 + 30.0
    minutes = {now - 30.0: ended("mail", 100)}

    def rate(up: float, minutes: Mapping[float, Stats] = minutes) -> float:
        started = SupervisorReport("web-1", 7, ("mail",), up)
        return read_rates(driver, now=now, supervisors=[started], minutes=minutes)["mail"].ended

    assert rate(up=20.0) == 300.0
    assert rate(up=3_600.0) == pytest.approx(100 * 60 / 330)
    # Other workers ran jobs before this supervisor started.
    assert rate(up=20.0, minutes={now - 150.0: ended("mail", 50), **minutes}) == 60.0


def test_small_samples_are_not_extrapolated_to_a_minute() -> None:
    assert rates(ended("mail", 2), {}, seconds=10.0) == {"mail": QueueRates(ended=2.0)}
    assert rates(ended("mail", 50), {}, seconds=10.0) == {"mail": QueueRates(ended=300.0)}


def test_enqueue_rate_is_unknown_without_earlier_queue_sizes() -> None:
    assert rates(ended("mail", 5), {}, seconds=60.0) == {"mail": QueueRates(ended=5.0, added=None)}
    assert rates(ended("mail", 5), {7.0: {"mail": Sizes(1)}}, seconds=60.0) == {"mail": QueueRates(ended=5.0)}
    assert rates(ended("mail", 5, "retried"), {}, seconds=60.0) == {"mail": QueueRates(ended=0.0)}


def test_the_last_recorded_size_is_used_for_a_queue_too_long_to_count(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    driver = MemoryDriver()
    driver.push([Push(Envelope(new_id(), "mail", "long", "{}")) for _ in range(5)])
    monkeypatch.setattr(queue_sizes, "COUNTED", 4)
    counted_now = measure_queues(driver, ["long"])["long"]
    QueueSizeRecorder(driver)()
    driver.clear("long", limit=1)

    recorded = measure_queues(driver, ["long", "other"])

    assert counted_now is not None
    assert recorded["long"] is not None
    assert recorded["other"] is not None
    assert (counted_now.sizes.ready, recorded["long"].sizes.ready, recorded["other"].sizes) == (5, 5, Sizes())
    assert list(read_queue_sizes(driver, since=0.0).values()) == [{"long": Sizes(ready=5)}]


def test_the_last_recorded_count_is_used_if_there_are_too_many_failed_jobs_to_count(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    driver = MemoryDriver()
    monkeypatch.setattr(queue_sizes, "COUNTED", 4)
    failed_jobs(driver, 5)
    counted_now = count_failed(driver)
    QueueSizeRecorder(driver)()
    failed_jobs(driver, 1)

    assert (counted_now, count_failed(driver), driver.count_failed()) == (5, 5, 6)
    assert "" not in read_rates(driver, now=store_time(driver))
