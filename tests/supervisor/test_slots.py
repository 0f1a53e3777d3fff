"""Restarting a slot's process after it exits."""

from __future__ import annotations

from unittest.mock import create_autospec

import pytest

from flask_jobs.supervisor.rescuer import HookQueue
from flask_jobs.supervisor.shutdown import Shutdown
from flask_jobs.supervisor.slots import ProcessSlot, Restart, WorkerStarter, next_restart
from flask_jobs.supervisor.worker_process import WorkerProcess
from flask_jobs.worker.settings import WorkerSettings, WorkSettings
from flask_jobs.worker.stopping import StopReason

SETTINGS = WorkSettings(WorkerSettings(("default",)), reload=True)


@pytest.mark.parametrize(
    ("was_ready", "lived", "had_work", "expected"),
    [
        (True, 60.0, False, Restart.IMMEDIATELY),
        (True, 0.1, True, Restart.IMMEDIATELY),
        (True, 0.1, False, Restart.LATER),
        (False, 0.1, False, Restart.LATER),
        (False, 60.0, False, Restart.LATER),
    ],
)
def test_dead_worker_restarts_immediately_unless_it_may_be_crash_looping(
    was_ready: bool, lived: float, had_work: bool, expected: Restart
) -> None:
    assert next_restart(stop_reason=None, was_ready=was_ready, lived=lived, had_work=had_work) is expected


@pytest.mark.parametrize("stop", list(StopReason))
def test_stop_reason_determines_whether_a_worker_is_replaced(stop: StopReason) -> None:
    replaced_after = {
        StopReason.MEMORY,
        StopReason.RECYCLED,
        StopReason.TIMED_OUT,
        StopReason.SIGNAL,
        StopReason.INTERRUPTED,
        StopReason.ORPHANED,
        StopReason.CODE_CHANGED,
        StopReason.DAMAGED,
    }

    restart = next_restart(stop_reason=stop, was_ready=True, lived=0.1, had_work=False)

    assert restart is (Restart.IMMEDIATELY if stop in replaced_after else Restart.NEVER)


def test_restart_delay_grows_to_30_seconds_and_resets_after_a_healthy_run() -> None:
    slot = ProcessSlot(1, settings=SETTINGS)
    pauses = []
    for _ in range(12):
        slot.schedule(Restart.LATER, 100.0)
        pauses.append(slot.not_before - 100.0)
    slot.schedule(Restart.IMMEDIATELY, 200.0)
    at_once = slot.not_before
    slot.schedule(Restart.LATER, 300.0)

    assert pauses == [0.5, 1.0, 2.0, 4.0, 8.0, 16.0, *[30.0] * 6]
    assert at_once == 200.0
    assert slot.not_before == 300.5


def test_a_slot_is_closed_if_its_worker_will_not_be_restarted() -> None:
    slot = ProcessSlot(1, settings=SETTINGS)

    slot.schedule(Restart.NEVER, 100.0)

    assert slot.is_closed


def test_failed_start_in_reload_mode_is_retried_after_30_seconds() -> None:
    slot = ProcessSlot(1, settings=SETTINGS)
    hooks, shutdown = create_autospec(HookQueue), create_autospec(Shutdown)
    starter = WorkerStarter([slot], [], SETTINGS, fork_server=None, hook_queue=hooks, shutdown=shutdown)
    starter.record_ready()

    starter.count_failed_start(create_autospec(WorkerProcess, started_at=100.0), has_exited=True)
    slot.schedule(Restart.LATER, now=101.0)

    assert slot.not_before == 131.0
