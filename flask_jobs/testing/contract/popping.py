"""Tests of `pop` and `wait`: each job goes to exactly one worker, never before it is due, and in a fair order."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from ... import clock
from ...driver import Driver
from ...driver.envelope import Ack, After, At, Room
from ...driver.stored import Sizes
from .arranging import reserve
from .support import Advance, Contract, id_list, pop, pop_ids, pop_one, push, release, room_for, until


class PopContract(Contract):
    """Reserving due jobs. `LeaseContract` covers lease expiry."""

    def test_an_empty_queue_returns_no_jobs_and_no_next_due_time(self, driver: Driver) -> None:
        popped = pop(driver)

        assert (popped.reservations, popped.next_due, popped.reclaimed) == ((), None, ())
        assert popped.now > 0

    def test_a_job_is_delivered_to_only_one_worker(self, driver: Driver, second: Driver) -> None:
        ids = push(driver)

        assert pop_ids(driver, amount=1) == ids
        assert pop_ids(second, amount=1) == []
        assert driver.size("default") == Sizes(ready=0, delayed=0, reserved=1)

    def test_jobs_are_popped_in_push_order(self, driver: Driver) -> None:
        ids = [push(driver)[0] for _ in range(5)] + push(driver, 5)

        assert pop_ids(driver, amount=10) == ids

    def test_queues_are_popped_in_priority_order(self, driver: Driver) -> None:
        low, high = push(driver, 2, queue="low"), push(driver, 2, queue="high")

        assert pop_ids(driver, "high", "low", amount=5) == high + low

    @pytest.mark.parametrize("as_timestamp", [False, True])
    def test_a_delayed_job_is_not_popped_before_it_is_due(
        self, driver: Driver, advance: Advance, as_timestamp: bool
    ) -> None:
        now = pop(driver).now
        ids = push(driver, due=At(now + self.delay) if as_timestamp else After(self.delay))

        early = pop(driver)
        sizes = driver.size("default")
        advance(self.delay + 0.01)

        assert early.reservations == ()
        assert early.next_due == pytest.approx(now + self.delay, abs=self.delay / 2)
        assert sizes == Sizes(ready=0, delayed=1, reserved=0)
        assert driver.size("default") == Sizes(ready=1, delayed=0, reserved=0)
        assert pop_ids(driver, amount=1) == ids

    def test_a_reservation_includes_the_jobs_due_time(self, driver: Driver, advance: Advance) -> None:
        now = pop(driver).now
        push(driver, due=After(self.delay))
        advance(self.delay + 0.01)
        delayed = pop_one(driver)
        driver.settle([release(delayed, At(now))])
        released = pop_one(driver)
        new = reserve(driver)

        assert delayed.due_since == pytest.approx(now + self.delay, abs=self.delay / 2)
        assert (released.due_since, new.due_since) == (released.pushed_at, new.pushed_at)

    def test_next_due_is_the_earliest_due_time_of_the_requested_queues(self, driver: Driver) -> None:
        now = pop(driver).now
        for seconds, queue in ((500.0, "a"), (300.0, "b"), (900.0, "b"), (100.0, "unasked")):
            push(driver, queue=queue, due=At(now + seconds))

        assert pop(driver, "a", "b").next_due == pytest.approx(now + 300.0, abs=0.01)

    def test_the_next_due_time_accounts_for_lease_expiry(self, driver: Driver, second: Driver) -> None:
        reservation = reserve(driver)

        assert pop(second).next_due == pytest.approx(reservation.now + self.lease, abs=0.01)

    def test_due_jobs_are_popped_in_order_of_due_time(self, driver: Driver) -> None:
        ids = [push(driver, due=At(timestamp))[0] for timestamp in (30.0, 10.0, 20.0)]

        assert pop_ids(driver, amount=3) == [ids[1], ids[2], ids[0]]

    @pytest.mark.parametrize("limit", [1, 4])
    def test_delayed_jobs_are_interleaved_with_new_jobs_once_due(self, driver: Driver, limit: int) -> None:
        due = set(push(driver, 20, due=At(10.0)))
        fresh = set(push(driver, 20))

        taken = [id_ for _ in range(8 // limit) for id_ in id_list(pop(driver, room=room_for(limit)).reservations)]

        assert len(due.intersection(taken)) == 4
        assert len(fresh.intersection(taken)) == 4

    def test_pushes_to_the_front_are_popped_in_lifo_order(self, driver: Driver) -> None:
        last = push(driver, 2) + push(driver, due=At(10.0))
        older = push(driver, 2, front=True)
        newest = push(driver, 2, front=True)

        assert pop_ids(driver, amount=4) == newest + older
        assert set(pop_ids(driver, amount=4)) == set(last)

    def test_the_queue_size_is_reported_for_each_job_state(self, driver: Driver) -> None:
        push(driver, 5)
        push(driver, 2, due=After(self.delay))
        push(driver, 7, queue="other")
        pop_one(driver)

        assert driver.size("default") == Sizes(ready=4, delayed=2, reserved=1)
        assert driver.size("empty") == Sizes()

    def test_many_workers_pop_each_job_exactly_once(self, driver: Driver, second: Driver) -> None:
        ids = push(driver, 500)
        taken: list[str] = []

        def work(worker: Driver) -> None:
            # A pop may return nothing if it skips jobs that another worker has locked.
            while (reservations := pop(worker, room=room_for(3)).reservations) or worker.size("default").ready:
                taken.extend(id_list(reservations))
                assert worker.settle([Ack(reservation) for reservation in reservations]).stale == ()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, [driver, second] * 2))

        assert Counter(taken) == Counter(ids)
        assert driver.size("default") == Sizes()


QUICK = "shop.quick"
SLOW = "shop.slow"
UNKNOWN = "shop.unknown"

ROOM = Room(limit=10, box=0.02, means={QUICK: 0.004, SLOW: 3.0})


class RoomContract(Contract):
    """Prefetch limits. A pop is limited by both job count and expected run time."""

    def test_prefetch_respects_the_job_limit(self, driver: Driver) -> None:
        ids = push(driver, 5)

        assert id_list(pop(driver, room=room_for(3)).reservations) == ids[:3]

    @pytest.mark.parametrize(("mean", "fetched"), [(0.004, 5), (0.009, 3)], ids=["used up", "overrun by the last job"])
    def test_prefetch_stops_at_the_end_of_the_time_budget(self, driver: Driver, mean: float, fetched: int) -> None:
        ids = push(driver, 9, name=QUICK)
        room = Room(limit=10, box=0.02, means={QUICK: mean})

        assert id_list(pop(driver, room=room).reservations) == ids[:fetched]

    def test_quick_jobs_from_several_queues_share_one_time_budget(self, driver: Driver) -> None:
        low, high = push(driver, 2, queue="low", name=QUICK), push(driver, 2, queue="high", name=QUICK)

        assert id_list(pop(driver, "high", "low", room=ROOM).reservations) == high + low

    def test_a_slow_job_is_popped_alone(self, driver: Driver) -> None:
        slow = push(driver, name=SLOW)
        quick = push(driver, name=QUICK)

        assert _prefetches(driver, 2) == [slow, quick]

    def test_prefetch_stops_at_the_first_job_that_exceeds_the_time_budget(self, driver: Driver) -> None:
        first = push(driver, 2, name=QUICK)
        unknown = push(driver, name=UNKNOWN)
        last = push(driver, 2, name=QUICK)

        assert _prefetches(driver, 3) == [first, unknown, last]

    def test_prefetch_does_not_skip_ahead_to_a_shorter_job_of_lower_priority(self, driver: Driver) -> None:
        quick = push(driver, queue="high", name=QUICK)
        slow = push(driver, queue="high", name=SLOW)
        push(driver, queue="low", name=QUICK)

        assert _prefetches(driver, 2, "high", "low") == [quick, slow]

    def test_a_job_on_its_second_attempt_is_popped_alone(self, driver: Driver) -> None:
        again = push(driver, name=QUICK)
        driver.settle([release(pop_one(driver), After(0.0))])
        push(driver, 3, name=QUICK, due=After(0.0))

        assert again in _prefetches(driver, 3)


def _prefetches(driver: Driver, pops: int, *queues: str) -> list[list[str]]:
    """Pop several times with `ROOM`, and return the job ids of each pop."""
    return [id_list(pop(driver, *queues, room=ROOM).reservations) for _ in range(pops)]


TIMEOUT = 10.0


class WaitContract(Contract):
    """`wait` returns as soon as a job is available."""

    def test_wait_times_out_if_there_are_no_jobs(self, driver: Driver) -> None:
        push(driver, queue="other")

        assert 0.05 <= seconds_waited(driver, timeout=0.05) < TIMEOUT / 2

    @pytest.mark.parametrize("delay", [0.0, 0.1], ids=["ready", "delayed"])
    def test_wait_returns_as_soon_as_a_job_is_due(self, driver: Driver, delay: float) -> None:
        push(driver, due=After(delay))

        assert seconds_waited(driver, timeout=TIMEOUT) < TIMEOUT / 2
        assert pop(driver).reservations

    def test_a_push_wakes_a_waiting_worker(self, driver: Driver, second: Driver) -> None:
        waiting = _start_waiting(second)
        push(driver)

        assert waiting.result() < TIMEOUT / 2
        assert pop(second).reservations

    def test_wait_returns_when_a_job_pushed_during_the_wait_becomes_due(self, driver: Driver, second: Driver) -> None:
        waiting = _start_waiting(second)
        push(driver, due=After(0.1))

        assert waiting.result() < TIMEOUT / 2

    def test_wait_returns_when_the_worker_is_stopping(self, driver: Driver) -> None:
        stopping = threading.Event()
        waiting = _start_waiting(driver, stopping.is_set)
        stopping.set()

        assert waiting.result() < TIMEOUT / 2


def _start_waiting(driver: Driver, stopping: Callable[[], bool] = lambda: False) -> Future[float]:
    """Let a worker wait in another thread. Return once it is waiting, with a future of the seconds it waited."""
    checks: list[bool] = []

    def check() -> bool:
        checks.append(stopping())
        return checks[-1]

    pool = ThreadPoolExecutor(1)
    waited = pool.submit(seconds_waited, driver, timeout=TIMEOUT, stopping=check)
    pool.shutdown(wait=False)
    until(lambda: len(checks) > 2)
    return waited


def seconds_waited(driver: Driver, *, timeout: float, stopping: Callable[[], bool] = lambda: False) -> float:
    """Wait on the default queue and return the elapsed time in seconds."""
    start = clock.monotonic()
    driver.wait(["default"], timeout=timeout, stopping=stopping)
    return clock.monotonic() - start
