"""The checker's verdict on an attempt that was counted but wrote no ledger line."""

from __future__ import annotations

from tests.chaos.check import Check
from tests.chaos.ledger import Line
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
