"""Tests of `pop` and `wait`: each job goes to exactly one worker, never before it is due, and in a fair order."""

from __future__ import annotations

import threading
from collections import Counter

import pytest

from ... import clock
from ...driver import Driver
from ...driver.envelope import Ack, After, At, Room
from ...driver.stored import Sizes
from .support import Advance, Contract, id_list, pop, pop_ids, pop_one, push, release, room_for, until


class PopContract(Contract):
    """Promise 2 of the driver contract, without leases."""

    def test_an_empty_queue_gives_nothing_and_expects_nothing(self, driver: Driver) -> None:
        popped = pop(driver)

        assert (popped.reservations, popped.next_due, popped.reclaimed) == ((), None, ())
        assert popped.now > 0

    def test_a_job_is_given_to_one_worker(self, driver: Driver, second: Driver) -> None:
        ids = push(driver)

        assert pop_ids(driver, amount=1) == ids
        assert pop_ids(second, amount=1) == []
        assert driver.size("default") == Sizes(ready=0, delayed=0, reserved=1)

    def test_jobs_keep_the_order_of_their_pushes(self, driver: Driver) -> None:
        ids = [push(driver)[0] for _ in range(5)] + push(driver, 5)

        assert pop_ids(driver, amount=10) == ids

    def test_an_earlier_queue_comes_first(self, driver: Driver) -> None:
        low, high = push(driver, 2, queue="low"), push(driver, 2, queue="high")

        assert pop_ids(driver, "high", "low", amount=5) == high + low

    def test_queues_that_were_not_asked_for_are_left_alone(self, driver: Driver) -> None:
        push(driver, queue="other")

        assert pop_ids(driver, amount=1) == []

    @pytest.mark.parametrize("as_instant", [False, True])
    def test_a_delayed_job_waits_for_its_time(self, driver: Driver, advance: Advance, as_instant: bool) -> None:
        now = pop(driver).now
        ids = push(driver, due=At(now + self.delay) if as_instant else After(self.delay))

        early = pop(driver)
        sizes = driver.size("default")
        advance(self.delay + 0.01)

        assert early.reservations == ()
        assert early.next_due == pytest.approx(now + self.delay, abs=self.delay / 2)
        assert sizes == Sizes(ready=0, delayed=1, reserved=0)
        assert driver.size("default") == Sizes(ready=1, delayed=0, reserved=0)
        assert pop_ids(driver, amount=1) == ids

    def test_a_reservation_says_since_when_the_job_was_due(self, driver: Driver, advance: Advance) -> None:
        now = pop(driver).now
        push(driver, due=After(self.delay))
        advance(self.delay + 0.01)
        delayed = pop_one(driver)
        driver.settle([release(delayed, At(now))])
        released = pop_one(driver)
        push(driver)
        new = pop_one(driver)

        assert delayed.due_since == pytest.approx(now + self.delay, abs=self.delay / 2)
        assert (released.due_since, new.due_since) == (released.pushed_at, new.pushed_at)

    def test_an_instant_that_has_passed_is_due_at_once(self, driver: Driver) -> None:
        ids = push(driver, due=At(1.0))

        assert pop_ids(driver, amount=1) == ids

    def test_an_empty_pop_names_the_earliest_instant_of_all_its_queues(self, driver: Driver) -> None:
        now = pop(driver).now
        for seconds, queue in ((500.0, "a"), (300.0, "b"), (900.0, "b"), (100.0, "unasked")):
            push(driver, queue=queue, due=At(now + seconds))

        assert pop(driver, "a", "b").next_due == pytest.approx(now + 300.0, abs=0.01)

    def test_an_empty_pop_names_the_end_of_a_lease(self, driver: Driver, second: Driver) -> None:
        push(driver)
        reservation = pop_one(driver)

        assert pop(second).next_due == pytest.approx(reservation.now + self.lease, abs=0.01)

    def test_due_jobs_come_in_the_order_of_their_instants(self, driver: Driver) -> None:
        ids = [push(driver, due=At(instant))[0] for instant in (30.0, 10.0, 20.0)]

        assert pop_ids(driver, amount=3) == [ids[1], ids[2], ids[0]]

    @pytest.mark.parametrize("limit", [1, 4])
    def test_a_burst_of_due_jobs_and_fresh_ones_are_taken_in_turn(self, driver: Driver, limit: int) -> None:
        due = set(push(driver, 20, due=At(10.0)))
        fresh = set(push(driver, 20))

        taken = [id_ for _ in range(8 // limit) for id_ in id_list(pop(driver, room=room_for(limit)).reservations)]

        assert len(due.intersection(taken)) == 4
        assert len(fresh.intersection(taken)) == 4

    def test_the_front_of_a_queue_comes_first_and_the_newest_before_all(self, driver: Driver) -> None:
        last = push(driver, 2) + push(driver, due=At(10.0))
        older = push(driver, 2, front=True)
        newest = push(driver, 2, front=True)

        assert pop_ids(driver, amount=4) == newest + older
        assert set(pop_ids(driver, amount=4)) == set(last)

    def test_a_job_put_back_without_delay_is_popped_again_at_once(self, driver: Driver) -> None:
        ids = push(driver)
        driver.settle([release(pop_one(driver), After(0.0))])

        assert pop_ids(driver, amount=1) == ids

    def test_sizes_tell_the_states_apart(self, driver: Driver) -> None:
        push(driver, 5)
        push(driver, 2, due=After(self.delay))
        push(driver, 7, queue="other")
        pop_one(driver)

        assert driver.size("default") == Sizes(ready=4, delayed=2, reserved=1)
        assert driver.size("empty") == Sizes()

    def test_many_workers_pop_each_job_exactly_once(self, driver: Driver, second: Driver) -> None:
        ids = push(driver, 500)
        taken: list[str] = []
        errors: list[BaseException] = []

        def work(worker: Driver) -> None:
            try:
                # A pop may skip jobs that another worker has locked at this instant, and then return nothing.
                while (reservations := pop(worker, room=room_for(3)).reservations) or worker.size("default").ready:
                    taken.extend(id_list(reservations))
                    assert worker.settle([Ack(reservation) for reservation in reservations]).stale == ()
            except BaseException as error:
                errors.append(error)

        threads = [threading.Thread(target=work, args=(worker,)) for worker in (driver, second, driver, second)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        assert errors == []
        assert Counter(taken) == Counter(ids)
        assert driver.size("default") == Sizes()


QUICK, SLOW, UNKNOWN = "shop.quick", "shop.slow", "shop.unknown"

ROOM = Room(limit=10, box=0.02, means={QUICK: 0.004, SLOW: 3.0})


class RoomContract(Contract):
    """The prefetch limit of a pop, in jobs and in seconds of expected run time."""

    def test_no_more_than_the_limit_is_taken(self, driver: Driver) -> None:
        ids = push(driver, 5)

        assert id_list(pop(driver, room=room_for(3)).reservations) == ids[:3]

    def test_the_box_is_filled_and_not_overfilled(self, driver: Driver) -> None:
        ids = push(driver, 9, name=QUICK)

        assert id_list(pop(driver, room=ROOM).reservations) == ids[:5]

    def test_the_last_one_may_begin_before_the_box_is_full_and_end_after_it(self, driver: Driver) -> None:
        ids = push(driver, 5, name=QUICK)
        room = Room(limit=10, box=0.02, means={QUICK: 0.009})

        assert id_list(pop(driver, room=room).reservations) == ids[:3]

    def test_quick_jobs_of_several_queues_fill_one_box(self, driver: Driver) -> None:
        low, high = push(driver, 2, queue="low", name=QUICK), push(driver, 2, queue="high", name=QUICK)

        assert id_list(pop(driver, "high", "low", room=ROOM).reservations) == high + low

    def test_a_slow_job_is_taken_alone(self, driver: Driver) -> None:
        slow, quick = push(driver, name=SLOW), push(driver, name=QUICK)

        assert id_list(pop(driver, room=ROOM).reservations) == slow
        assert id_list(pop(driver, room=ROOM).reservations) == quick

    def test_a_job_that_does_not_fit_ends_the_filling_and_is_not_overtaken(self, driver: Driver) -> None:
        first = push(driver, 2, name=QUICK)
        unknown, last = push(driver, name=UNKNOWN), push(driver, 2, name=QUICK)

        assert id_list(pop(driver, room=ROOM).reservations) == first
        assert id_list(pop(driver, room=ROOM).reservations) == unknown
        assert id_list(pop(driver, room=ROOM).reservations) == last

    def test_a_job_of_a_later_queue_does_not_take_the_place_of_one_that_does_not_fit(self, driver: Driver) -> None:
        quick, slow = push(driver, queue="high", name=QUICK), push(driver, queue="high", name=SLOW)
        push(driver, queue="low", name=QUICK)

        assert id_list(pop(driver, "high", "low", room=ROOM).reservations) == quick
        assert id_list(pop(driver, "high", "low", room=ROOM).reservations) == slow

    def test_a_second_attempt_is_taken_alone(self, driver: Driver) -> None:
        again = push(driver, name=QUICK)
        driver.settle([release(pop_one(driver), After(0.0))])
        push(driver, 3, name=QUICK, due=After(0.0))

        batches = [id_list(pop(driver, room=ROOM).reservations) for _ in range(3)]

        assert again in batches


LIMIT = 10.0


class WaitContract(Contract):
    """Promise 7 of the driver contract: `wait` returns when there is work."""

    def test_a_wait_without_work_ends_at_its_limit(self, driver: Driver) -> None:
        push(driver, queue="other")

        assert 0.05 <= seconds_waited(driver, timeout=0.05) < LIMIT / 2

    def test_a_wait_ends_at_once_when_there_is_work(self, driver: Driver) -> None:
        push(driver)

        assert seconds_waited(driver, timeout=LIMIT) < LIMIT / 2

    def test_a_push_ends_the_wait_of_another_worker(self, driver: Driver, second: Driver) -> None:
        waiting = _WaitingWorker(second)
        push(driver)

        assert waiting.seconds() < LIMIT / 2
        assert pop(second).reservations

    def test_a_job_that_falls_due_ends_the_wait(self, driver: Driver) -> None:
        push(driver, due=After(0.1))

        assert seconds_waited(driver, timeout=LIMIT) < LIMIT / 2
        assert pop(driver).reservations

    def test_a_job_pushed_meanwhile_that_falls_due_ends_the_wait(self, driver: Driver, second: Driver) -> None:
        waiting = _WaitingWorker(second)
        push(driver, due=After(0.1))

        assert waiting.seconds() < LIMIT / 2

    def test_a_stop_ends_the_wait(self, driver: Driver) -> None:
        waiting = _WaitingWorker(driver)
        waiting.stop()

        assert waiting.seconds() < LIMIT / 2


class _WaitingWorker:
    """A worker that waits for jobs in a separate thread."""

    def __init__(self, driver: Driver) -> None:
        self._stopping = threading.Event()
        self._asked = 0
        self._seconds = 0.0
        self._thread = threading.Thread(target=self._wait, args=(driver,))
        self._thread.start()
        until(lambda: self._asked > 2)

    def stop(self) -> None:
        self._stopping.set()

    def seconds(self) -> float:
        """Wait for the end of the thread, and return how long the worker waited."""
        self._thread.join()
        return self._seconds

    def _wait(self, driver: Driver) -> None:
        start = clock.monotonic()
        driver.wait(["default"], timeout=LIMIT, stopping=self._is_stopping)
        self._seconds = clock.monotonic() - start

    def _is_stopping(self) -> bool:
        self._asked += 1
        return self._stopping.is_set()


def seconds_waited(driver: Driver, *, timeout: float) -> float:
    """The duration of a wait on the default queue, in seconds."""
    start = clock.monotonic()
    driver.wait(["default"], timeout=timeout, stopping=lambda: False)
    return clock.monotonic() - start
