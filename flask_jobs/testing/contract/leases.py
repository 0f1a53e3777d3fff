"""Tests of leases. A dead worker's job runs again, and uses up an attempt if it may have caused the crash."""

from __future__ import annotations

from ..._internal.ids import new_id
from ...driver import Driver, Renewable
from ...driver.envelope import Ack, After, At, Counters, Event, Reservation
from ...driver.stored import Sizes
from .arranging import TOKEN, prefetch, reserve, without_now
from .support import Advance, Contract, id_list, pop, pop_ids, pop_one, push, release, room_for


class LeaseContract(Contract):
    """Expired leases, `recover`, and attempt counting."""

    def test_a_job_with_an_expired_lease_is_reclaimed_by_the_next_pop(
        self, second: Driver, expired: Reservation
    ) -> None:
        popped = pop(second)

        (again,) = popped.reservations
        (reclaimed,) = popped.reclaimed
        assert again.envelope == reclaimed.envelope == expired.envelope
        assert (reclaimed.attempt, reclaimed.charged) == (1, True)
        assert again.counters == Counters(attempts=2)
        assert [(entry.event, entry.attempt) for entry in again.history] == [(Event.LEASE_EXPIRED, 1)]

    def test_jobs_with_expired_leases_count_as_ready(self, driver: Driver, second: Driver, advance: Advance) -> None:
        push(driver, 2)
        pop_one(driver)
        assert second.size("default") == Sizes(ready=1, reserved=1)

        advance(self.lease + 0.01)

        assert second.size("default") == Sizes(ready=2)

    def test_an_expired_lease_counts_as_an_attempt_if_only_one_job_was_prefetched(
        self, driver: Driver, advance: Advance
    ) -> None:
        prefetch(driver, 1)
        advance(self.lease + 0.01)

        assert [reclaimed.charged for reclaimed in pop(driver).reclaimed] == [True]

    def test_an_expired_lease_is_not_an_attempt_if_several_jobs_were_prefetched(
        self, driver: Driver, second: Driver, advance: Advance
    ) -> None:
        ids = id_list(prefetch(driver, 3))
        advance(self.lease + 0.01)

        popped = pop(second, room=room_for())

        (first,) = popped.reservations
        assert [reclaimed.envelope.id for reclaimed in popped.reclaimed] == ids
        assert [(reclaimed.attempt, reclaimed.charged) for reclaimed in popped.reclaimed] == [(1, False)] * 3
        assert first.counters == Counters(attempts=1, interruptions=1)
        assert [entry.event for entry in first.history] == [Event.INTERRUPTED]

    def test_an_interrupted_job_counts_as_an_attempt_if_its_lease_expires_again(
        self, driver: Driver, second: Driver, advance: Advance
    ) -> None:
        prefetch(driver, 2)
        advance(self.lease + 0.01)
        pop(second, room=room_for())
        advance(self.lease + 0.01)

        reclaimed = pop(driver, room=room_for()).reclaimed

        assert [(item.attempt, item.charged) for item in reclaimed] == [(1, True)]

    def test_all_expired_leases_are_reclaimed_in_chunks(self, driver: Driver, advance: Advance) -> None:
        ids = push(driver, 230)
        for _ in range(5):
            pop(driver, room=room_for(46))
        advance(self.lease + 0.01)

        chunks: list[list[str]] = []
        while (popped := pop(driver)).reservations:
            chunks.append([reclaimed.envelope.id for reclaimed in popped.reclaimed])
            driver.settle([Ack(reservation) for reservation in popped.reservations])

        assert max(map(len, chunks)) <= 100
        assert sorted(id_ for chunk in chunks for id_ in chunk) == sorted(ids)
        assert driver.size("default") == Sizes()

    def test_recover_requeues_jobs_at_the_front_in_order_without_using_an_attempt(
        self, driver: Driver, second: Driver
    ) -> None:
        ids = id_list(prefetch(driver, 3))
        later = push(driver) + push(driver, due=At(5.0))

        recovered = second.recover(TOKEN)

        popped = [pop_one(second) for _ in range(5)]
        assert recovered == 3
        assert id_list(popped)[:3] == ids
        assert set(id_list(popped)[3:]) == set(later)
        assert {reservation.counters for reservation in popped} == {Counters(attempts=1)}

    def test_a_job_pushed_to_the_front_is_still_first_after_recovery(self, driver: Driver) -> None:
        ids = push(driver, 2)
        front = push(driver, front=True)
        pop(driver, room=room_for(), token=TOKEN)

        driver.recover(TOKEN)

        assert pop_ids(driver, amount=3) == front + ids

    def test_recover_skips_excluded_jobs_and_jobs_popped_with_a_different_token(
        self, driver: Driver, second: Driver
    ) -> None:
        ids = id_list(prefetch(driver, 3))
        other = reserve(second)

        recovered = driver.recover(TOKEN, keep=[ids[0], ids[2]])

        assert recovered == 1
        assert driver.size("default") == Sizes(ready=1, reserved=3)
        assert second.settle([Ack(other)]).stale == ()

    def test_recover_is_idempotent(self, driver: Driver) -> None:
        prefetch(driver, 1)

        assert (driver.recover(TOKEN), driver.recover(TOKEN), driver.recover(new_id())) == (1, 0, 0)

    def test_settling_a_recovered_job_is_reported_as_stale(self, driver: Driver) -> None:
        (reservation,) = prefetch(driver, 1)
        driver.recover(TOKEN)

        assert driver.settle([Ack(reservation)]).stale == (Ack(reservation),)
        assert driver.size("default") == Sizes(ready=1)

    def test_recover_ignores_released_jobs(self, driver: Driver) -> None:
        (reservation,) = prefetch(driver, 1)
        driver.settle([release(reservation, After(self.delay))])

        assert driver.recover(TOKEN) == 0
        assert driver.size("default") == Sizes(delayed=1)


