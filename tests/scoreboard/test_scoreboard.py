"""The scoreboard stays consistent no matter where its worker is killed."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_jobs.driver.envelope import Reservation
from flask_jobs.scoreboard.layout import (
    HEADER_SIZE,
    MAGIC,
    MAX_JOBS,
    SECTION_SIZE,
    TIMER_STOPPED,
    ControlFlag,
    ProcessStatus,
    ThreadView,
)
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.scoreboard.writer import ScoreboardWriter
from tests.support.in_memory.values import reservation


class Died(Exception):
    """The process was killed during a write."""


class Memory(bytearray):
    """Accepts `left` more bytes, one at a time like a memory copy, then simulates the death of the process."""

    left = 1 << 30

    def __setitem__(self, where: object, what: object) -> None:
        if isinstance(where, slice):
            assert isinstance(what, bytes)
            allowed = min(self.left, len(what))
            self.left -= len(what)
            super().__setitem__(slice(where.start or 0, (where.start or 0) + allowed), what[:allowed])
        else:
            self.left -= 1
            if self.left >= 0:
                super().__setitem__(where, what)  # type: ignore[call-overload]
        if self.left < 0:
            raise Died


class Interrupted(Memory):
    """Runs a callback just before the reader's n-th read, counting from 0."""

    callback: Callable[[], None] = staticmethod(lambda: None)
    reads_left = -1

    def __getitem__(self, where: Any) -> Any:
        self.reads_left -= 1
        if self.reads_left == -1:
            self.callback()
        return super().__getitem__(where)


def new_scoreboard() -> tuple[Memory, Scoreboard, ScoreboardWriter]:
    memory = Memory(HEADER_SIZE + SECTION_SIZE)
    memory[: len(MAGIC)] = MAGIC
    scoreboard = Scoreboard(memory, 1)
    return memory, scoreboard, scoreboard.writer(0)


def reservations_for(token: str, count: int = 1) -> list[Reservation]:
    return [replace(reservation(), receipt=f"{number}:{token}") for number in range(count)]


def run_lifecycle(writer: ScoreboardWriter, on_step: Callable[[str], None]) -> None:
    """Simulate two pops, the first with one successful and one failing job. Calls `on_step` after each step."""
    steps: list[tuple[str, Callable[[], None]]] = [
        ("asking a", lambda: writer.fetching("a")),
        ("answered a", lambda: writer.fetched("a", reservations_for("a", 2))),
        ("entered 0", lambda: writer.job_entered(0)),
        ("running 0", lambda: writer.timer_started(5.0, '{"max_attempts": 3}')),
        ("started 0", writer.body_started),
        ("left 0", writer.timer_stopped),
        ("done 0", lambda: writer.job_done()),
        ("out 0", writer.idle),
        ("entered 1", lambda: writer.job_entered(1)),
        ("running 1", lambda: writer.timer_started(7.0, '{"max_attempts": 9}')),
        ("started 1", writer.body_started),
        ("out 1", writer.idle),
        ("settled 1", lambda: writer.job_settled(1)),
        ("asking b", lambda: writer.fetching("b")),
        ("answered b", lambda: writer.fetched("b", ())),
        ("cleared", writer.clear),
    ]
    for name, step in steps:
        step()
        on_step(name)


LIFECYCLE_BYTES = 40_000
"""More bytes than `run_lifecycle` writes."""


@given(st.integers(0, LIFECYCLE_BYTES))
def test_worker_death_during_a_write_leaves_the_old_or_the_new_state(last: int) -> None:
    seen: dict[str, ThreadView] = {}
    _, scoreboard, writer = new_scoreboard()
    order = ["nothing"]
    seen["nothing"] = scoreboard.view(0)
    run_lifecycle(writer, lambda name: (order.append(name), seen.__setitem__(name, scoreboard.view(0)))[0])  # type: ignore[func-returns-value]
    memory, dying, writer = new_scoreboard()
    memory.left = last
    reached = ["nothing"]

    with contextlib.suppress(Died):
        run_lifecycle(writer, reached.append)

    memory.left = 1 << 30
    here = order.index(reached[-1])
    allowed = [_facts(seen[name]) for name in order[here : here + 2]]
    assert _facts(dying.view(0)) in [*allowed, *(facts for one in allowed for facts in _torn(one))]


def _facts(view: ThreadView) -> tuple[object, ...]:
    running = view.running
    limits = None if running is None else (running.position, running.limit, running.options)
    return view.token, view.pending_token, tuple((held.receipt, held.stage) for held in view.held), view.is_busy, limits


def _torn(facts: tuple[object, ...]) -> list[tuple[object, ...]]:
    """A half-written token or run reads as `None`, and `is_busy` may be set before the state is written."""
    token, pending, held, is_busy, limits = facts
    return [
        (token, one, held, used, run) for one in (pending, None) for used in (is_busy, True) for run in (limits, None)
    ]


