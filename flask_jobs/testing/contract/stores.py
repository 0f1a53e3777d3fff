"""Tests of locks, rate limits, counters and restart requests, for standalone stores and a driver's own store."""

from __future__ import annotations

import pytest

from ... import clock
from ...driver import Clearable, Inspectable, KeepsLocks, Renewable, StoresFailedJobs
from ...driver.envelope import NOW, Ack, After
from ...driver.locks import Held, Holder, InspectableStore, Store, Taken, stored_key
from ...errors import InvalidArgument
from ...worker import stopping
from .arranging import each_kind, existing, skip_unless
from .limits import CountContract, LimitContract, book_turn
from .support import (
    OWNER,
    Advance,
    Contract,
    StoreFixtures,
    acquire_both,
    book,
    holder,
    in_parallel,
    pop,
    pop_one,
    push,
    settle,
)


def _skip_without_hand_over(store: Store) -> None:
    if type(store).hand_over is Store.hand_over:
        pytest.skip("The store does not hand over locks.")


class LockContract(StoreFixtures):
    """A lock has at most one holder per slot, and a holder whose lock has expired cannot release it."""

    def test_acquiring_a_held_lock_reports_the_job_that_holds_it(self, store: Store, other: Store) -> None:
        first = holder()
        second = holder()

        results = [one.acquire("k", who, seconds=self.hold) for one, who in ((store, first), (other, second))]

        assert results[0] == Held()
        assert isinstance(results[1], Taken)
        assert results[1].job_id == first.job_id
        assert abs(results[1].until - clock.now() - self.hold) < self.hold / 2

    def test_a_store_that_reports_the_holder_of_a_lock_reports_its_id(self, store: Store, other: Store) -> None:
        first = holder()
        store.acquire("k", first, seconds=self.hold)

        taken = other.acquire("k", holder(), seconds=self.hold)

        assert isinstance(taken, Taken)
        if not taken.holder:
            pytest.skip("The store does not report holders.")
        assert taken.holder == first.id

    @pytest.mark.parametrize("taken", ["a", "b"])
    def test_a_pair_is_acquired_in_order_up_to_a_lock_that_is_taken(
        self, store: Store, other: Store, taken: str
    ) -> None:
        rival = holder()
        pair = {"a": holder(), "b": holder()}
        other.acquire(taken, rival, seconds=self.hold)

        results = acquire_both(store, pair, seconds=self.hold)

        assert [type(result) for result in results] == ([Taken] if taken == "a" else [Held, Taken])
        assert other.acquire("b", rival, seconds=self.hold) == Held()
        store.release_pair(pair)
        assert other.acquire("a", rival, seconds=self.hold) == Held()
        assert other.release("b", rival)

    def test_a_pair_excludes_single_locks_and_its_calls_can_be_repeated(self, store: Store, other: Store) -> None:
        pair = {"a": holder(), "b": holder()}

        for _ in range(2):
            assert acquire_both(store, pair, seconds=self.hold) == [Held(), Held()]
        assert all(isinstance(other.acquire(key, holder(), seconds=self.hold), Taken) for key in pair)
        for _ in range(2):
            store.release_pair(pair)
        assert all(other.acquire(key, holder(), seconds=self.hold) == Held() for key in pair)

    def test_an_expired_pair_is_taken_over(self, store: Store, other: Store, advance: Advance) -> None:
        acquire_both(store, {"a": holder(), "b": holder()}, seconds=self.hold)
        advance(self.hold + 0.01)

        assert acquire_both(other, {"a": holder(), "b": holder()}, seconds=self.hold) == [Held(), Held()]

    def test_one_of_several_concurrent_callers_gets_a_pair(self, store: Store, other: Store) -> None:
        results = in_parallel(store, other, lambda one: acquire_both(one, {"a": holder(), "b": holder()}, seconds=600))

        assert [result for result in results if Held() in result] == [[Held(), Held()]]

    def test_the_holder_can_acquire_its_lock_again(self, store: Store, other: Store) -> None:
        first = holder()

        results = [one.acquire("k", first, seconds=self.hold) for one in (store, other)]

        assert results == [Held(), Held()]

    @pytest.mark.parametrize("same_job", [False, True], ids=["another job", "another delivery"])
    def test_a_lock_is_released_only_by_its_holder(self, store: Store, other: Store, same_job: bool) -> None:
        first = holder()
        second = Holder(first.job_id, "another receipt") if same_job else holder()
        store.acquire("k", first, seconds=self.hold)

        assert not other.release("k", second)
        assert isinstance(other.acquire("k", second, seconds=self.hold), Taken)
        assert store.release("k", first)
        assert other.acquire("k", second, seconds=self.hold) == Held()

    def test_a_stale_holder_cannot_release_a_lock_after_expiry(
        self, store: Store, other: Store, advance: Advance
    ) -> None:
        late = holder()
        successor = holder()
        store.acquire("k", late, seconds=self.hold)
        advance(self.hold + 0.01)

        taken_over = other.acquire("k", successor, seconds=self.hold)
        released = store.release("k", late)

        assert taken_over == Held()
        assert not released
        assert not store.extend("k", late, seconds=self.hold)
        assert isinstance(store.acquire("k", late, seconds=self.hold), Taken)

    def test_extending_a_lock_postpones_its_expiry(self, store: Store, other: Store, advance: Advance) -> None:
        first = holder()
        store.acquire("k", first, seconds=self.hold)
        advance(0.6 * self.hold)

        extended = store.extend("k", first, seconds=self.hold)
        advance(0.6 * self.hold)

        assert extended
        assert isinstance(other.acquire("k", holder(), seconds=self.hold), Taken)

    def test_an_expired_lock_cannot_be_extended(self, store: Store, other: Store, advance: Advance) -> None:
        late = holder()
        store.acquire("k", late, seconds=self.hold)
        advance(self.hold + 0.01)

        assert not store.extend("k", late, seconds=self.hold)
        assert other.acquire("k", holder(), seconds=self.hold) == Held()

    def test_handing_over_a_lock_replaces_its_holder_and_expiry(self, store: Store, other: Store) -> None:
        _skip_without_hand_over(store)
        first = holder()
        second = holder()
        store.acquire("ä", first, seconds=600)

        results = [store.hand_over("ä", first, second, seconds=seconds) for seconds in (6_000, 60)]

        assert results == [True, True]
        assert not store.release("ä", first)
        taken = other.acquire("ä", first, seconds=600)
        assert isinstance(taken, Taken)
        assert (taken.job_id, taken.holder) == (second.job_id, second.id)
        assert abs(taken.until - clock.now() - 6_000) < 600

    def test_handing_over_a_slot_leaves_the_other_slots(self, store: Store, other: Store) -> None:
        _skip_without_hand_over(store)
        first = holder()
        second = holder()
        third = holder()
        for one in (first, second):
            store.acquire("k", one, places=2, seconds=600)

        assert store.hand_over("k", second, third, seconds=600)
        assert [other.release("k", one) for one in (first, second, third)] == [True, False, True]

    def test_a_lost_lock_cannot_be_handed_over(self, store: Store, other: Store, advance: Advance) -> None:
        late = holder()
        successor = holder()
        store.acquire("k", late, seconds=self.hold)
        advance(self.hold + 0.01)

        assert not store.hand_over("k", late, holder(), seconds=600)
        assert other.acquire("k", successor, seconds=600) == Held()
        assert not store.hand_over("k", late, holder(), seconds=600)
        assert other.release("k", successor)

    def test_a_lock_with_n_slots_admits_n_holders(self, store: Store, other: Store) -> None:
        holders = [holder() for _ in range(4)]

        results = [other.acquire("k", one, places=3, seconds=self.hold) for one in holders]
        store.release("k", holders[1])

        assert results[:3] == [Held()] * 3
        assert isinstance(results[3], Taken)
        assert results[3].job_id == holders[0].job_id
        assert other.acquire("k", holders[3], places=3, seconds=self.hold) == Held()
        assert isinstance(other.acquire("k", holder(), places=3, seconds=self.hold), Taken)

    @pytest.mark.parametrize(
        ("key", "similar"),
        [
            ("invoice", "Invoice"),
            ("invoice", "invoice "),
            ("ä", "a"),
            ("Straße", "Strasse"),
            ("漢字", "漢"),
            ("x" * 300 + "1", "x" * 300 + "2"),
            ("a\x00", "a"),
            ("a%", "a_"),
        ],
    )
    def test_lock_keys_are_compared_exactly(self, store: Store, other: Store, key: str, similar: str) -> None:
        store.acquire(key, holder(), seconds=self.hold)

        assert isinstance(other.acquire(key, holder(), seconds=self.hold), Taken)
        assert other.acquire(similar, holder(), seconds=self.hold) == Held()

    def test_an_empty_lock_key_is_rejected(self, store: Store) -> None:
        with pytest.raises(InvalidArgument, match="must be a non-empty string"):
            store.acquire("", holder(), seconds=self.hold)

    @pytest.mark.parametrize("places", [1, 3])
    def test_each_slot_has_one_holder_when_a_lock_is_acquired_concurrently(
        self, store: Store, other: Store, places: int
    ) -> None:
        def acquire_all(one: Store) -> list[Held | Taken]:
            return [one.acquire(key, holder(), places=places, seconds=60) for key in "abcdef"]

        results = in_parallel(store, other, acquire_all)

        assert [of_key.count(Held()) for of_key in zip(*results, strict=True)] == [places] * 6

    def test_a_contended_lock_never_has_two_holders(self, store: Store, other: Store) -> None:
        inside: list[int] = []

        def acquire_and_release(one: Store) -> int:
            entered = 0
            for _ in range(10):
                mine = holder()
                if one.acquire("k", mine, seconds=60) == Held():
                    inside.append(1)
                    assert len(inside) == 1
                    inside.pop()
                    entered += one.release("k", mine)
            return entered

        assert sum(in_parallel(store, other, acquire_and_release)) > 0
        assert store.acquire("k", holder(), seconds=self.hold) == Held()


