from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from flask_jobs.driver.envelope import ErrorRecord
from flask_jobs.driver.stored import FailureCause
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.events import ConnectionEvents, finding_closed, finding_opened
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.findings import Finding
from flask_jobs.operations.health.anomalies import Baseline, check_failures, check_runs, compute_baseline
from flask_jobs.operations.health.reading import deployed_ago
from flask_jobs.operations.notes.heartbeats import RunningJob, SupervisorReport, WorkerReport
from flask_jobs.operations.notes.kinds import NoteAccess
from flask_jobs.operations.notes.stats import HOUR, Stats
from flask_jobs.supervisor import alerts
from flask_jobs.supervisor.alerts import FindingWatch

NOW = 100 * HOUR


def failure(first_ago: float = 3_000.0, count: int = 12) -> FailureCause:
    error = ErrorRecord("shop.PaymentError", "no answer", 'File "/srv/payments.py", line 41, in charge')
    return FailureCause("c1", "billing.charge", count, NOW - first_ago, NOW, "id", error)


def supervisor(*, up: float = 600.0, version: str | None = "v2", jobs: tuple[RunningJob, ...] = ()) -> SupervisorReport:
    return SupervisorReport("web-1", 7, ("default",), up, version=version, workers=(WorkerReport(1, 8, jobs=jobs),))


@pytest.mark.parametrize(
    ("recent", "day", "first_ago", "deployed", "known", "expected"),
    [
        (12, 12, 300.0, None, False, "rising-failure"),
        (9, 9, 300.0, None, False, None),
        (12, 312, 300.0, None, False, "rising-failure"),  # the baseline is about 2 per ten minutes
        (12, 1_400, 300.0, None, False, None),  # the baseline is about 10
        (1, 1, 300.0, 600.0, False, "new-failure"),
        (1, 1, 900.0, 600.0, False, None),
        (1, 5, 300.0, 600.0, True, None),  # its older jobs were retried
        (0, 5, 300.0, 600.0, False, None),
    ],
)
def test_a_failure_is_reported_if_it_is_new_since_the_deploy_or_becoming_more_frequent(
    recent: int, day: int, first_ago: float, deployed: float | None, known: bool, expected: str | None
) -> None:
    baseline = Baseline({"c1": day}, {"c1": recent}, known_before=frozenset({"c1"} if known else ()))

    found = [finding.kind for finding in check_failures([failure(first_ago)], baseline, deployed=deployed, now=NOW)]

    assert found == ([] if expected is None else [expected])


def test_finding_names_the_job_error_and_location() -> None:
    (finding,) = check_failures([failure()], Baseline({}, {"c1": 412}), deployed=None, now=NOW)

    assert finding.problem == (
        "Failure spike in billing.charge: it has failed 412 times in the last ten minutes "
        "with PaymentError in payments.py, charge."
    )
    assert "flask jobs retry --cause c1" in finding.advice


@pytest.mark.parametrize(
    ("seconds", "usual", "is_found"),
    [(61.0, 1.0, True), (59.0, 1.0, False), (200.0, 30.0, False), (301.0, 30.0, True), (9_999.0, None, False)],
)
def test_a_running_job_is_reported_once_it_exceeds_both_a_minute_and_ten_times_its_usual_run_time(
    seconds: float, usual: float | None, is_found: bool
) -> None:
    running = supervisor(jobs=(RunningJob("id", "report", "default", 1, seconds),))
    baseline = Baseline(runs_p95={} if usual is None else {"report": usual})

    assert [finding.kind for finding in check_runs([running], baseline, {})] == ["long-job"] * is_found


def test_the_deploy_time_is_when_the_first_supervisor_with_the_newest_version_started() -> None:
    supervisors = [supervisor(up=90.0), supervisor(up=300.0), supervisor(up=9_000.0, version="v1")]

    notes = NoteAccess(MemoryDriver())
    assert deployed_ago(supervisors, notes, now=NOW) == 300.0
    assert deployed_ago([supervisor(version=None)], notes, now=NOW) is None


def test_baseline_is_computed_from_stats() -> None:
    def make_stats(cause: str, seconds: float, count: int) -> Stats:
        stats = Stats()
        stats.add([EndedAttempt("id", "report", "q", "failed", 1, 1.0, 1.0, seconds, cause)] * count)
        return stats

    hours: Mapping[float, Stats] = {NOW - 3 * HOUR: make_stats("old", 0.02, 30), NOW - HOUR: make_stats("new", 0.02, 5)}

    baseline = compute_baseline(hours, make_stats("new", 1.0, 2), deployed_at=NOW - HOUR)

    assert (baseline.failures, baseline.recent, baseline.known_before) == ({"old": 30, "new": 5}, {"new": 2}, {"old"})
    assert baseline.runs_p95["report"] == pytest.approx(0.02, abs=0.002)


def test_each_finding_is_opened_and_closed_once_even_if_the_leader_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(alerts, "_BACKOFF_FACTOR", 0.0)
    monkeypatch.setattr(alerts, "CLOSE_AFTER", 0.0)
    app, received, driver = SimpleNamespace(), list[tuple[str, Any]](), MemoryDriver()
    late, silent = (Finding(kind, f"{kind}!", "Act.", "mail") for kind in ("late-queue", "silent-host"))

    def opened(sender: object, kind: str, advice: str, **facts: object) -> None:
        received.append((kind, advice))

    def closed(sender: object, kind: str, subject: str, **facts: object) -> None:
        received.append((kind, subject))

    with finding_opened.connected_to(opened, app), finding_closed.connected_to(closed, app):
        for readings in ([[late], [late], [late, silent]], [[late, silent], [silent], []]):
            following = iter(readings)
            watch = FindingWatch(driver, ConnectionEvents(app, "database"), lambda following=following: next(following))
            for _ in readings:
                watch()

    assert received == [
        ("late-queue", "Act."),
        ("silent-host", "Act."),
        ("late-queue", "mail"),
        ("silent-host", "mail"),
    ]


@pytest.mark.parametrize(("progressed_ago", "is_found"), [(None, True), (299.0, False), (301.0, True)])
def test_a_long_job_is_not_reported_while_it_makes_progress(progressed_ago: float | None, is_found: bool) -> None:
    running = supervisor(jobs=(RunningJob("id", "report", "default", 1, 9_999.0, progressed_ago=progressed_ago),))

    assert bool([*check_runs([running], Baseline(runs_p95={"report": 1.0}), {})]) is is_found
