"""Tests of admin operations on queues. None of them removes a reserved job."""

from __future__ import annotations

import pytest

from ...driver import PORTION, Clearable, Driver, Pausable
from ...driver.envelope import Ack, After
from ...driver.operator_capabilities import Promotable
from ...driver.pushes import Push
from ...driver.stored import Sizes
from ...errors import InvalidArgument
from .arranging import reserve
from .popping import seconds_waited
from .support import Advance, Contract, envelope, pop, pop_ids, pop_one, push, release, room_for


class PromotableContract(Contract):
    """Tests of promotion, which makes a delayed job due immediately."""

    capability = Promotable

    def test_promote_makes_a_delayed_job_due_and_wakes_a_worker(self, driver: Promotable, second: Driver) -> None:
        (late,) = push(driver, due=After(1_000.0))
        reservation = reserve(driver)
        driver.settle([release(reservation, After(1_000.0))])
        assert pop(second).reservations == ()

        assert [driver.promote(late), driver.promote(reservation.envelope.id)] == [True, True]

        assert seconds_waited(second, timeout=5.0) < 4.0
        assert sorted(pop_ids(second, amount=2)) == sorted([late, reservation.envelope.id])

    def test_promote_ignores_jobs_that_are_not_delayed(self, driver: Promotable, advance: Advance) -> None:
        running = reserve(driver)
        (ready,), (due,) = push(driver), push(driver, due=After(self.delay))
        advance(self.delay + 0.01)

        assert [driver.promote(job) for job in (running.envelope.id, ready, due, envelope().id)] == [False] * 4
        assert driver.settle([Ack(running)]).stale == ()
        assert sorted(pop_ids(driver, amount=2)) == sorted([ready, due])


class ClearableContract(Contract):
    """Clearing queues."""

    capability = Clearable

    def test_clear_removes_only_the_waiting_jobs_of_its_queue(self, driver: Clearable) -> None:
        reservation = reserve(driver)
        push(driver, 3)
        push(driver, 2, due=After(self.delay))
        push(driver, 2, queue="other")

        assert driver.clear("default") == 5
        assert driver.clear("default") == 0
        assert driver.size("default") == Sizes(reserved=1)
        assert driver.size("other") == Sizes(ready=2)
        assert driver.settle([Ack(reservation)]).stale == ()

    def test_clearing_removes_jobs_with_expired_leases(self, driver: Clearable, advance: Advance) -> None:
        push(driver, 3)
        for _ in range(3):
            pop_one(driver)
        advance(self.lease + 0.01)

        assert [driver.clear("default", limit=2) for _ in range(3)] == [2, 1, 0]
        assert driver.size("default") == Sizes()

    def test_clear_respects_the_limit(self, driver: Clearable) -> None:
        push(driver, 7)

        assert [driver.clear("default", limit=3) for _ in range(4)] == [3, 3, 1, 0]

    def test_clear_caps_the_limit_at_one_chunk(self, driver: Clearable) -> None:
        push(driver, PORTION + 7)

        assert [driver.clear("default", limit=10 * PORTION) for _ in range(3)] == [PORTION, 7, 0]

    def test_the_ids_of_cleared_jobs_stay_deduplicated(self, driver: Clearable) -> None:
        sent = Push(envelope())
        driver.push([sent])
        driver.clear("default")

        assert self.refuses(driver, sent)


class PausableContract(Contract):
    """Pausing queues."""

    capability = Pausable

    def test_a_paused_queue_accepts_jobs_but_delivers_none(self, driver: Pausable, second: Driver) -> None:
        ids = push(driver)
        driver.pause("default")
        ids += push(second)

        held = pop(second, room=room_for()).reservations
        driver.resume("default")

        assert held == ()
        assert pop_ids(second, amount=2) == ids

    def test_a_pause_does_not_affect_other_queues(self, driver: Pausable) -> None:
        push(driver)
        ids = push(driver, queue="other")
        driver.pause("default")

        assert pop_ids(driver, "default", "other", amount=2) == ids

    def test_an_exchange_pops_nothing_from_a_paused_queue(self, driver: Pausable) -> None:
        push(driver, 2)
        reservation = pop_one(driver)
        driver.pause("default")

        exchange = driver.exchange([Ack(reservation)], ["default"], "token", room_for())

        assert (exchange.stale, exchange.popped.reservations) == ((), ())
        assert driver.size("default") == Sizes(ready=1)

    def test_a_paused_queue_does_not_reclaim_leases_or_wake_workers(self, driver: Pausable, advance: Advance) -> None:
        reserve(driver)
        push(driver, due=After(self.delay))
        push(driver)
        driver.pause("default")

        popped = pop(driver)
        advance(self.lease + 0.01)

        assert (popped.reservations, popped.next_due) == ((), None)
        assert pop(driver).reclaimed == ()
        assert seconds_waited(driver, timeout=0.05) >= 0.05

    def test_a_timed_pause_expires(self, driver: Pausable, advance: Advance) -> None:
        ids = push(driver)
        driver.pause("default", seconds=self.delay)

        held = pop(driver)
        advance(self.delay + 0.01)

        assert held.reservations == ()
        assert held.next_due == pytest.approx(held.now + self.delay, abs=self.delay / 2)
        assert pop_ids(driver, amount=1) == ids
        assert driver.paused() == {}

    def test_paused_queues_are_listed_with_their_resume_times(self, driver: Pausable, second: Pausable) -> None:
        now = pop(driver).now
        driver.pause("forever")
        driver.pause("default", seconds=1_000.0)
        driver.pause("default", seconds=2_000.0)

        paused = second.paused()

        assert paused == {"forever": None, "default": pytest.approx(now + 2_000.0, abs=5.0)}

    def test_resume_returns_whether_the_queue_was_paused(self, driver: Pausable, advance: Advance) -> None:
        driver.pause("default")
        driver.pause("brief", seconds=self.delay)
        advance(self.delay + 0.01)

        assert (driver.resume("default"), driver.resume("default"), driver.resume("brief")) == (True, False, False)

    def test_pause_rejects_a_negative_duration_or_an_invalid_queue_name(self, driver: Pausable) -> None:
        with pytest.raises(InvalidArgument):
            driver.pause("default", seconds=-1.0)
        with pytest.raises(InvalidArgument):
            driver.pause("no such name")

        assert driver.paused() == {}