class RestartContract(StoreFixtures):
    """Each restart request reaches the workers."""

    def test_a_restart_request_is_visible_to_every_process(self, store: Store, other: Store) -> None:
        marks = [stopping.restart_mark(other)]
        for _ in range(3):
            stopping.request_restart(store)
            marks.append(stopping.restart_mark(other))

        assert marks[0] == 0
        assert len(set(marks)) == 4
        assert [stopping.is_restart_requested(other, mark) for mark in marks] == [True, True, True, False]

    def test_an_expired_restart_marker_does_not_restart_workers_but_a_new_request_does(
        self, store: Store, other: Store
    ) -> None:
        stopping.request_restart(store)
        mark = stopping.restart_mark(store)
        store.clear(stopping.RESTART_KEY)

        assert not stopping.is_restart_requested(other, mark)
        stopping.request_restart(store)
        assert stopping.is_restart_requested(other, mark)

    def test_a_restart_marker_lasts_more_than_a_year(self, store: Store, other: Store) -> None:
        stopping.request_restart(store)

        assert other.tally(stopping.RESTART_KEY, 0, seconds=1).left > 365 * 86_400


class StoreContract(LockContract, LimitContract, CountContract, RestartContract):
    """The tests that every store must pass."""


def next_job_holder(driver: KeepsLocks, *, token: str | None = None) -> Holder:
    """Pop the next job, and return its reservation as a lock holder."""
    (reservation,) = pop(driver, token=token).reservations
    return Holder(reservation.envelope.id, reservation.receipt, reservation)


