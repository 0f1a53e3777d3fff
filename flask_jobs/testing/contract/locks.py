"""Tests of a store's locks."""

from __future__ import annotations

import pytest

from ... import clock
from ...driver.locks import Held, Holder, Store, Taken
from ...errors import InvalidArgument
from .support import Advance, StoreFixtures, holder, in_parallel


class LockContract(StoreFixtures):
    """A lock has at most one holder per slot, and a holder whose lock has expired cannot release it."""

    def test_acquiring_a_held_lock_reports_the_job_that_holds_it(self, store: Store, other: Store) -> None:
        first, second = holder(), holder()

        results = [one.acquire("k", who, seconds=self.hold) for one, who in ((store, first), (other, second))]

        assert results[0] == Held()
        assert isinstance(results[1], Taken)
        assert results[1].job_id == first.job_id
        assert abs(results[1].until - clock.now() - self.hold) < self.hold / 2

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
        late, successor = holder(), holder()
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
