from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

import pytest

from flask_jobs.driver.notes import Note
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.operations.notes.heartbeats import (
    RunningJob,
    SupervisorHeartbeat,
    SupervisorReport,
    WorkerDeath,
    WorkerReport,
    check_heartbeats,
    read_heartbeats,
)
from flask_jobs.operations.queues import read_queues
from tests.support.processes import wait_until


def report(host: str = "web-1", pid: int = 7, up: float = 3_000.0, ago: float = 5.0, **facts: Any) -> SupervisorReport:
    return SupervisorReport(host, pid, ("default",), up, seconds_ago=ago, **facts)


def found(*reports: SupervisorReport) -> list[str]:
    return [str(finding) for finding in check_heartbeats(reports, retry_after=90, has_late_jobs=lambda _: False)]


def test_report_round_trips_and_is_removed_when_its_supervisor_exits() -> None:
    driver = MemoryDriver()
    job = RunningJob("0199e7a1-4d2c-7b1e-9a53-0c6f1f1c2b7d", "shop.note", "mail", 2, 1.5, limit=30.0)
    worker = WorkerReport(1, 8, True, (job,), memory=50_000_000, done=7)
    written = report("wärter " * 40, ago=0.0, version="4f2c1e", workers=(worker,))

    with SupervisorHeartbeat(driver, lambda: written):
        wait_until(lambda: read_heartbeats(driver), what="the report")
        (read,) = read_heartbeats(driver)
    gone = read_heartbeats(driver)

    assert read.seconds_ago < 10
    assert (read.host, read.version, read.workers) == (written.host, "4f2c1e", written.workers)
    assert gone == []


def test_every_heartbeat_of_a_large_fleet_is_read() -> None:
    driver = MemoryDriver()
    for host in ("web-1", "web-2", "web-3"):
        reports = [report(host, pid) for pid in range(700)]
        driver.write_notes([Note("roster", one.key, json.dumps(asdict(one)), 600.0) for one in reports])

    assert len(read_heartbeats(driver)) == 2_100


def test_queues_that_do_not_fit_into_the_heartbeat_are_left_to_be_marked() -> None:
    driver, queues = MemoryDriver(), tuple(f"tenant-{number}" for number in range(6_000))

    with SupervisorHeartbeat(driver, lambda: SupervisorReport("a", 7, queues, 0.0, queue_pattern=("*",))) as heartbeat:
        unlisted = wait_until(lambda: heartbeat.unlisted_queues)
        (read,) = read_heartbeats(driver)

    assert (*read.queues, *unlisted) == queues


def test_oversized_report_omits_the_jobs() -> None:
    driver = MemoryDriver()
    jobs = tuple(RunningJob(str(number), "x" * 120, "default", 1, 0.0) for number in range(1_000))

    with SupervisorHeartbeat(driver, lambda: report(workers=(WorkerReport(1, 8, True, jobs),))):
        wait_until(lambda: read_heartbeats(driver), what="the report")
        (read,) = read_heartbeats(driver)

    assert read.workers == (WorkerReport(1, 8),)


@pytest.mark.parametrize("text", ["[]", "{}", "broken", json.dumps({"host": "a", "pid": "b", "queues": 1})])
def test_unreadable_report_is_skipped(text: str) -> None:
    driver = MemoryDriver()
    driver.write_notes([Note("roster", "web-1:7", text, 60.0)])

    assert read_heartbeats(driver) == []


def test_healthy_workers_produce_no_finding() -> None:
    deaths = (WorkerDeath("exited with code 1", 10.0), WorkerDeath("exited with code 1", 20.0))

    assert found(report(ago=44, deaths=deaths), report("web-2", version="a")) == []


def test_the_finding_for_an_unresponsive_host_says_when_its_jobs_are_requeued() -> None:
    (lately,), (long_ago,) = found(report(ago=60)), found(report(ago=300))

    assert lately.startswith(
        "Host web-1 is not reporting: supervisor 7 sent its last heartbeat 60 s ago. "
        "Its jobs will be requeued within 30 s."
    )
    assert "have been requeued" in long_ago


def test_restarted_host_is_not_reported_as_silent() -> None:
    assert found(report(ago=300), report(pid=8, up=200)) == []
    assert len(found(report(ago=300), report(pid=8, up=400))) == 1


def test_crashing_workers_are_reported_with_the_latest_cause() -> None:
    deaths = tuple(WorkerDeath(f"exited with code {code}", code * 100.0) for code in (4, 3, 2, 9))

    (finding,) = found(report(deaths=deaths))

    assert finding.startswith(
        "Workers on web-1 keep crashing: 3 have died in ten minutes. The last one exited with code 2."
    )


@pytest.mark.parametrize(("new_since", "count"), [(590, 0), (700, 1)])
def test_outdated_workers_are_reported_some_time_after_a_deploy(new_since: float, count: int) -> None:
    reports = [report("web-1", version="old"), report("web-2", up=new_since, version="new"), report("web-3")]

    findings = found(*reports)

    assert len(findings) == count
    assert all("Workers on web-1 run version old, while others have run new for 12 min." in text for text in findings)


def test_version_restored_by_a_rollback_counts_as_current() -> None:
    first, back = report(up=9_000, version="a"), report("web-3", up=700, version="a")

    (finding,) = found(first, report("web-2", up=5_000, version="b"), back)

    assert finding.startswith("Workers on web-2 run version b")


def test_queue_is_flagged_when_all_its_live_workers_are_paused() -> None:
    driver = MemoryDriver()

    (queue,) = read_queues(driver, also=["default"], supervisors=[report(is_paused=True), report(ago=60)])
    (other,) = read_queues(driver, also=["default"], supervisors=[report(is_paused=True), report(pid=8)])

    assert (queue.has_paused_workers, other.has_paused_workers) == (True, False)
