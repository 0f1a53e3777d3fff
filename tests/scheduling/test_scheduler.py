"""The scheduler thread when it cannot fire schedules."""

from __future__ import annotations

import threading
from types import SimpleNamespace
from typing import Any

import pytest

from flask_jobs import SchemaMissing
from flask_jobs.events import JobEvents
from flask_jobs.scheduling import scheduler
from flask_jobs.scheduling.scheduler import Scheduler


def test_outdated_schema_is_logged_once_until_it_is_upgraded(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(scheduler, "POLL_INTERVAL", 0.01)
    schema_checks = iter([False] * 5)
    fired = threading.Event()

    def fire(timeout: float) -> bool:
        if not next(schema_checks, True):
            raise SchemaMissing("Run `flask jobs upgrade`.")
        fired.set()
        return True

    keeper: Any = SimpleNamespace(fire=fire, wait=lambda: 0.01, is_building=False)

    with Scheduler(lambda report: keeper, JobEvents(None)):
        assert fired.wait(5)

    assert [record.getMessage() for record in caplog.records] == [
        "Schedules cannot be fired: Run `flask jobs upgrade`."
    ]
