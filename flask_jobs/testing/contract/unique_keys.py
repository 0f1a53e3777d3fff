"""Tests of unique keys: a key has one holder at a time, and is released when its job finishes."""

from __future__ import annotations

from typing import Any

import pytest

from ..._internal.ids import new_id
from ...driver import Clearable, Driver, HoldsKeys, Inspectable, StoresFailedJobs
from ...driver.envelope import Ack, After, Key, Ties
from ...driver.pushes import Push, Pushed
from ...errors import KeyHeld
from .arranging import ack_held, existing, outcomes, push_and_fail, skip_unless
from .support import Advance, Contract, envelope, fail, pop, pop_one, release, room_for

KEY = Key(f"{'invoice:7':-<64}", "invoice:7")
"""The unique key that `keyed` uses by default."""


def keyed(text: str = KEY.said, *, until_processing: bool = False, seconds: float | None = None) -> Push:
    """Build a push for a job with the given unique key."""
    key = Key(f"{text:-<64}"[:64], text, until_processing=until_processing, seconds=seconds)
    return Push(envelope(ties=Ties(key=key)))


def digest(push: Push) -> str:
    """Return the digest of the job's unique key."""
    return existing(existing(push.envelope.ties).key).digest


def push_keyed(driver: Driver, **options: Any) -> Push:
    """Push a job that `keyed` builds from the options, and return the push."""
    push = keyed(**options)
    driver.push([push])
    return push


class _Capable(HoldsKeys, StoresFailedJobs, Inspectable, Clearable):
    """The type of the driver in tests that need several capabilities."""


