"""Returning a pop's jobs to the queue must not requeue one that has finished, or it would run twice."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from flask_jobs.driver.envelope import Envelope, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.scoreboard.writer import NullWriter
from flask_jobs.worker.context import JobBudget
from flask_jobs.worker.prefetched import PrefetchBuffer
from flask_jobs.worker.settings import WorkerSettings


@pytest.mark.parametrize("keep", [None, ()], ids=["reply lost", "reply received"])
def test_a_finished_but_unacknowledged_job_stays_reserved(keep: tuple[()] | None) -> None:
    driver = MemoryDriver(retry_after=90.0, now=lambda: 1_700_000_000.0)
    driver.push([Push(Envelope(job_id, "demo", "default", "{}.signature")) for job_id in ("finished", "unstarted")])
    assert len(driver.pop(["default"], "token", Room(limit=2, means={"demo": 0.001})).reservations) == 2
    settler = SimpleNamespace(job_ids={"finished"})
    buffer = PrefetchBuffer(driver, NullWriter(), settler, JobBudget.of(WorkerSettings(queues=("default",))))

    buffer.return_later("token", keep=keep)
    buffer.return_jobs()

    assert [reservation.envelope.id for reservation in driver.held("token")] == ["finished"]
    assert driver.size("default").ready == 1
