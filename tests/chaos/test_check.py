"""The checker's verdicts on attempts that wrote no ledger line, and on jobs that exceed their limit."""

from __future__ import annotations

import pytest

from tests.chaos.app import SLOTS
from tests.chaos.check import Check, Findings
from tests.chaos.ledger import Line
from tests.chaos.outcomes import check_outcomes
from tests.chaos.timeline import Timeline


def line(event: str, at: float, *, attempt: int = 1, **facts: object) -> Line:
    return {"event": event, "at": at, "cpu": at, "pid": attempt, "label": "a", "id": "a", "attempt": attempt, **facts}


KILLED_AND_RETRIED = [
    line("made", 0, pid=0, kind="limited"),
    line("taken", 1),
    line("fault", 2, pid=0, kind="kill worker", pids=[1]),
    *(line(event, 3, attempt=2) for event in ("taken", "begin", "end")),
]


def test_a_kill_right_after_slow_middleware_may_use_an_attempt() -> None:
    timeline = Timeline([*KILLED_AND_RETRIED, line("admitted", 1.9999)])

    assert Check(timeline, []).all().violations == []


def test_a_kill_within_middleware_must_not_use_an_attempt() -> None:
    [finding] = Check(Timeline(KILLED_AND_RETRIED), []).all().violations

    assert "attempts [1] were charged" in finding


def concurrent_runs(kind: str, amount: int) -> list[Line]:
    """Return the ledger of jobs with one key that all run at the same time, each in its own process."""
    facts = {"kind": kind, "key": "busy", "is_old": False, "was_in_line": True}
    return [
        line(event, at + number / 10, pid=number, label=f"job-{number}", id=f"job-{number}", **facts)
        for number in range(amount)
        for at, event in enumerate(("made", "taken", "begin", "end"))
    ]


@pytest.mark.parametrize(("kind", "slots"), SLOTS.items())
def test_only_the_job_that_exceeds_the_limit_is_reported(kind: str, slots: int) -> None:
    [finding] = Check(Timeline(concurrent_runs(kind, slots + 1)), []).all().violations

    assert finding.startswith(f"job-{slots}: ran beside job-0")


def test_a_job_that_is_frozen_past_its_lease_holds_no_slot() -> None:
    frozen = line("fault", 2.05, pid=9, kind="freeze past lease", pids=[0])

    assert Check(Timeline([*concurrent_runs("serial", 2), frozen]), []).all().violations == []


@pytest.mark.parametrize("outcome", ["succeeded", "failed", "cancelled", None])
def test_a_job_that_ran_to_its_end_must_be_stored_as_succeeded(outcome: str | None) -> None:
    findings = Findings()

    check_outcomes(Timeline(KILLED_AND_RETRIED), lambda job_id: outcome, findings)

    assert bool(findings.violations) == (outcome != "succeeded")
