"""Rescuing the jobs of dead workers while the store is intermittently unavailable."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace

import pytest
import time_machine

from flask_jobs import clock
from flask_jobs._internal.threads import CallThread
from flask_jobs.driver.envelope import Counters, Envelope, Fail, Room, Settled, Settlement
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost, WorkerDied
from flask_jobs.events import JobEvents, job_failed
from flask_jobs.execution.outcome import Died, Unretryable
from flask_jobs.execution.policy import decide
from flask_jobs.registry.options import JobOptions, WorkerDefaults
from flask_jobs.scoreboard.layout import TIMER_STOPPED, HeldEntry, JobStage, Running, ThreadView
from flask_jobs.supervisor.rescuer import DeadWorker, Rescuer
from flask_jobs.testing.contract.lines import line, push_in
from flask_jobs.worker.outage import sleep
from tests.support.processes import wait_until


class LosesFirstReply(MemoryDriver):
    """Applies every settlement, but loses the reply to the first."""

    has_lost = False

    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        settled = super().settle(settlements)
        if not self.has_lost:
            self.has_lost = True
            raise ConnectionLost("cut after it was applied")
        return settled


class FailsToSettle(MemoryDriver):
    """Raises an unexpected error when settling the job with this id."""

    def __init__(self, job_id: str) -> None:
        super().__init__()
        self._job_id = job_id

    def settle(self, settlements: Sequence[Settlement]) -> Settled:
        if any(settlement.reservation.envelope.id == self._job_id for settlement in settlements):
            raise RuntimeError("a bug")
        return super().settle(settlements)


class Hooks(list[str]):
    def __init__(self) -> None:
        self.requested = threading.Event()

    def add(self, job_id: str) -> None:
        self.append(job_id)
        self.requested.set()


def reserve(driver: MemoryDriver, job_id: str = "a") -> HeldEntry:
    driver.push([Push(Envelope(job_id, "demo", "default", body="{}"))])
    (held,) = driver.pop(["default"], job_id, Room()).reservations
    return HeldEntry(job_id, held.receipt, "default", "demo", held.attempt, JobStage.STARTED)


def thread(
    *held: HeldEntry,
    number: int = 0,
    limit: float = 60.0,
    token: str = "a",
    pending_token: str | None = None,
    is_busy: bool = False,
) -> ThreadView:
    running = Running(0, clock.monotonic(), limit, JobOptions(max_attempts=1).json_text)
    return ThreadView(number, 1, pending_token, token, clock.monotonic(), held, running, is_busy)


def dead_worker(*threads: ThreadView) -> DeadWorker:
    return DeadWorker(
        threads=threads, cause="was ended by signal 9", defaults=WorkerDefaults(tries=1), died_at=clock.monotonic()
    )


def dead_with(held: HeldEntry, limit: float = 60.0, *, token: str = "a", is_busy: bool = False) -> DeadWorker:
    return dead_worker(thread(held, limit=limit, token=token, is_busy=is_busy))


def start_rescuer(driver: MemoryDriver, hooks: Hooks, app: object = None) -> Rescuer:
    reports = CallThread("reports")
    reports.start()
    rescuer = Rescuer(driver, JobEvents(app or object()), request_hook=hooks.add, reports=reports)
    rescuer.start()
    return rescuer


def test_failed_hook_is_requested_even_if_the_settlement_reply_is_lost() -> None:
    driver, hooks = LosesFirstReply(), Hooks()
    held = reserve(driver)

    start_rescuer(driver, hooks).rescue(dead_with(held))

    assert hooks.requested.wait(10)
    assert hooks == ["a"]
    assert driver.count_failed() == 1


def test_rescuing_a_finished_head_enqueues_only_the_next_job_of_its_line() -> None:
    driver = MemoryDriver()
    push_in(driver, line(1), 5)
    (head,) = driver.pop(["default"], "a", Room()).reservations
    finished = HeldEntry(head.envelope.id, head.receipt, "default", head.envelope.name, head.attempt, JobStage.DONE)

    start_rescuer(driver, Hooks()).rescue(dead_with(finished))
    wait_until(lambda: not driver.size("default").reserved)

    assert driver.size("default") == Sizes(ready=1, waiting=3)


def test_failed_hook_is_requested_if_the_worker_died_just_after_failing_the_job() -> None:
    driver, hooks = MemoryDriver(), Hooks()
    held = reserve(driver)
    fail_it(driver)

    start_rescuer(driver, hooks).rescue(dead_with(held))

    assert hooks.requested.wait(10)
    assert hooks == ["a"]


def test_failed_hook_is_not_requested_if_another_worker_failed_the_job() -> None:
    driver, hooks = MemoryDriver(), Hooks()
    held = reserve(driver)
    for token in ("a", "b"):
        (reservation,) = driver.held("a") or driver.pop(["default"], token, Room()).reservations
        died = Died(WorkerDied("killed"))
        driver.settle([decide(reservation, died, JobOptions(max_attempts=2), now=reservation.now, jitter=0)])
    assert driver.count_failed() == 1

    rescuer = start_rescuer(driver, hooks)
    rescuer.rescue(dead_with(held))
    sleep(10, until=lambda: not rescuer.dead_workers)

    assert hooks == []


@pytest.mark.parametrize(("limit", "expected"), [(TIMER_STOPPED, ["a"]), (60.0, []), (0.0, [])])
def test_the_failed_hook_of_a_settled_job_is_requested_unless_the_hook_already_started(
    limit: float, expected: list[str]
) -> None:
    driver, hooks = MemoryDriver(), Hooks()
    held = reserve(driver)
    fail_it(driver)
    settled = HeldEntry(held.id, held.receipt, held.queue, held.name, held.attempt, JobStage.SETTLED)

    rescuer = start_rescuer(driver, hooks)
    rescuer.rescue(dead_with(settled, limit, is_busy=True))
    sleep(10, until=lambda: not rescuer.dead_workers)

    assert hooks == expected


def fail_it(driver: MemoryDriver, token: str = "a") -> None:
    (reservation,) = driver.held(token)
    fail = decide(reservation, Unretryable(ValueError("no")), JobOptions(), now=reservation.now, jitter=0)
    assert isinstance(fail, Fail)
    driver.settle([fail])


def test_settlement_error_for_one_thread_does_not_block_other_rescues() -> None:
    driver, hooks = FailsToSettle("a"), Hooks()
    first, second = reserve(driver, "a"), reserve(driver, "b")
    settled, _ = reserve(driver, "c"), reserve(driver, "d")
    fail_it(driver, "c")
    threads = (
        thread(first, token="a"),
        thread(second, number=1, token="b", pending_token="d"),
        thread(replace(settled, stage=JobStage.SETTLED), number=2, limit=TIMER_STOPPED, token="c", is_busy=True),
    )

    rescuer = start_rescuer(driver, hooks)
    rescuer.rescue(dead_worker(*threads))
    sleep(10, until=lambda: not rescuer.dead_workers)

    assert hooks == ["b", "c"]
    assert {failed.envelope.id for failed in driver.failed()} == {"b", "c"}
    assert [held.envelope.id for held in driver.held("a")] == ["a"]
    assert driver.held("b") == driver.held("d") == []
    assert driver.size("default").ready == 1


@pytest.mark.parametrize("others_die", [False, True])
def test_pop_that_takes_effect_after_recovery_triggers_a_second_recovery(others_die: bool) -> None:
    """A server executes a command that it has received, even if the client has disconnected."""
    driver, hooks = MemoryDriver(), Hooks()
    rescuer = start_rescuer(driver, hooks)

    def is_recovered() -> bool:
        if others_die:
            rescuer.rescue(dead_worker(thread(pending_token="another")))
        return not driver.held("late")

    rescuer.rescue(dead_worker(thread(pending_token="late")))
    sleep(10, until=lambda: not rescuer.dead_workers)
    reserve(driver, "late")
    sleep(5, until=is_recovered)

    (popped,) = driver.pop(["default"], "next", Room()).reservations
    assert (popped.envelope.id, popped.attempt) == ("late", 1)


def test_hanging_receiver_does_not_block_other_settlements() -> None:
    driver, hooks = MemoryDriver(), Hooks()
    is_over = threading.Event()
    first, second = reserve(driver, "a"), reserve(driver, "b")
    app = object()

    def hang(sender: object, **facts: object) -> None:
        is_over.wait(30)

    with job_failed.connected_to(hang, app):
        rescuer = start_rescuer(driver, hooks, app)
        rescuer.rescue(dead_with(first, token="a"))
        assert hooks.requested.wait(10)
        hooks.requested.clear()
        rescuer.rescue(dead_with(second, token="b"))
        was_settled = hooks.requested.wait(10)
        is_over.set()

    assert was_settled
    assert hooks == ["a", "b"]


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2)])
def test_only_unstarted_jobs_of_a_shared_pop_are_requeued(
    order: tuple[int, ...],
) -> None:
    """One thread has started its job, one has not, one has finished, and the last has not received the reply."""
    driver, hooks = MemoryDriver(), Hooks()
    driver.push([Push(Envelope(job_id, "demo", "default", body="{}")) for job_id in "abcd"])
    room = Room(4, means={"demo": 0.0})
    begun, waiting, done, _ = driver.pop(["default"], "one", room).reservations
    states = [(begun, JobStage.STARTED), (waiting, JobStage.HELD), (done, JobStage.DONE)]
    threads = [
        thread(HeldEntry(of.envelope.id, of.receipt, "default", "demo", of.attempt, state), number=number, token="one")
        for number, (of, state) in enumerate(states)
    ]
    awaiting_reply = ThreadView(3, 1, "one", "before", clock.monotonic())

    rescuer = start_rescuer(driver, hooks)
    rescuer.rescue(dead_worker(awaiting_reply, *(threads[number] for number in order)))
    sleep(10, until=lambda: not rescuer.dead_workers)

    assert hooks == ["a"]
    assert driver.count_failed() == 1
    assert driver.size("default") == Sizes(ready=2, delayed=0, reserved=0)
    back = driver.pop(["default"], "next", room).reservations
    assert [(of.envelope.id, of.counters.attempts) for of in back] == [("b", 1), ("d", 1)]


def kill_while_blocked(driver: MemoryDriver, rescuer: Rescuer, stage: JobStage) -> None:
    """Fetch the only job, and rescue it from a worker that was killed while it waited for a database lock."""
    (held,) = driver.pop(["default"], "a", Room()).reservations
    view = ThreadView(0, 1, token="a", held=(HeldEntry("a", held.receipt, "default", "demo", held.attempt, stage),))
    rescuer.rescue(replace(dead_worker(view), was_killed=True, was_blocked=True, defaults=WorkerDefaults()))
    wait_until(lambda: not rescuer.dead_workers)


def test_kills_during_a_lock_wait_cost_an_unstarted_job_nothing_for_an_hour() -> None:
    with time_machine.travel(1_800_000_000, tick=False) as traveller:
        driver = MemoryDriver()
        driver.push([Push(Envelope("a", "demo", "default", body="{}"))])
        rescuer = start_rescuer(driver, Hooks())
        counters = []
        for _ in range(32):
            kill_while_blocked(driver, rescuer, JobStage.ENTERED)
            counters += [job.counters for job in driver.jobs("default")]
            traveller.shift(120)

    assert counters == [Counters()] * 31 + [Counters(interruptions=1)]


def test_a_kill_during_a_lock_wait_interrupts_a_job_that_has_started() -> None:
    driver = MemoryDriver()
    driver.push([Push(Envelope("a", "demo", "default", body="{}"))])

    kill_while_blocked(driver, start_rescuer(driver, Hooks()), JobStage.STARTED)

    assert [job.counters for job in driver.jobs("default")] == [Counters(interruptions=1)]
