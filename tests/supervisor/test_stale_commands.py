"""A restart command outlives the supervisors that it stopped, and must not stop their replacements."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from flask_jobs import clock
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.operations.notes.control_commands import broadcast_restart
from flask_jobs.supervisor.remote_control import RemoteControl
from flask_jobs.worker.stopping import StopReason


def poll(control: RemoteControl) -> StopReason | None:
    assert control.read()
    control.apply_commands([])
    return control.stop_reason


def test_a_supervisor_ignores_a_command_sent_before_it_started(monkeypatch: pytest.MonkeyPatch) -> None:
    time = SimpleNamespace(now=1_700_000_000.0)
    monkeypatch.setattr(clock, "monotonic", lambda: time.now)
    driver = MemoryDriver(retry_after=90.0, now=lambda: time.now)
    running = RemoteControl(driver)
    time.now += 1
    broadcast_restart(driver, by="ada")
    time.now += 1
    replacement = RemoteControl(driver)
    time.now += 1

    assert poll(running) is StopReason.RESTART
    assert poll(replacement) is None
