"""Table-driven tests of how many worker processes a pool needs."""

from __future__ import annotations

import pytest

from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.supervisor.autoscaler import (
    Backlog,
    BusyThread,
    MeanRunTimes,
    desired_processes,
    saturating_jobs,
    share,
)
from flask_jobs.worker.settings import PoolRules

BY_TIME = PoolRules(1, 20, clear_in=30)
BY_NUMBER = PoolRules(0, 4, jobs_each=5)


@pytest.mark.parametrize(
    ("rules", "backlogs", "busy", "threads", "expected"),
    [
        # Nothing is due.
        (BY_TIME, [], [], 1, 1),
        (BY_NUMBER, [], [], 1, 0),
        (BY_TIME, [Backlog(0, 3_600)], [BusyThread(5)], 1, 1),
        # The combined work of all queues must finish within `clear_in`.
        (BY_TIME, [Backlog(1_000, 1.0)], [], 1, 20),
        (BY_TIME, [Backlog(300, 1.0)], [], 1, 10),
        (BY_TIME, [Backlog(301, 1.0)], [], 1, 11),
        (BY_TIME, [Backlog(60, 1.0), Backlog(10, 6.0)], [], 1, 4),
        (BY_TIME, [Backlog(1)], [], 1, 1),
        # A job needs no more than one thread, however long it runs.
        (BY_TIME, [Backlog(3, 3_600.0)], [], 1, 3),
        # A thread whose job outlasts `clear_in` does not help with the backlog.
        (BY_TIME, [Backlog(30, 1.0)], [BusyThread(31), BusyThread(29)], 1, 2),
        (BY_TIME, [Backlog(30, 1.0)], [BusyThread(1, usual=600), BusyThread(1, usual=600)], 1, 3),
        # Threads share a process.
        (BY_TIME, [Backlog(300, 1.0)], [], 5, 2),
        (BY_TIME, [Backlog(300, 1.0)], [BusyThread(60)], 5, 3),
        # Scaling by job count ignores run times.
        (BY_NUMBER, [Backlog(1, 600.0)], [], 1, 1),
        (BY_NUMBER, [Backlog(5), Backlog(5)], [], 1, 2),
        (BY_NUMBER, [Backlog(11)], [], 1, 3),
        (BY_NUMBER, [Backlog(500)], [], 1, 4),
        # Jobs that wait in partitions count, up to one thread for each partition that can proceed.
        (BY_TIME, [Backlog(19, 0.5, waiting=281, reserved=1)], [], 1, 5),
        (BY_TIME, [Backlog(2, waiting=10_000, reserved=1)], [], 1, 3),
        (BY_TIME, [Backlog(0, 600.0, waiting=10_000, reserved=1)], [BusyThread(60)], 1, 1),
        (BY_TIME, [Backlog(0, waiting=10_000), Backlog(30)], [], 1, 1),
        (BY_NUMBER, [Backlog(0, waiting=10_000)], [], 1, 0),
        # Floating-point sums that slightly exceed an integer.
        (PoolRules(1, 20, clear_in=1), [Backlog(3, 0.1)] * 10, [], 1, 3),
    ],
)
def test_pool_size_matches_the_workload(
    rules: PoolRules, backlogs: list[Backlog], busy: list[BusyThread], threads: int, expected: int
) -> None:
    assert desired_processes(rules, backlogs, busy, threads=threads) == expected


@pytest.mark.parametrize("rules", [BY_TIME, BY_NUMBER, PoolRules(1, 7, clear_in=7)])
@pytest.mark.parametrize("seconds", [0.001, 0.3, 7.0, 3_600.0])
@pytest.mark.parametrize("threads", [1, 3])
def test_large_backlog_scales_the_pool_to_its_maximum(rules: PoolRules, seconds: float, threads: int) -> None:
    enough = saturating_jobs(rules, seconds, threads=threads)

    for jobs in (enough, 10 * enough):
        assert desired_processes(rules, [Backlog(jobs, seconds)], threads=threads) == rules.max_processes


def test_run_time_estimate_starts_at_one_second_and_follows_measurements() -> None:
    times = MeanRunTimes()

    assert (times.of_queue("mail"), times.of_name("shop.send")) == (1.0, 1.0)

    times.add([EndedAttempt("1", "shop.send", "mail", "done", 1, 0.0, 0.0, 8.0)])
    assert (times.of_queue("mail"), times.of_name("shop.send")) == (8.0, 8.0)
    times.add([EndedAttempt("2", "shop.send", "mail", "done", 1, 0.0, 0.0, 2.0)] * 200)
    assert times.of_queue("mail") == pytest.approx(2.0, abs=0.01)
    assert times.of_name("shop.other") == 1.0


@pytest.mark.parametrize(
    ("names", "seconds"),
    [
        ([], 0.01),
        (["shop.quick"], 0.01),
        # Job names that have never run, or not recently.
        (["shop.new"], 1.0),
        (["shop.old"], 1.0),
        (["shop.quick", "shop.quick", "shop.quick", "shop.new"], 0.2575),
    ],
)
def test_backlog_run_time_is_estimated_from_recently_fetched_jobs(names: list[str], seconds: float) -> None:
    times = MeanRunTimes()
    times.add([EndedAttempt("1", "shop.old", "mail", "done", 1, 0.0, 0.0, 0.01)])
    times.add([EndedAttempt("2", "shop.quick", "mail", "done", 1, 0.0, 0.0, 0.01)] * 100)

    assert times.of_queue("mail", names) == pytest.approx(seconds)


def test_unknown_job_name_does_not_lower_the_estimate_of_a_slow_queue() -> None:
    times = MeanRunTimes()
    times.add([EndedAttempt("1", "shop.slow", "mail", "done", 1, 0.0, 0.0, 20.0)])

    assert times.of_queue("mail", ["shop.new"]) == 20.0


@pytest.mark.parametrize(
    ("total", "maximums", "shares"),
    [
        (6, {"a": 4, "b": 4, "c": 4}, {"a": 2, "b": 2, "c": 2}),
        (7, {"c": 4, "b": 4, "a": 4}, {"a": 3, "b": 2, "c": 2}),
        (1, {"b": 4, "a": 4}, {"a": 1, "b": 0}),
        (0, {"a": 4}, {"a": 0}),
        (6, {"a": 1, "b": 10, "c": 10}, {"a": 1, "b": 3, "c": 2}),
        (100, {"a": 4, "b": 5}, {"a": 4, "b": 5}),
        (3, {}, {}),
    ],
)
def test_the_total_worker_limit_is_divided_evenly_and_the_first_supervisors_get_the_remainder(
    total: int, maximums: dict[str, int], shares: dict[str, int]
) -> None:
    assert share(total, maximums) == shares