class HoldsKeysContract(Contract):
    """The tests for the capability `HoldsKeys`."""

    capability = HoldsKeys

    @pytest.fixture
    def keys(self, driver: Driver) -> HoldsKeys:
        """The driver, typed as `HoldsKeys`, for tests that a subclass adds."""
        assert isinstance(driver, HoldsKeys)
        return driver

    def test_a_push_with_a_duplicate_key_stores_nothing_and_reports_the_holder(
        self, driver: HoldsKeys, second: Driver
    ) -> None:
        first = keyed()
        again = keyed()
        other = keyed("invoice:8")

        results = [*driver.push([first]), *second.push([again, other])]

        assert results == [
            Pushed(first.envelope.id),
            Pushed(again.envelope.id, stored=False, holder=first.envelope.id),
            Pushed(other.envelope.id),
        ]
        assert driver.holder(digest(first)) == first.envelope.id
        assert driver.size("default").ready == 2

    def test_acking_a_held_reservation_releases_its_unique_key(self, driver: HoldsKeys) -> None:
        job = push_keyed(driver, seconds=self.lease)

        acked, _ = ack_held(driver)

        assert acked == job.envelope
        assert driver.holder(digest(job)) is None

    def test_duplicate_keys_within_one_push_are_detected(self, driver: Driver) -> None:
        first = keyed()
        again = keyed()

        results = driver.push([first, Push(envelope()), again])

        assert outcomes(results) == [(True, None), (True, None), (False, first.envelope.id)]

    def test_a_key_with_a_zero_ttl_is_free_while_its_job_waits(self, driver: Driver) -> None:
        driver.push([keyed(seconds=0.0), keyed("invoice:8", seconds=0.0)])

        results = driver.push([keyed(), keyed("invoice:8")])

        assert [result.stored for result in results] == [True, True]

    def test_a_repeated_push_does_not_conflict_with_its_own_key(self, driver: Driver) -> None:
        push = push_keyed(driver)

        assert driver.push([push]) == [Pushed(push.envelope.id, stored=False)]

    def test_the_key_is_held_while_the_job_is_queued_running_or_released(
        self, driver: HoldsKeys, advance: Advance
    ) -> None:
        push = push_keyed(driver)
        held = [driver.holder(digest(push))]
        reservation = pop_one(driver)
        held.append(driver.holder(digest(push)))
        driver.settle([release(reservation, After(self.delay))])
        held.append(driver.holder(digest(push)))
        advance(self.delay + 0.01)
        again = pop_one(driver)
        held.append(driver.holder(digest(push)))

        assert held == [push.envelope.id] * 4
        assert again.envelope == push.envelope

    @pytest.mark.parametrize("kind", ["ack", "skip", "fail"])
    def test_finishing_a_job_releases_its_key(self, driver: HoldsKeys, kind: str) -> None:
        push = push_keyed(driver)
        following = keyed()
        reservation = pop_one(driver)

        end = fail(reservation) if kind == "fail" else Ack(reservation, skipped=kind == "skip")
        driver.settle([end])

        assert driver.holder(digest(push)) is None
        assert driver.push([following]) == [Pushed(following.envelope.id)]

    def test_jobs_settled_in_one_call_release_their_keys(self, driver: HoldsKeys) -> None:
        pushes = [keyed(f"invoice:{number}") for number in range(3)]
        driver.push([pushes[0], Push(envelope()), *pushes[1:]])
        reservations = pop(driver, room=room_for()).reservations

        driver.exchange([Ack(reservation) for reservation in reservations], ["default"], new_id(), room_for())

        assert [driver.holder(digest(push)) for push in pushes] == [None, None, None]

    def test_an_expired_lease_and_its_stale_ack_do_not_release_the_key(
        self, driver: HoldsKeys, second: Driver, advance: Advance
    ) -> None:
        push = push_keyed(driver)
        late = pop_one(driver)
        advance(self.lease + 0.01)
        after_expiry = driver.holder(digest(push))
        current = pop_one(second)

        stale = driver.settle([Ack(late)]).stale

        assert stale == (Ack(late),)
        assert after_expiry == driver.holder(digest(push)) == current.envelope.id == push.envelope.id
        assert second.settle([Ack(current)]).stale == ()

    def test_a_stale_holder_cannot_release_a_key_after_expiry(self, driver: HoldsKeys, advance: Advance) -> None:
        first = push_keyed(driver, seconds=self.delay)
        following = keyed()
        advance(self.delay + 0.01)

        results = driver.push([following])
        reservation = pop_one(driver)
        driver.settle([Ack(reservation)])

        assert results == [Pushed(following.envelope.id)]
        assert reservation.envelope.id == first.envelope.id
        assert driver.holder(digest(first)) == following.envelope.id

    def test_a_key_released_when_processing_starts_is_not_reacquired(self, driver: HoldsKeys, advance: Advance) -> None:
        first = keyed(until_processing=True)
        following = keyed()
        third = keyed()
        driver.push([first])
        reservation = pop_one(driver)

        released = driver.give_back_key(reservation)
        results = driver.push([following])
        driver.settle([release(reservation, After(0.0))])
        advance(0.01)

        assert released
        assert results == [Pushed(following.envelope.id)]
        assert driver.push([third]) == [Pushed(third.envelope.id, stored=False, holder=following.envelope.id)]

    def test_a_stale_delivery_cannot_release_the_key(self, driver: HoldsKeys, advance: Advance) -> None:
        push = push_keyed(driver, until_processing=True)
        late = pop_one(driver)
        advance(self.lease + 0.01)
        pop(driver)

        assert not driver.give_back_key(late)
        assert driver.holder(digest(push)) == push.envelope.id

    def test_a_cancelled_or_cleared_job_releases_its_key(self, driver: _Capable) -> None:
        skip_unless(driver, Inspectable, Clearable)
        first = keyed()
        following = keyed("invoice:8")
        driver.push([first, following])

        assert driver.cancel(first.envelope.id)
        assert driver.clear("default") == 1

        assert [driver.holder(digest(push)) for push in (first, following)] == [None, None]

    def test_a_failed_job_is_retried_only_if_its_unique_key_can_be_reacquired(self, driver: _Capable) -> None:
        skip_unless(driver, StoresFailedJobs)
        push = keyed()
        other = keyed()
        push_and_fail(driver, push)
        driver.push([other])

        with pytest.raises(KeyHeld, match=other.envelope.id) as raised:
            driver.retry(push.envelope.id, new_id())

        assert raised.value.holder == other.envelope.id
        assert driver.retry_many(new_id, upto=driver.newest_failed()) == []
        assert driver.count_failed() == 1
        driver.settle([Ack(pop_one(driver))])
        assert driver.retry(push.envelope.id, again := new_id())
        assert driver.holder(digest(push)) == again

    def test_only_one_of_two_failed_jobs_with_the_same_key_is_retried(self, driver: _Capable) -> None:
        skip_unless(driver, StoresFailedJobs)
        push_and_fail(driver, keyed(), keyed(), keyed("invoice:8"))

        upto = driver.newest_failed()
        retried = 0
        while chunk := driver.retry_many(new_id, upto=upto, limit=1):
            retried += len(chunk)

        assert retried == 2
        assert driver.count_failed() == 1