def test_view_shows_the_current_job_and_unsettled_jobs() -> None:
    _, scoreboard, writer = new_scoreboard()
    writer.fetching("a")
    writer.fetched("a", reservations_for("a", 3))
    writer.job_entered(0)
    writer.job_settled(0)
    writer.job_entered(1)
    writer.timer_started(5.0, "")
    writer.body_started()

    view = scoreboard.view(0)

    assert view.current_job is not None
    assert view.current_job.receipt == "1:a"
    assert [held.receipt for held in view.unsettled] == ["1:a", "2:a"]
    assert view.running is not None
    assert (view.running.position, view.running.limit) == (1, 5.0)
    writer.timer_stopped()
    after = scoreboard.view(0).running
    assert after is not None
    assert after.limit == TIMER_STOPPED


def test_a_new_job_does_not_inherit_the_previous_jobs_time_limit_and_options() -> None:
    _, scoreboard, writer = new_scoreboard()
    for token in ("a", "b"):
        writer.fetched(token, reservations_for(token))
        writer.job_entered(0)
        before = scoreboard.view(0).running
        writer.timer_started(5.0, '{"max_interruptions": 0}')
        writer.timer_stopped()
        writer.job_done()

        assert before is None


def test_lease_renewal_does_not_carry_over_to_the_next_pop() -> None:
    _, scoreboard, writer = new_scoreboard()
    writer.fetching("a")
    writer.fetched("a", reservations_for("a"))
    before = scoreboard.view(0)
    scoreboard.record_renewal(before, 12.5)
    of_a = writer.supervisor_renewed_at
    writer.fetching("b")
    writer.fetched("b", reservations_for("b"))

    assert of_a == 12.5
    assert writer.supervisor_renewed_at == float("-inf")
    scoreboard.record_renewal(before, 13.5)
    assert writer.supervisor_renewed_at == float("-inf")


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("read_index", range(6))
def test_two_writes_during_a_read_do_not_cause_a_torn_read(read_index: int, is_known: bool) -> None:
    """After two pops, the current record is back at the same offset but holds different jobs."""
    memory = Interrupted(HEADER_SIZE + SECTION_SIZE)
    scoreboard = Scoreboard(memory, 1)
    writer = scoreboard.writer(0)

    def pop(token: str) -> None:
        writer.fetching(token)
        writer.fetched(token, reservations_for(token))

    pop("a")
    writer.job_entered(0)
    writer.job_done()
    before = _facts((scoreboard if is_known else Scoreboard(memory, 1)).view(0))
    memory.callback = lambda: (pop("b"), pop("c"))[0]  # type: ignore[func-returns-value]
    memory.reads_left = read_index

    seen = _facts(scoreboard.view(0))

    assert memory.reads_left < 0
    assert seen in [before, _facts(scoreboard.view(0))]


def test_a_partially_written_renewal_time_is_never_read() -> None:
    memory, scoreboard, writer = new_scoreboard()
    writer.fetched("a", reservations_for("a"))
    before = scoreboard.view(0).renewed_at
    writer.leases_renewed(12.5)
    after = scoreboard.view(0)
    memory.left = 8

    with contextlib.suppress(Died):
        writer.leases_renewed(13.5)

    assert (before, after.renewed_at, scoreboard.view(0).renewed_at) == (0.0, 12.5, 0.0)
    assert after == scoreboard.view(0)  # a renewal does not count as activity


def test_too_many_jobs_are_rejected_before_anything_is_written() -> None:
    _, scoreboard, writer = new_scoreboard()
    writer.fetching("a")
    with pytest.raises(ValueError, match="at most 64"):
        writer.fetched("a", reservations_for("a", MAX_JOBS + 1))

    assert scoreboard.view(0).pending_token == "a"


def test_supervisor_and_worker_share_the_same_memory() -> None:
    ours, memory = Scoreboard.create(2)
    program = (
        "import sys; from flask_jobs.scoreboard.layout import ControlFlag\n"
        "from flask_jobs.scoreboard.scoreboard import Scoreboard\n"
        "board = Scoreboard.open(int(sys.argv[1]), 2); board.ready(); board.writer(1).fetching('from-there')\n"
        "print(board.has_flag(ControlFlag.PAUSE)); board.count_hook_call(); board.leaving(3)\n"
    )
    ours.set_flag(ControlFlag.PAUSE)

    result = subprocess.run(
        [sys.executable, "-c", program, str(memory)], pass_fds=(memory,), capture_output=True, text=True, check=True
    )
    os.close(memory)

    assert result.stdout == "True\n"
    assert (ours.status, ours.stop_reason, ours.hook_calls) == (ProcessStatus.LEAVING, 3, 1)
    assert [view.pending_token for view in ours.views()] == [None, "from-there"]
    ours.close()


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere memory to share is a file in a folder")
def test_scoreboard_needs_no_temporary_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", "/nowhere")

    scoreboard, memory = Scoreboard.create(1)

    os.close(memory)
    assert scoreboard.status is ProcessStatus.STARTING
    scoreboard.close()
