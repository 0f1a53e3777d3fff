"""Tests of job chains. Settling one job (a link) atomically pushes the next."""

from __future__ import annotations

from dataclasses import replace
from itertools import cycle
from typing import Any

import pytest

from ..._internal.ids import new_id
from ...driver import Clearable, Driver, Inspectable, RunsChains, StoresFailedJobs
from ...driver.envelope import Ack, After, Envelope, Followed, Key, Room, Ties
from ...driver.pushes import ChainPush, Push, Pushed
from .arranging import ack_held, existing
from .support import Advance, Contract, envelope, fail, pop, pop_one, release
from .unique_keys import KEY, push_keyed


def chain(
    length: int = 3, *, catch: bool = True, queues: tuple[str, ...] = ("default",), key: Key | None = None
) -> ChainPush:
    """Build a chain of `length` links. `key` is the unique key of the last link."""
    id_ = new_id()
    ties = [Ties(chain=id_, link=link, key=key if link == length else None) for link in range(1, length + 1)]
    links = tuple(Push(envelope(queue=queue, ties=each)) for each, queue in zip(ties, cycle(queues)))
    on_failure = Push(envelope(name="shop.apologise", ties=Ties(chain=id_, is_callback=True)))
    return ChainPush(id_, links, on_failure if catch else None)


class _Chains(RunsChains, StoresFailedJobs, Inspectable, Clearable):
    """A driver that runs chains, and has the capabilities that the tests use to retry and remove links."""


def _push_chain(driver: RunsChains, length: int, **options: Any) -> ChainPush:
    plan = chain(length, **options)
    driver.push_chain(plan)
    return plan


