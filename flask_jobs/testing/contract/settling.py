"""Tests of `settle`, `exchange` and `held`: settlements are fenced by the receipt, atomic, and idempotent."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ..._internal.ids import new_id
from ...driver import Driver, Inspectable, StoresFailedJobs
from ...driver.envelope import Ack, After, At, Counters, Entry, Event, Release, Reservation
from ...driver.pushes import Push
from ...driver.stored import Sizes
from .arranging import TOKEN, each_kind, prefetch, reserve, without_now
from .support import Advance, Contract, envelope, id_list, pop, pop_ids, pop_one, push, release, room_for, settle


class SettleContract(Contract):
    """Tests of `settle` and `exchange`."""

    def test_settling_nothing_changes_nothing(self, driver: Driver) -> None:
        assert driver.settle([]).stale == ()

    def test_a_released_job_is_redelivered_when_due(self, driver: Driver, second: Driver, advance: Advance) -> None:
        ids = push(driver)
        driver.settle([release(pop_one(driver), After(self.delay))])

        early = pop(second).reservations
        advance(self.delay + 0.01)

        assert early == ()
        assert pop_ids(second, amount=1) == ids

    @pytest.mark.parametrize(("event", "traceback"), [(Event.RELEASED, ""), (Event.ERROR, "Traceback …\nError\x1f")])
    def test_releasing_a_job_stores_its_counters_and_a_history_entry(
        self, driver: Driver, second: Driver, event: Event, traceback: str
    ) -> None:
        reservation = reserve(driver)
        counters = Counters(attempts=0, errors=2, releases=3, interruptions=1)
        entry = Entry(event, reservation.now, 1, "ValueError: no", traceback=traceback)
        driver.settle([Release(reservation, At(5.0), counters, entry)])

        again = pop_one(second)

        assert again.counters == replace(counters, attempts=1)
        assert again.history == (entry,)

    def test_the_history_keeps_only_the_latest_releases(self, driver: Driver) -> None:
        push(driver)
        for _ in range(25):
            driver.settle([release(pop_one(driver), At(5.0))])

        reservation = pop_one(driver)

        # `history.extended` keeps the first of a series of releases, which says how long the job has been held back.
        assert [entry.attempt for entry in reservation.history] in ([6, *range(7, 26)], [1, *range(7, 26)])

    @each_kind
    def test_a_settlement_after_redelivery_is_stale_and_writes_nothing(
        self, driver: Driver, second: Driver, expired: Reservation, kind: str
    ) -> None:
        current = pop_one(second)
        before = snapshot(driver, current)

        settlement = settle(kind, expired, due=After(0.0))

        assert driver.settle([settlement]).stale == (settlement,)
        assert snapshot(driver, current) == before
        assert second.settle([Ack(current)]).stale == ()

    @each_kind
    def test_a_job_with_an_expired_lease_can_be_settled_until_it_is_reclaimed(
        self, driver: Driver, expired: Reservation, kind: str
    ) -> None:
        assert driver.settle([settle(kind, expired, due=After(self.delay))]).stale == ()
        assert pop(driver).reservations == ()

    @each_kind
    def test_a_repeated_settlement_is_reported_as_applied_and_changes_nothing(
        self, driver: Driver, second: Driver, kind: str
    ) -> None:
        reservation = reserve(driver)
        settlement = settle(kind, reservation, due=After(self.delay))
        driver.settle([settlement])
        before = snapshot(driver, reservation)

        assert driver.settle([settlement]).stale == ()
        assert second.settle([settlement]).stale == ()
        assert snapshot(driver, reservation) == before

    def test_a_repeated_release_is_not_stale_even_after_redelivery(self, driver: Driver, second: Driver) -> None:
        first = release(reserve(driver), After(0.0))
        driver.settle([first])
        second_release = release(pop_one(second), After(0.0))
        second.settle([second_release])
        current = pop_one(second)

        assert driver.settle([first, second_release]).stale == ()
        assert second.settle([Ack(current)]).stale == ()
        assert driver.settle([first, second_release]).stale == ()

    @pytest.mark.parametrize(
        ("done", "other"), [("ack", "release"), ("ack", "fail"), ("release", "ack"), ("fail", "ack")]
    )
    def test_a_conflicting_second_settlement_is_stale(self, driver: Driver, done: str, other: str) -> None:
        reservation = reserve(driver)
        driver.settle([settle(done, reservation, due=After(self.delay))])
        before = snapshot(driver, reservation)

        settlement = settle(other, reservation, due=After(self.delay))

        assert driver.settle([settlement]).stale == (settlement,)
        assert snapshot(driver, reservation) == before

    @each_kind
    def test_a_settlement_with_the_wrong_receipt_is_stale(self, driver: Driver, kind: str) -> None:
        reservation = reserve(driver)
        settlement = settle(kind, replace(reservation, receipt=reservation.receipt[:-1] + "!"), due=After(0.0))

        assert driver.settle([settlement]).stale == (settlement,)
        assert driver.size("default") == Sizes(reserved=1)

    def test_a_stale_settlement_does_not_affect_other_settlements_in_the_same_call(
        self, driver: Driver, second: Driver, expired: Reservation
    ) -> None:
        pop_one(second)
        good = prefetch(driver, 3)

        stale = driver.settle([Ack(good[0]), Ack(expired), release(good[1], After(self.delay)), Ack(good[2])]).stale

        assert stale == (Ack(expired),)
        assert driver.size("default") == Sizes(delayed=1, reserved=1)

    def test_an_exchange_settles_and_pops_in_one_step(self, driver: Driver) -> None:
        ids = push(driver, 2)
        first = pop_one(driver)

        exchange = driver.exchange([Ack(first)], ["default"], new_id(), room_for())

        assert exchange.stale == ()
        assert id_list(exchange.popped.reservations) == ids[1:]
        assert driver.size("default") == Sizes(reserved=1)

    def test_an_exchange_can_pop_the_job_that_it_released(self, driver: Driver) -> None:
        ids = push(driver)

        exchange = driver.exchange([release(pop_one(driver), After(0.0))], ["default"], new_id(), room_for())

        assert id_list(exchange.popped.reservations) == ids

    def test_an_exchange_reports_stale_settlements_and_still_pops(
        self, driver: Driver, second: Driver, expired: Reservation
    ) -> None:
        second.settle([Ack(pop_one(second))])
        ids = push(driver)

        exchange = driver.exchange([release(expired, After(0.0))], ["default"], new_id(), room_for())

        assert [settlement.reservation for settlement in exchange.stale] == [expired]
        assert id_list(exchange.popped.reservations) == ids


def snapshot(driver: Driver, reservation: Reservation) -> list[object]:
    """Collect everything the driver reports about the job, for later comparison."""
    job_id = reservation.envelope.id
    queue = reservation.envelope.queue
    stored = driver.find(job_id) if isinstance(driver, Inspectable) else None
    failed = driver.failed() if isinstance(driver, StoresFailedJobs) else []
    return [driver.size(queue), stored, failed]


class HoldingContract(Contract):
    """Tests of `held`, which looks up the reservations made by an earlier pop."""

    def test_popped_reservations_can_be_looked_up_again(self, driver: Driver, second: Driver) -> None:
        driver.push([Push(envelope()), Push(envelope(), retry_until=After(self.delay)), Push(envelope())])
        reservations = pop(driver, room=room_for(), token=TOKEN).reservations

        held = second.held(TOKEN)

        assert len(held) == 3
        assert without_now(held) == without_now(reservations)
        assert {reservation.counters for reservation in held} == {Counters(attempts=1)}

    def test_held_reservations_include_counters_and_history_after_redelivery(self, driver: Driver) -> None:
        first = reserve(driver)
        driver.settle([release(first, After(0.0), counters=Counters(attempts=1, errors=1, releases=2))])
        (again,) = pop(driver, token=TOKEN).reservations

        (held,) = driver.held(TOKEN)

        assert without_now([held]) == without_now([again])
        assert held.counters == Counters(attempts=2, errors=1, releases=2)
        assert len(held.history) == 1

    def test_held_reservations_are_listed_in_pop_order(self, driver: Driver) -> None:
        push(driver, 3, queue="low")
        push(driver, 2, queue="high")
        push(driver, queue="high", front=True)
        popped = pop(driver, "high", "low", room=room_for(), token=TOKEN).reservations

        assert len(popped) == 6
        assert id_list(driver.held(TOKEN)) == id_list(popped)

    def test_held_reservations_are_filtered_by_token(self, driver: Driver, second: Driver) -> None:
        push(driver, 4)
        one = new_id()
        other = new_id()
        first = pop(driver, room=room_for(2), token=one).reservations
        rest = pop(second, room=room_for(2), token=other).reservations

        assert without_now(driver.held(one)) == without_now(first)
        assert without_now(driver.held(other)) == without_now(rest)
        assert driver.held(new_id()) == []

    def test_held_reservations_include_expired_leases_until_reclaimed(
        self, driver: Driver, second: Driver, advance: Advance
    ) -> None:
        (reservation,) = prefetch(driver, 1)
        advance(self.lease + 0.01)

        (held,) = second.held(TOKEN)
        pop(second)

        assert without_now([held]) == without_now([reservation])
        assert held.now > reservation.now + 0.9 * self.lease
        assert driver.held(TOKEN) == []

    @each_kind
    def test_held_reservations_exclude_settled_jobs(self, driver: Driver, kind: str) -> None:
        first, middle, last = prefetch(driver, 3)
        driver.settle([settle(kind, middle, due=After(0.0))])

        assert without_now(driver.held(TOKEN)) == without_now([first, last])

    def test_held_reservations_exclude_recovered_jobs(self, driver: Driver) -> None:
        kept, *_ = prefetch(driver, 3)
        driver.recover(TOKEN, keep=[kept.envelope.id])

        assert without_now(driver.held(TOKEN)) == without_now([kept])

    def test_listing_held_reservations_does_not_change_jobs_or_leases(
        self, driver: Driver, second: Driver, advance: Advance
    ) -> None:
        ids = id_list(prefetch(driver, 2))
        advance(self.lease * 0.6)

        second.held(TOKEN)

        assert driver.size("default") == Sizes(reserved=2)
        advance(self.lease * 0.5)
        assert [reclaimed.envelope.id for reclaimed in pop(driver).reclaimed] == ids

    @each_kind
    def test_held_and_popped_reservations_refer_to_the_same_delivery(
        self, driver: Driver, second: Driver, kind: str
    ) -> None:
        (popped,) = prefetch(driver, 1)
        (held,) = second.held(TOKEN)

        settled = second.settle([settle(kind, held, due=After(self.delay))])
        again = driver.settle([settle(kind, popped, due=After(self.delay))])

        assert settled.stale == again.stale == ()
        assert driver.size("default") == Sizes(delayed=int(kind == "release"))

    def test_a_held_reservation_is_stale_after_a_conflicting_settlement(self, driver: Driver) -> None:
        (popped,) = prefetch(driver, 1)
        (held,) = driver.held(TOKEN)
        driver.settle([release(popped, After(self.delay))])

        assert driver.settle([Ack(held)]).stale == (Ack(held),)