class KeepsLocksContract(StoreContract, Contract):
    """Tests of a driver's store. Locks end with their holder's lease, and removed or failed jobs free rate limit
    slots.
    """

    capability = KeepsLocks

    @pytest.fixture
    def store(self, driver: KeepsLocks) -> Store:
        return driver.store

    @pytest.fixture
    def other(self, second: KeepsLocks) -> Store:
        return second.store

    def test_a_lock_expires_with_the_lease_of_its_holder(
        self, driver: KeepsLocks, second: KeepsLocks, advance: Advance
    ) -> None:
        push(driver, 2)
        first = next_job_holder(driver)
        another = next_job_holder(second)

        taken = [driver.store.acquire("k", first, seconds=0), second.store.acquire("k", another, seconds=0)]
        advance(self.lease + 0.01)

        assert taken[0] == Held()
        assert isinstance(taken[1], Taken)
        assert taken[1].job_id == first.job_id
        assert not driver.store.extend("k", first, seconds=60)
        assert second.store.acquire("k", holder(), seconds=60) == Held()
        assert not driver.store.release("k", first)

    def test_a_lock_can_be_handed_from_one_reservation_to_the_next(
        self, driver: KeepsLocks, second: KeepsLocks
    ) -> None:
        _skip_without_hand_over(driver.store)
        push(driver)
        first = next_job_holder(driver)
        kept = Holder(first.job_id, "kept")
        driver.store.acquire("k", first, seconds=0)

        assert driver.store.hand_over("k", first, kept, seconds=600)
        driver.settle([settle("release", existing(first.delivery), due=NOW)])
        assert isinstance(second.store.acquire("k", holder(), seconds=60), Taken)

        resumed = next_job_holder(second)
        assert second.store.hand_over("k", kept, resumed, seconds=0)
        assert isinstance(driver.store.acquire("k", holder(), seconds=60), Taken)

        second.settle([Ack(existing(resumed.delivery))])
        assert driver.store.acquire("k", holder(), seconds=60) == Held()

    def test_renewing_a_lease_extends_the_jobs_lock(
        self, driver: KeepsLocks, second: KeepsLocks, advance: Advance
    ) -> None:
        if not isinstance(driver, Renewable):
            pytest.skip("the driver renews no lease")
        push(driver)
        first = next_job_holder(driver)
        driver.store.acquire("k", first, seconds=0)
        for _ in range(3):
            advance(0.6 * self.lease)
            driver.renew([existing(first.delivery)])

        assert isinstance(second.store.acquire("k", holder(), seconds=60), Taken)
        assert driver.store.extend("k", first, seconds=0)

    @each_kind
    def test_settling_a_job_releases_its_lock(self, driver: KeepsLocks, second: KeepsLocks, kind: str) -> None:
        push(driver)
        first = next_job_holder(driver)
        driver.store.acquire("k", first, seconds=0)

        driver.settle([settle(kind, existing(first.delivery), due=After(60.0))])

        assert second.store.acquire("k", holder(), seconds=60) == Held()

    def test_recovering_a_job_releases_its_lock(self, driver: KeepsLocks, second: KeepsLocks) -> None:
        push(driver)
        first = next_job_holder(driver, token="a lost reply")
        driver.store.acquire("k", first, seconds=0)

        driver.recover("a lost reply")

        assert second.store.acquire("k", next_job_holder(second), seconds=0) == Held()
        assert not driver.store.release("k", first)

    def test_settling_a_job_frees_its_lock_slot(self, driver: KeepsLocks, second: KeepsLocks) -> None:
        push(driver, 3)
        held = [next_job_holder(driver) for _ in range(3)]

        results = [driver.store.acquire("k", one, places=2, seconds=0) for one in held]
        driver.settle([Ack(existing(held[1].delivery))])

        assert results[:2] == [Held()] * 2
        assert isinstance(results[2], Taken)
        assert second.store.acquire("k", held[2], places=2, seconds=0) == Held()

    @pytest.mark.parametrize("ending", ["cancel", "clear", "fail"])
    def test_a_cancelled_cleared_or_failed_job_frees_its_rate_limit_slot(
        self, driver: KeepsLocks, second: KeepsLocks, advance: Advance, ending: str
    ) -> None:
        limit = self.exhausted_limit(driver.store, advance)
        (job_id,) = push(driver)
        first = book_turn(driver.store, limit, owner=job_id)

        match ending:
            case "cancel":
                skip_unless(driver, Inspectable)
                assert second.cancel(job_id)  # type: ignore[attr-defined]  # the same kind of driver
            case "clear":
                skip_unless(driver, Clearable)
                assert second.clear("default") == 1  # type: ignore[attr-defined]
            case "fail":
                skip_unless(driver, StoresFailedJobs)
                reservation = pop_one(driver)
                assert reservation.envelope.id == job_id
                driver.settle([settle("fail", reservation, due=NOW)])

        assert book_turn(second.store, limit).at == first.at
        assert not driver.store.give_back(job_id)

    def test_a_released_job_keeps_its_rate_limit_slot(self, driver: KeepsLocks, advance: Advance) -> None:
        limit = self.exhausted_limit(driver.store, advance)
        (job_id,) = push(driver)
        first = book_turn(driver.store, limit, owner=job_id)

        driver.settle([settle("release", pop_one(driver), due=After(60.0))])

        assert book_turn(driver.store, limit, owner=job_id).at == first.at