class RunsChainsContract(Contract):
    """The tests for the capability `RunsChains`."""

    capability = RunsChains

    @pytest.fixture
    def chains(self, driver: Driver) -> RunsChains:
        """The driver, typed as `RunsChains`, for tests that a subclass adds."""
        assert isinstance(driver, RunsChains)
        return driver

    def test_only_the_first_link_is_queued(self, driver: _Chains) -> None:
        plan = chain(3)

        result = driver.push_chain(plan)
        stored = existing(driver.chain(plan.id))

        assert result == Pushed(plan.links[0].envelope.id)
        assert driver.size("default").ready == 1
        assert (stored.id, stored.total, stored.link, stored.job_id) == (plan.id, 3, 1, result.id)
        assert stored.waiting == tuple(link.envelope for link in plan.links[1:])
        assert stored.catch == existing(plan.catch).envelope

    def test_acking_a_held_reservation_pushes_the_next_link(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 2)

        acked, settled = ack_held(driver)

        assert acked == plan.links[0].envelope
        assert [followed.envelope for followed in settled.followed] == [plan.links[1].envelope]

    @pytest.mark.parametrize("skipped", [False, True])
    def test_each_ack_pushes_the_next_link_until_the_chain_is_finished(self, driver: _Chains, skipped: bool) -> None:
        plan = _push_chain(driver, 3)

        ran: list[Envelope] = []
        followed: list[Followed] = []
        for _ in range(3):
            reservation = pop_one(driver)
            ran.append(reservation.envelope)
            followed += driver.settle([Ack(reservation, skipped=skipped)]).followed

        assert ran == [link.envelope for link in plan.links]
        assert followed == [Followed(link.envelope) for link in plan.links[1:]]
        assert driver.chain(plan.id) is None
        assert pop(driver).reservations == ()

    def test_an_exchange_that_acks_a_link_can_pop_the_next_link(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 2)

        exchange = driver.exchange([Ack(pop_one(driver))], ["default"], new_id(), Room())

        assert [one.envelope for one in exchange.settled.followed] == [plan.links[1].envelope]
        assert [one.envelope for one in exchange.popped.reservations] == [plan.links[1].envelope]

    def test_each_link_goes_to_its_own_queue(self, driver: _Chains) -> None:
        _push_chain(driver, 3, queues=("default", "mail"))

        queues = []
        for _ in range(3):
            reservation = pop_one(driver, "default", "mail")
            queues.append(reservation.envelope.queue)
            driver.settle([Ack(reservation)])

        assert queues == ["default", "mail", "default"]

    def test_the_delay_of_a_link_starts_when_the_previous_link_finishes(
        self, driver: _Chains, advance: Advance
    ) -> None:
        plan = chain(2)
        plan = replace(plan, links=(plan.links[0], replace(plan.links[1], due=After(self.delay))))
        driver.push_chain(plan)
        advance(self.delay)
        driver.settle([Ack(pop_one(driver))])

        before = pop(driver).reservations
        advance(self.delay + 0.01)

        assert before == ()
        assert pop_one(driver).envelope == plan.links[1].envelope

    def test_a_repeated_push_stores_the_chain_once(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 2)
        driver.settle([Ack(pop_one(driver))])

        assert driver.push_chain(plan) == Pushed(plan.links[0].envelope.id, stored=False)
        assert existing(driver.chain(plan.id)).link == 2

    def test_a_repeated_ack_does_not_push_the_next_link_twice(self, driver: _Chains) -> None:
        _push_chain(driver, 3)
        done = Ack(pop_one(driver))
        driver.settle([done])

        again = driver.settle([done])

        assert (again.stale, again.followed) == ((), ())
        assert driver.size("default").ready == 1

    def test_an_expired_lease_and_its_stale_ack_do_not_advance_the_chain(
        self, driver: _Chains, second: Driver, advance: Advance
    ) -> None:
        plan = _push_chain(driver, 2)
        late = pop_one(driver)
        advance(self.lease + 0.01)
        current = pop_one(second)

        result = driver.settle([Ack(late)])

        assert (result.stale, result.followed) == ((Ack(late),), ())
        assert (current.envelope, driver.size("default").ready) == (plan.links[0].envelope, 0)
        assert [one.envelope for one in second.settle([Ack(current)]).followed] == [plan.links[1].envelope]

    def test_a_release_does_not_advance_the_chain(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 2)

        assert driver.settle([release(pop_one(driver), After(0.0))]).followed == ()
        assert existing(driver.chain(plan.id)).link == 1

    def test_a_failure_stops_the_chain_and_pushes_the_catch_job_once(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 3)
        driver.settle([Ack(pop_one(driver))])

        followed = driver.settle([fail(pop_one(driver))]).followed

        assert followed == (Followed(existing(plan.catch).envelope),)
        stored = existing(driver.chain(plan.id))
        assert (stored.link, stored.catch) == (2, None)
        assert stored.waiting == (plan.links[2].envelope,)
        assert driver.settle([Ack(pop_one(driver))]).followed == ()

    def test_a_retried_link_continues_the_chain(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 3)
        driver.settle([Ack(pop_one(driver))])
        driver.settle([fail(pop_one(driver))])
        driver.settle([Ack(pop_one(driver))])  # the catch callback

        driver.retry(plan.links[1].envelope.id, again := new_id())
        stored = existing(driver.chain(plan.id))
        second_failure = driver.settle([fail(pop_one(driver))]).followed
        driver.retry(again, new_id())
        followed = driver.settle([Ack(pop_one(driver))]).followed
        driver.settle([Ack(pop_one(driver))])

        assert stored.job_id == again
        assert second_failure == ()
        assert followed == (Followed(plan.links[2].envelope),)
        assert driver.chain(plan.id) is None

    @pytest.mark.parametrize("how", ["cancel", "clear"])
    def test_cancelling_or_clearing_a_link_deletes_the_chain(self, driver: _Chains, how: str) -> None:
        plan = _push_chain(driver, 2)

        if how == "cancel":
            assert driver.cancel(plan.links[0].envelope.id)
        else:
            assert driver.clear("default") == 1

        assert driver.chain(plan.id) is None
        assert pop(driver).reservations == ()

    @pytest.mark.parametrize("how", ["forget", "flush"])
    def test_deleting_the_failed_link_deletes_the_chain(self, driver: _Chains, how: str) -> None:
        plan = _push_chain(driver, 2, catch=False)
        driver.settle([fail(pop_one(driver))])

        if how == "forget":
            assert driver.forget(plan.links[0].envelope.id)
        else:
            assert driver.flush() == 1

        assert driver.chain(plan.id) is None

    def test_a_chain_is_not_stored_if_its_first_link_has_a_duplicate_unique_key(self, driver: _Chains) -> None:
        holder = push_keyed(driver)
        plan = chain(1, key=KEY)

        result = driver.push_chain(plan)

        assert result == Pushed(plan.links[0].envelope.id, stored=False, holder=holder.envelope.id)
        assert driver.chain(plan.id) is None

    def test_a_chain_is_dropped_when_its_next_link_has_a_duplicate_unique_key(self, driver: _Chains) -> None:
        plan = _push_chain(driver, 2, key=KEY)
        first = pop_one(driver)
        holder = push_keyed(driver)

        followed = driver.settle([Ack(first)]).followed

        assert followed == (Followed(plan.links[1].envelope, holder=holder.envelope.id),)
        assert driver.chain(plan.id) is None
        assert driver.size("default").ready == 1