class RenewableContract(Contract):
    """Lease renewal."""

    capability = Renewable

    def test_renewal_restarts_the_full_lease(self, driver: Renewable, second: Driver, advance: Advance) -> None:
        reservation = reserve(driver)
        advance(self.lease * 0.7)

        lost = driver.renew([reservation])

        advance(self.lease * 0.7)
        assert lost == []
        assert pop(second).reservations == ()
        assert driver.settle([Ack(reservation)]).stale == ()

    def test_a_renewed_lease_still_expires(self, driver: Renewable, second: Driver, advance: Advance) -> None:
        ids = push(driver)
        driver.renew([pop_one(driver)])
        advance(self.lease + 0.05)

        assert pop_ids(second, amount=1) == ids

    def test_an_expired_lease_cannot_be_renewed(self, driver: Renewable, second: Driver, expired: Reservation) -> None:
        assert driver.renew([expired]) == [expired]
        assert pop_ids(second, amount=1) == [expired.envelope.id]

    def test_renew_returns_only_the_lost_reservations(self, driver: Renewable) -> None:
        held = prefetch(driver, 3)
        driver.settle([Ack(held[0]), release(held[1], After(0.0))])

        assert driver.renew(held) == [held[0], held[1]]
        assert driver.renew([]) == []

    def test_renew_rejects_a_stale_reservation(
        self, driver: Renewable, second: Renewable, expired: Reservation
    ) -> None:
        current = pop_one(second)

        assert driver.renew([expired]) == [expired]
        assert second.renew([current]) == []

    def test_renewal_does_not_change_held_reservations(
        self, driver: Renewable, second: Driver, advance: Advance
    ) -> None:
        push(driver, 3)
        push(driver, front=True)
        popped = pop(driver, room=room_for(), token=TOKEN).reservations
        advance(self.lease * 0.7)
        driver.renew(popped)
        advance(self.lease * 0.7)

        assert len(popped) == 4
        assert without_now(second.held(TOKEN)) == without_now(popped)

    def test_leases_expire_in_the_order_in_which_they_were_renewed(self, driver: Renewable) -> None:
        popped = prefetch(driver, 3)
        driver.renew(popped[::-1])

        assert without_now(driver.held(TOKEN)) == without_now(popped[::-1])

    def test_renewal_does_not_change_counters(self, driver: Renewable) -> None:
        reservation = reserve(driver)
        driver.renew([reservation])
        driver.renew([reservation])
        driver.settle([release(reservation, After(0.0))])

        assert pop_one(driver).counters == Counters(attempts=2)
