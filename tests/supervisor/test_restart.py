"""A pending restart completes even if several pools take turns starting long jobs."""

from __future__ import annotations

from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from flask_jobs import clock
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.scoreboard.layout import HeldEntry, JobStage, ThreadView
from flask_jobs.supervisor.pool import Pool
from flask_jobs.supervisor.restart import PendingRestart
from flask_jobs.worker.settings import WorkerSettings, WorkSettings

JOB_SECONDS = 100


def test_two_pools_with_endless_long_jobs_cannot_prevent_the_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    time, ids = SimpleNamespace(now=0), map(str, count())
    monkeypatch.setattr(clock, "monotonic", lambda: time.now)
    video, reports, mail = (
        Pool(WorkSettings(WorkerSettings((queue,))), MemoryDriver(), position=0, first_slot=1)
        for queue in ("video", "reports", "mail")
    )

    def start_job(pool: Pool) -> None:
        job = HeldEntry(next(ids), "receipt", "default", "long", 1, JobStage.STARTED)
        process: Any = SimpleNamespace(running_jobs=[job], views=lambda: [ThreadView(0, is_busy=True)])
        process.scoreboard = SimpleNamespace(has_flag=lambda flag: True)
        pool.slots[0].process = process

    ends = {video: JOB_SECONDS // 2, reports: JOB_SECONDS}
    for pool in ends:
        start_job(pool)
    restart, mail_paused = PendingRestart([video, reports, mail]), 0
    while not restart.advance():
        time.now += 1
        mail_paused += restart.must_pause(mail)
        assert time.now < 10 * JOB_SECONDS
        for pool in [pool for pool, end in ends.items() if time.now >= end]:
            pool.slots[0].process = None
            if not restart.must_pause(pool):
                start_job(pool)
                ends[pool] = time.now + JOB_SECONDS

    assert video.processes == reports.processes == []
    assert time.now > 2 * JOB_SECONDS
    assert mail_paused < 30
