from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.operations.findings import Finding, worst_first
from flask_jobs.operations.notes.heartbeats import SupervisorReport
from flask_jobs.operations.notes.queue_sizes import QueueRates, backlog_trend
from flask_jobs.operations.queues import QueueStatus, check_queues, read_queue


def queue(name: str = "mail", waiting: float = 400.0, **state: Any) -> QueueStatus:
    return QueueStatus(name, Sizes(ready=3), waiting, **{"is_served": True, **state})


def found(*queues: QueueStatus, late_after: float = 300.0) -> list[str]:
    return [str(finding) for finding in worst_first(check_queues(queues, late_after=lambda name: late_after))]


@pytest.mark.parametrize(
    "quiet",
    [
        queue(waiting=299),
        queue(waiting=0),
        queue(waiting=59, is_served=False),
        queue(waiting=3_599, is_paused=True),
        queue(waiting=3_599, is_paused=True, is_served=False),
        queue(waiting=100, is_served=None),
    ],
)
def test_healthy_queue_produces_no_finding(quiet: QueueStatus) -> None:
    assert found(quiet) == []


def test_findings_state_the_problem_give_advice_and_are_sorted_by_severity() -> None:
    paused = queue("letters", waiting=7_200, is_paused=True)
    unserved = queue("reports", waiting=60, is_served=False)

    assert found(paused, queue("mail", waiting=600), queue("video", waiting=840, is_served=None), unserved) == [
        (
            "No worker serves queue reports: its oldest job has been due for 60 s. "
            "Start a worker with `flask jobs work --queue reports`."
        ),
        (
            "Queue video is backed up: its oldest job has been due for 14 min. "
            "Start more workers, or look for slow jobs with `flask jobs list --queue video --state running`."
        ),
        (
            "Queue mail is backed up: its oldest job has been due for 10 min. "
            "Start more workers, or look for slow jobs with `flask jobs list --queue mail --state running`."
        ),
        "Queue letters is paused: its oldest job has been due for 2 h. Resume it with `flask jobs resume letters`.",
    ]


def test_a_typo_is_suggested_if_an_unserved_queue_resembles_a_served_queue() -> None:
    status = read_queue(MemoryDriver(), "dfault", [SupervisorReport("web-1", 7, ("default", "mail"), 1.0)])

    assert found(replace(status, waiting=60)) == [
        (
            "No worker serves queue dfault: its oldest job has been due for 60 s. "
            "Did you mean the queue 'default', which has workers? "
            "If not, start a worker with `flask jobs work --queue dfault`."
        )
    ]


def test_urgent_findings_are_listed_before_late_queues() -> None:
    kinds = ["paused-queue", "late-queue", "rising-failure", "old-code", "clock"]

    findings = worst_first([Finding(kind, "") for kind in kinds])

    assert [(finding.kind, finding.is_urgent) for finding in findings] == [
        ("rising-failure", True),
        ("clock", True),
        ("late-queue", False),
        ("paused-queue", False),
        ("old-code", False),
    ]


def test_the_finding_for_paused_workers_explains_how_to_resume_them() -> None:
    (finding,) = found(queue(waiting=60, has_paused_workers=True))

    assert finding.startswith("All workers of queue mail are paused: its oldest job has been due for 60 s.")
    assert "flask jobs workers resume" in finding


def test_late_threshold_is_configurable() -> None:
    assert found(queue(waiting=31), late_after=30)
    assert not found(queue(waiting=400), late_after=500)


@pytest.mark.parametrize(
    ("sizes", "ready", "latency", "outlook"),
    [
        ([0, 900, 700, 500], 300, 200, "It will be empty in about 90 s."),
        ([0, 0, 0, 400], 300, 70, "It will be empty in about 3 min."),
        ([0, 0, 0, 0], 300, 40, "due for 40 s."),
        ([0, 0, 100, 400], 300, 130, "due for 2 min."),
        ([0, 100, 200, 250], 300, 200, "The backlog is growing."),
        ([300, 300, 300, 300], 300, 900, "The backlog is not shrinking."),
        ([0, 290, 305, 295], 302, 900, "due for 15 min."),
        ([0, 50_000, 40_000, 30_000], 30_000, 200, "It will be empty in about 3 min."),
    ],
)
def test_the_trend_of_a_backlog_ignores_the_time_before_it_began(sizes, ready, latency, outlook) -> None:
    by_time = {60.0 * minute: size for minute, size in enumerate(sizes)}
    trend = backlog_trend(by_time, ready=ready, latency=latency, now=240)
    queue = QueueStatus("mail", Sizes(ready), waiting=latency, is_served=True)

    (finding,) = check_queues([queue], late_after=lambda _: 30, rates={"mail": QueueRates(trend=trend)})

    assert finding.problem.endswith(outlook)


def test_store_findings_come_first_then_urgent_findings_ordered_by_number_of_affected_jobs() -> None:
    affected = {"store": 0, "stopped-partition": 500, "unserved-queue": 2, "late-queue": 9_000}

    ranked = worst_first(Finding(kind, "", affected=affected[kind]) for kind in sorted(affected))

    assert [finding.kind for finding in ranked] == [*affected]
