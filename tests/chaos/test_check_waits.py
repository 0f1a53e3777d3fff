"""The checker's verdicts on jobs that sleep and wait."""

from __future__ import annotations

import pytest

from tests.chaos.app import NAP, PAGES
from tests.chaos.check import Check, Findings
from tests.chaos.ledger import Line
from tests.chaos.outcomes import check_outcomes
from tests.chaos.test_check import line
from tests.chaos.timeline import Timeline

ROWS = [("a", page) for page in range(PAGES + 1)]

FINISHED = [
    line("made", 0, pid=0, kind="waiting", guard="none", is_atomic=True, timeout=2),
    *(line(event, 1) for event in ("taken", "begin", "sleeping")),
    line("primary", 1, opened_at=1),
    line("fallback", 1),
    line("woke", 1 + NAP),
    line("checking", 2),
    line("waited", 4, is_met=False),
    line("end", 5),
]


def violations(lines: list[Line], rows: list[tuple[str, int]] = ROWS) -> list[str]:
    return Check(Timeline(lines), [], rows).all().violations


def test_a_job_that_waits_long_enough_is_not_reported() -> None:
    assert violations(FINISHED) == []


@pytest.mark.parametrize(
    ("extra", "message"),
    [
        ([line("woke", 1 + NAP / 2)], "slept for only"),
        ([line("waited", 3, is_met=False)], "timed out after only"),
        ([line("waited", 4.5, is_met=True)], "was both met and timed out"),
        ([line("stopped", 0.5), line("begin", 3)], "began 2 times after it was stopped"),
        ([line("primary", 2, opened_at=2)], "ran its primary step after the fallback"),
        ([line("refused", 4)], "did not retry its step"),
        ([line("warned", 3, message="It resumed")], "got a warning: It resumed"),
    ],
)
def test_a_broken_guarantee_is_reported(extra: list[Line], message: str) -> None:
    [finding] = violations([*FINISHED, *extra])

    assert message in finding


def test_a_repeated_step_of_an_atomic_job_is_reported() -> None:
    assert violations(FINISHED, [*ROWS, ("a", 0)]) == ["a: committed its pages [2, 1, 1, 1] times"]


def test_a_job_may_expire_only_before_it_begins() -> None:
    made, *events, _ = FINISHED
    expiring = {**made, "expires": 1}

    assert violations([expiring], []) == []
    assert "lost" in violations([expiring, *events])[0]


@pytest.mark.parametrize("is_stopped", [True, False])
def test_an_expiring_job_may_fail_before_it_begins_only_if_it_was_stopped(is_stopped: bool) -> None:
    lines = [{**FINISHED[0], "expires": 5}, line("taken", 1), *([line("stopped", 2)] if is_stopped else [])]
    findings = Findings()

    check_outcomes(Timeline(lines), lambda _: "failed", findings)

    assert len(findings.violations) == (0 if is_stopped else 1)
