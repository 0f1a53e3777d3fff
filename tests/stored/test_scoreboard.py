"""Supervisors and workers of different releases share a scoreboard format, as an in-place deploy requires."""

from __future__ import annotations

import base64
import zlib
from pathlib import Path

import pytest

from flask_jobs import clock
from flask_jobs.driver.envelope import Counters, Envelope, Reservation
from flask_jobs.scoreboard.layout import MAGIC, ControlFlag, HeldEntry, JobStage, ProcessStatus, Running, ThreadView
from flask_jobs.scoreboard.scoreboard import Scoreboard
from flask_jobs.worker.stopping import StopReason

STORED = Path(__file__).parent / "version-1" / "scoreboard.txt"

JOBS = [("id-1", "1:receipt", 1), ("id-2", "2:receipt", 3), ("id-3", "3:receipt", 1)]


@pytest.fixture
def stored() -> bytearray:
    """The memory of a worker process with two threads, as the first release wrote it."""
    return bytearray(zlib.decompress(base64.b64decode(STORED.read_text(encoding="ascii"))))


def test_the_scoreboard_of_the_first_release_is_read(stored: bytearray) -> None:
    scoreboard = Scoreboard(stored, 2)

    stages = (JobStage.DONE, JobStage.STARTED, JobStage.HELD)
    held = tuple(
        HeldEntry(job_id, receipt, "default", "shop.note", attempt, stage)
        for (job_id, receipt, attempt), stage in zip(JOBS, stages, strict=True)
    )
    running = Running(1, 1000.0, 5.0, '{"max_attempts": 5}')
    busy, unused = scoreboard.views()
    assert busy == ThreadView(0, 1, "token-2", "token-1", 1000.0, held, running, True)
    assert busy.renewed_at == 999.0
    assert unused == ThreadView(1)
    assert (scoreboard.status, scoreboard.hook_calls) == (ProcessStatus.READY, 1)
    assert [flag for flag in ControlFlag if scoreboard.has_flag(flag)] == [ControlFlag.PAUSE]


def test_scoreboard_layout_matches_the_first_release(stored: bytearray, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clock, "monotonic", lambda: 1000.0)
    memory = bytearray(len(stored))
    memory[: len(MAGIC)] = MAGIC
    scoreboard = Scoreboard(memory, 2)
    writer = scoreboard.writer(0)

    scoreboard.ready()
    scoreboard.count_hook_call()
    scoreboard.set_flag(ControlFlag.PAUSE)
    writer.fetching("token-1")
    writer.fetched(
        "token-1",
        [
            Reservation(Envelope(job_id, "shop.note", "default", "{}"), Counters(attempt), receipt, 0.0, 0.0)
            for job_id, receipt, attempt in JOBS
        ],
    )
    writer.job_entered(0)
    writer.timer_started(5.0, '{"max_attempts": 5}')
    writer.body_started()
    writer.timer_stopped()
    writer.job_done()
    writer.job_entered(1)
    writer.timer_started(5.0, '{"max_attempts": 5}')
    writer.body_started()
    writer.leases_renewed(999.0)
    writer.fetching("token-2")

    assert [at for at, (new, old) in enumerate(zip(memory, stored, strict=True)) if new != old] == []


def test_scoreboard_enum_values_are_stable() -> None:
    assert [(stage.name, stage.value) for stage in JobStage] == [
        ("HELD", 0),
        ("ENTERED", 1),
        ("STARTED", 2),
        ("DONE", 3),
        ("SKIPPED", 4),
        ("SETTLED", 5),
    ]
    assert [(status.name, status.value) for status in ProcessStatus] == [("STARTING", 0), ("READY", 1), ("LEAVING", 2)]
    assert [(flag.name, flag.value) for flag in ControlFlag] == [
        ("PAUSE", 1),
        ("STOP_NOW", 2),
        ("STOP", 4),
        ("RESTART", 8),
        ("TIME_IS_UP", 16),
    ]
    # A worker stores its stop reason as an index into this list.
    assert [reason.name for reason in StopReason] == [
        "SIGNAL",
        "INTERRUPTED",
        "ONCE",
        "EMPTY",
        "MAX_JOBS",
        "MAX_TIME",
        "STORE_UNAVAILABLE",
        "RESTART",
        "MEMORY",
        "RECYCLED",
        "TIMED_OUT",
        "ORPHANED",
        "CODE_CHANGED",
        "LEAVE",
        "DAMAGED",
    ]
    assert [reason.index for reason in StopReason] == [*range(14), 9]  # a running supervisor knows only these