class InspectableStoreContract(StoreFixtures):
    """Operators can list locks and reserved rate limit slots, and release a lock on behalf of its holder."""

    def test_held_lock_slots_are_paged_by_key_with_their_job_and_expiry(
        self, store: Store, other: Store, advance: Advance
    ) -> None:
        assert isinstance(other, InspectableStore)
        long_key = "a key with blanks"
        held = {(key, holder()) for key in ("b", "b", "c", long_key)}
        for key, who in held:
            store.acquire(key, who, places=2, seconds=self.hold)
        store.acquire("a", late := holder(), seconds=self.hold)
        store.release("a", late)

        pages = []
        after = ("", -1)
        while page := other.holds(after=after, limit=3):
            pages.append(page)
            after = page[-1].key, page[-1].place

        found = [hold for page in pages for hold in page]
        assert [len(page) for page in pages] == [3, 1]
        assert [hold.key for hold in found] == sorted(stored_key(key) for key, _ in held)
        assert {(hold.key, hold.job_id) for hold in found} == {(stored_key(key), who.job_id) for key, who in held}
        assert [hold.until for hold in found] == pytest.approx([clock.now() + self.hold] * 4, abs=self.hold / 2)
        advance(self.hold + 0.01)
        assert other.holds() == []

    def test_force_releasing_a_lock_does_not_affect_a_later_holder(self, store: Store, other: Store) -> None:
        assert isinstance(other, InspectableStore)
        first = holder()
        second = holder()
        store.acquire("a key with blanks", first, seconds=self.hold)
        (hold,) = other.holds()

        assert other.free(hold)
        assert store.acquire("a key with blanks", second, seconds=self.hold) == Held()
        assert not other.free(hold)
        assert isinstance(store.acquire("a key with blanks", first, seconds=self.hold), Taken)

    def test_reserved_rate_limit_slots_are_listed_with_their_job_and_expiry(
        self, store: Store, other: Store, advance: Advance
    ) -> None:
        assert isinstance(other, InspectableStore)
        limit = self.limit(1)
        start = self.wait_for_a_window(advance)
        book(store, limit)
        assert other.turns() == []

        book_turn(store, limit, owner=OWNER)
        book_turn(store, limit)

        turns = other.turns()
        assert [turn.key for turn in turns] == [stored_key(limit.key)] * 2
        assert turns[0].job_id == OWNER
        assert [turn.until for turn in turns] == pytest.approx([start + 2 * self.window, start + 3 * self.window])
        assert other.turns(limit=1) == turns[:1]
        assert other.last_turns(limit=1) == turns[1:]
        assert {turn for chunk in other.scan_turns() for turn in chunk} == set(turns)
