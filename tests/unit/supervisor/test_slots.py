"""What follows in a slot whose process has ended."""

from __future__ import annotations

from unittest.mock import create_autospec

import pytest

from flask_jobs.supervisor.rescuer import HookQueue
from flask_jobs.supervisor.shutdown import Shutdown
from flask_jobs.supervisor.slots import ProcessSlot, Restart, WorkerStarter, next_restart
from flask_jobs.supervisor.worker_process import WorkerProcess
from flask_jobs.worker.settings import WorkerSettings, WorkSettings
from flask_jobs.worker.stopping import StopReason


@pytest.mark.parametrize(
    ("was_ready", "lived", "had_work", "expected"),
    [
        (True, 60.0, False, Restart.AT_ONCE),
        (True, 0.1, True, Restart.AT_ONCE),
        (True, 0.1, False, Restart.LATER),
        (False, 0.1, False, Restart.LATER),
        (False, 60.0, False, Restart.LATER),
    ],
)
def test_a_worker_that_died_is_replaced_at_once_unless_it_may_die_again_with_no_job_to_blame(
    was_ready: bool, lived: float, had_work: bool, expected: Restart
) -> None:
    assert next_restart(stop_reason=None, was_ready=was_ready, lived=lived, had_work=had_work) is expected


@pytest.mark.parametrize("stop", list(StopReason))
def test_a_worker_that_said_why_it_leaves_is_replaced_if_its_place_is_to_be_taken(stop: StopReason) -> None:
    goes_on = {
        StopReason.MEMORY,
        StopReason.RECYCLED,
        StopReason.TIMED_OUT,
        StopReason.SIGNAL,
        StopReason.INTERRUPTED,
        StopReason.ORPHANED,
        StopReason.CODE_CHANGED,
    }

    follows = next_restart(stop_reason=stop, was_ready=True, lived=0.1, had_work=False)

    assert follows is (Restart.AT_ONCE if stop in goes_on else Restart.NEVER)


def test_pauses_after_instant_deaths_grow_to_half_a_minute_and_a_good_life_makes_them_short_again() -> None:
    slot = ProcessSlot(1)
    pauses = []
    for _ in range(12):
        slot.schedule(Restart.LATER, 100.0)
        pauses.append(slot.not_before - 100.0)
    slot.schedule(Restart.AT_ONCE, 200.0)
    at_once = slot.not_before
    slot.schedule(Restart.LATER, 300.0)

    assert pauses == [0.5, 1.0, 2.0, 4.0, 8.0, 16.0, *[30.0] * 6]
    assert at_once == 200.0
    assert slot.not_before == 300.5


def test_a_slot_whose_worker_was_to_end_is_closed() -> None:
    slot = ProcessSlot(1)

    slot.schedule(Restart.NEVER, 100.0)

    assert slot.is_closed


def test_code_that_cannot_be_loaded_is_tried_again_after_a_change_and_else_seldom() -> None:
    slot, settings = ProcessSlot(1), WorkSettings(WorkerSettings(("default",)), reload=True)
    hooks, shutdown = create_autospec(HookQueue), create_autospec(Shutdown)
    starter = WorkerStarter([slot], [], settings, fork_server=None, hook_queue=hooks, shutdown=shutdown)
    starter.note_ready()

    starter.count_failed_start(create_autospec(WorkerProcess, started_at=100.0), has_exited=True)
    slot.schedule(Restart.LATER, now=101.0)

    assert slot.not_before == 131.0
