"""Tests of batches: each member is counted once, and each callback is pushed once."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..._internal.ids import new_id
from ...driver import Driver, RunsBatches, StoresFailedJobs
from ...driver.envelope import Ack, After, Key, Reservation, Ties
from ...driver.pushes import BatchPush, Push, Pushed, Role
from ...driver.stored import StoredBatch
from .support import Advance, Contract, envelope, fail, pop, pop_one, release, room_for, without_now

CALLBACKS = {Role.THEN: "shop.then", Role.CATCH: "shop.catch", Role.FINALLY: "shop.finally"}


def member(batch_id: str, *, key: Key | None = None, queue: str = "default") -> Push:
    """Build a push for an additional member of the batch."""
    return Push(envelope(queue=queue, ties=Ties(batch=batch_id, key=key)))


def batch(size: int = 3, *, allow_failures: bool = False, key: Key | None = None) -> BatchPush:
    """Build a batch with all callbacks, which use the "callbacks" queue. `key` is the first member's unique key."""
    id_ = new_id()
    callbacks = {
        role: Push(envelope(queue="callbacks", name=name, ties=Ties(batch=id_, is_callback=True)))
        for role, name in CALLBACKS.items()
    }
    members = tuple(member(id_, key=None if index else key) for index in range(size))
    return BatchPush(id_, members, "statements", callbacks, allow_failures)


class BatchFixtures(Contract):
    """Fixtures and helpers for the batch tests."""

    @pytest.fixture
    def batches(self, driver: Driver) -> RunsBatches:
        """The driver, typed as `RunsBatches`."""
        assert isinstance(driver, RunsBatches)
        return driver

    def counts(self, batches: RunsBatches, plan: BatchPush) -> tuple[int, int, int, int]:
        """Return the number of pending, done, failed and skipped members."""
        stored = self.stored(batches, plan)
        assert stored.total == stored.pending + stored.done + stored.failed + stored.skipped
        return stored.pending, stored.done, stored.failed, stored.skipped

    def stored(self, batches: RunsBatches, plan: BatchPush) -> StoredBatch:
        """Read the batch back from the store."""
        stored = batches.batch(plan.id)
        assert stored is not None
        return stored

    def called_back(self, driver: Driver) -> list[str]:
        """Run the callbacks that have been pushed, and return their names."""
        names = []
        while popped := pop(driver, "callbacks").reservations:
            names.append(popped[0].envelope.name)
            driver.settle([Ack(popped[0])])
        return names


class PruningContract(BatchFixtures):
    """Tests of pruning, which deletes only finished batches that are no longer needed."""

    def test_pruning_keeps_batches_that_are_running_or_have_pending_callbacks(
        self, driver: Driver, batches: RunsBatches, advance: Advance
    ) -> None:
        finished, running, waiting = batch(1), batch(2), batch(1)
        batches.push_batch(finished)
        driver.settle([Ack(pop_one(driver))])
        self.called_back(driver)
        batches.push_batch(waiting)
        driver.settle([Ack(pop_one(driver))])
        batches.push_batch(running)

        too_recent = batches.prune_batches(older_than=self.delay)
        pruned = batches.prune_batches(older_than=0)

        assert (too_recent, pruned) == (0, 1)
        assert batches.batch(finished.id) is None
        assert {stored.id for stored in batches.batches()} == {running.id, waiting.id}
        self.called_back(driver)
        assert batches.prune_batches(older_than=0) == 1

    def test_pruning_respects_the_limit(self, batches: RunsBatches) -> None:
        for _ in range(3):
            batches.push_batch(BatchPush(new_id(), ()))

        assert [batches.prune_batches(older_than=0, limit=2) for _ in range(3)] == [2, 1, 0]

    def test_a_batch_is_kept_until_its_failed_callback_is_retried_or_deleted(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        assert isinstance(driver, StoresFailedJobs)
        plan = batch(0)
        batches.push_batch(plan)
        driver.settle([fail(one := pop_one(driver, "callbacks")), Ack(pop_one(driver, "callbacks"))])

        kept = batches.prune_batches(older_than=0)
        driver.retry(one.envelope.id, new_id())
        self.called_back(driver)

        assert kept == 0
        assert batches.prune_batches(older_than=0) == 1

    def test_a_batch_is_kept_while_a_failed_member_may_be_retried(self, driver: Driver, batches: RunsBatches) -> None:
        assert isinstance(driver, StoresFailedJobs)
        plan = batch(1)
        batches.push_batch(plan)
        driver.settle([fail(failed := pop_one(driver))])
        self.called_back(driver)

        kept = batches.prune_batches(older_than=0)
        driver.retry(failed.envelope.id, new_id())
        kept_for_the_retry = batches.prune_batches(older_than=0)
        driver.settle([Ack(pop_one(driver))])

        assert (kept, kept_for_the_retry) == (0, 0)
        assert self.counts(batches, plan) == (0, 1, 0, 0)
        assert batches.prune_batches(older_than=0) == 1

    def test_a_batch_can_be_pruned_once_its_failed_members_are_deleted(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        assert isinstance(driver, StoresFailedJobs)
        plan = batch(2, allow_failures=True)
        batches.push_batch(plan)
        driver.settle([fail(failed := pop_one(driver))])
        driver.settle([fail(pop_one(driver))])
        self.called_back(driver)

        driver.forget(failed.envelope.id)
        kept = batches.prune_batches(older_than=0)
        driver.flush()
        self.called_back(driver)

        assert kept == 0
        assert batches.prune_batches(older_than=0) == 1

    @pytest.mark.parametrize("how", ["all", "by age", "by id"])
    def test_flushing_the_last_failed_member_discards_the_then_callback(
        self, driver: Driver, batches: RunsBatches, how: str
    ) -> None:
        assert isinstance(driver, StoresFailedJobs)
        batches.push_batch(plan := batch(1, allow_failures=True))
        driver.settle([fail(pop_one(driver))])

        if how == "by id":
            assert driver.flush_job(plan.members[0].envelope.id)
        else:
            assert driver.flush(older_than=0 if how == "by age" else None) == 1

        assert self.called_back(driver) == ["shop.catch", "shop.finally"]
        assert self.counts(batches, plan) == (0, 0, 0, 1)
        assert batches.prune_batches(older_than=0) == 1

    def test_flushing_a_failed_member_skips_the_then_callback_but_not_other_members(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        assert isinstance(driver, StoresFailedJobs)
        batches.push_batch(plan := batch(2, allow_failures=True))
        driver.settle([fail(pop_one(driver))])

        driver.flush()
        driver.settle([Ack(pop_one(driver))])

        assert self.stored(batches, plan).cancelled_at is None
        assert self.called_back(driver) == ["shop.catch", "shop.finally"]

    def test_flushing_a_failed_callback_keeps_the_then_callback(self, driver: Driver, batches: RunsBatches) -> None:
        assert isinstance(driver, StoresFailedJobs)
        batches.push_batch(plan := batch(1, allow_failures=True))
        driver.settle([fail(pop_one(driver))])
        driver.settle([fail(pop(driver, "callbacks").reservations[0])])
        driver.retry(plan.members[0].envelope.id, new_id())

        driver.flush()
        driver.settle([Ack(pop_one(driver))])

        assert self.called_back(driver) == ["shop.finally", "shop.then"]


class RunsBatchesContract(PruningContract):
    """The tests for the capability `RunsBatches`."""

    capability = RunsBatches

    def test_members_are_pushed_in_order_and_counted(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(3)

        results = batches.push_batch(plan)

        stored = self.stored(batches, plan)
        assert [result.stored for result in results] == [True, True, True]
        assert (stored.name, stored.total, stored.is_whole, stored.allow_failures) == ("statements", 3, True, False)
        assert (stored.finished_at, stored.cancelled_at) == (None, None)
        assert self.counts(batches, plan) == (3, 0, 0, 0)
        ids = [pop_one(driver).envelope.id for _ in range(3)]
        assert ids == [push.envelope.id for push in plan.members]

    def test_batch_counts_are_updated_when_a_held_reservation_is_acked(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        plan, token = batch(2), new_id()
        batches.push_batch(plan)
        popped = pop(driver, token=token).reservations

        held = driver.held(token)
        driver.settle([Ack(reservation) for reservation in held])

        assert without_now(held) == without_now(popped)
        assert [reservation.envelope for reservation in held] == [plan.members[0].envelope]
        assert self.counts(batches, plan) == (1, 1, 0, 0)

    def test_the_last_ack_pushes_the_then_and_finally_callbacks_once(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        plan = batch(3)
        batches.push_batch(plan)

        followed = [[one.envelope.name for one in driver.settle([Ack(pop_one(driver))]).followed] for _ in range(3)]

        assert followed == [[], [], ["shop.then", "shop.finally"]]
        assert self.counts(batches, plan) == (0, 3, 0, 0)
        assert self.stored(batches, plan).finished_at is not None
        assert self.stored(batches, plan).callbacks == 2
        assert self.called_back(driver) == ["shop.then", "shop.finally"]
        assert self.stored(batches, plan).callbacks == 0

    def test_members_settled_in_one_call_are_all_counted(self, driver: Driver, batches: RunsBatches) -> None:
        plan, other = batch(20), batch(5)
        batches.push_batch(plan)
        batches.push_batch(other)
        reservations = pop(driver, room=room_for()).reservations

        settled = driver.settle([Ack(one, skipped=index % 4 == 0) for index, one in enumerate(reservations)])

        assert self.counts(batches, plan) == (0, 15, 0, 5)
        assert self.counts(batches, other) == (0, 3, 0, 2)
        assert len(settled.followed) == 4

    def test_a_repeated_settlement_counts_once(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(2)
        batches.push_batch(plan)
        done = Ack(pop_one(driver))

        driver.settle([done])
        driver.settle([done])

        assert self.counts(batches, plan) == (1, 1, 0, 0)

    def test_stale_settlements_and_releases_do_not_change_batch_counts(
        self, driver: Driver, batches: RunsBatches, advance: Advance
    ) -> None:
        plan = batch(1)
        batches.push_batch(plan)
        late = pop_one(driver)
        advance(self.lease + 0.01)
        current = pop_one(driver)
        driver.settle([Ack(late)])
        driver.settle([release(current, After(0.0))])

        assert self.counts(batches, plan) == (1, 0, 0, 0)

    def test_the_first_failure_cancels_the_batch_and_pushes_the_catch_callback_once(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        plan = batch(3)
        batches.push_batch(plan)
        for _ in range(2):
            driver.settle([fail(pop_one(driver))])
        before = self.called_back(driver)
        driver.settle([Ack(pop_one(driver), skipped=True)])

        assert before == ["shop.catch"]
        assert self.counts(batches, plan) == (0, 0, 2, 1)
        assert self.stored(batches, plan).cancelled_at is not None
        assert self.called_back(driver) == ["shop.finally"]

    def test_an_allowed_failure_skips_the_then_callback_but_does_not_cancel_the_batch(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        plan = batch(2, allow_failures=True)
        batches.push_batch(plan)
        driver.settle([fail(pop_one(driver))])
        driver.settle([Ack(pop_one(driver))])

        assert self.stored(batches, plan).cancelled_at is None
        assert self.counts(batches, plan) == (0, 1, 1, 0)
        assert self.called_back(driver) == ["shop.catch", "shop.finally"]

    def test_a_member_that_succeeds_after_retries_is_counted_once_as_done(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        assert isinstance(driver, StoresFailedJobs)
        plan = batch(1, allow_failures=True)
        batches.push_batch(plan)
        driver.settle([fail(pop_one(driver))])
        assert self.called_back(driver) == ["shop.catch", "shop.finally"]

        driver.retry(plan.members[0].envelope.id, again := new_id())
        driver.settle([fail(pop_one(driver))])
        after_second_failure = self.counts(batches, plan)
        driver.retry(again, new_id())
        driver.settle([Ack(pop_one(driver))])

        assert after_second_failure == (0, 0, 1, 0)
        assert self.counts(batches, plan) == (0, 1, 0, 0)
        assert self.called_back(driver) == ["shop.then"]

    def test_cancelled_cleared_and_deleted_members_count_as_skipped(self, driver: Driver, batches: RunsBatches) -> None:
        assert isinstance(driver, StoresFailedJobs)
        plan = batch(4, allow_failures=True)
        batches.push_batch(plan)
        driver.settle([fail(pop_one(driver))])
        driver.settle([fail(pop_one(driver))])
        driver.forget(plan.members[0].envelope.id)
        driver.forget(plan.members[1].envelope.id)
        driver.cancel(plan.members[2].envelope.id)  # type: ignore[attr-defined]
        driver.clear("default")  # type: ignore[attr-defined]

        assert self.counts(batches, plan) == (0, 0, 0, 4)
        assert self.stored(batches, plan).finished_at is not None
        assert self.called_back(driver) == ["shop.catch", "shop.then", "shop.finally"]

    def test_an_empty_batch_finishes_immediately(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(0)

        assert batches.push_batch(plan) == []
        assert self.stored(batches, plan).finished_at is not None
        assert self.called_back(driver) == ["shop.then", "shop.finally"]

    def test_a_member_whose_unique_key_is_held_counts_as_skipped(self, driver: Driver, batches: RunsBatches) -> None:
        key = Key("k" * 64, "invoice:7")
        driver.push([holder := Push(envelope(queue="other", ties=Ties(key=key)))])
        plan = batch(2, key=key)

        results = batches.push_batch(plan)
        driver.settle([Ack(pop_one(driver))])

        assert [(result.stored, result.holder) for result in results] == [(False, holder.envelope.id), (True, None)]
        assert self.counts(batches, plan) == (0, 1, 0, 1)
        assert self.called_back(driver) == ["shop.then", "shop.finally"]

    def test_a_repeated_push_stores_the_batch_once(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(2)
        batches.push_batch(plan)
        driver.settle([Ack(pop_one(driver))])

        results = batches.push_batch(plan)

        assert [result.stored for result in results] == [False, False]
        assert self.counts(batches, plan) == (1, 1, 0, 0)

    def test_members_can_be_added_until_the_batch_finishes(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(1)
        batches.push_batch(plan)
        added = batches.add_to_batch(plan.id, [member(plan.id), member(plan.id)])
        for _ in range(3):
            driver.settle([Ack(pop_one(driver))])

        late = batches.add_to_batch(plan.id, [member(plan.id)])

        assert added is not None
        assert [result.stored for result in added] == [True, True]
        assert self.counts(batches, plan) == (0, 3, 0, 0)
        assert late is None
        assert batches.add_to_batch(new_id(), [member(plan.id)]) is None
        assert driver.size("default").ready == 0

    def test_adding_members_is_idempotent(self, batches: RunsBatches) -> None:
        plan = batch(1)
        batches.push_batch(plan)
        more = [member(plan.id)]
        batches.add_to_batch(plan.id, more)
        batches.add_to_batch(plan.id, more)

        assert self.counts(batches, plan) == (2, 0, 0, 0)

    def test_a_member_is_skipped_only_once_if_added_twice_while_its_key_is_held(
        self, driver: Driver, batches: RunsBatches
    ) -> None:
        key = Key("k" * 64, "invoice:7")
        driver.push([holder := Push(envelope(queue="other", ties=Ties(key=key)))])
        plan = batch(1)
        batches.push_batch(plan)
        held = member(plan.id, key=key)

        first = batches.add_to_batch(plan.id, [held])
        again = batches.add_to_batch(plan.id, [held])

        assert first == [Pushed(held.envelope.id, stored=False, holder=holder.envelope.id)]
        assert again is not None
        assert not again[0].stored
        assert self.counts(batches, plan) == (1, 0, 0, 1)

    def test_a_cancelled_batch_finishes_without_the_then_callback(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(2)
        batches.push_batch(plan)

        cancelled = (batches.cancel_batch(plan.id), batches.cancel_batch(plan.id), batches.cancel_batch(new_id()))
        for _ in range(2):
            driver.settle([Ack(pop_one(driver), skipped=True)])

        assert cancelled == (True, False, False)
        assert self.stored(batches, plan).cancelled_at is not None
        assert self.called_back(driver) == ["shop.finally"]
        assert not batches.cancel_batch(plan.id)

    def test_batches_are_paged_newest_first(self, batches: RunsBatches) -> None:
        plans = [batch(1) for _ in range(3)]
        for plan in plans:
            batches.push_batch(plan)

        first = batches.batches(limit=2)
        rest = batches.batches(before=first[-1].id, limit=2)

        assert [stored.id for stored in [*first, *rest]] == [plan.id for plan in reversed(plans)]

    def test_each_callback_is_pushed_once_when_members_are_acked_concurrently(
        self, driver: Driver, second: Driver, batches: RunsBatches
    ) -> None:
        for _ in range(5):
            plan = batch(16)
            batches.push_batch(plan)
            shares = [(worker, [pop_one(worker) for _ in range(4)]) for worker in (driver, second, driver, second)]

            followed = _settle_in_parallel(shares)

            assert sorted(followed) == ["shop.finally", "shop.then"]
            assert self.counts(batches, plan) == (0, 16, 0, 0)
            assert self.called_back(driver) == ["shop.then", "shop.finally"]

    def test_a_batch_larger_than_a_chunk_is_stored_completely(self, driver: Driver, batches: RunsBatches) -> None:
        plan = batch(1_050)

        results = batches.push_batch(plan)

        assert all(result.stored for result in results)
        assert self.counts(batches, plan) == (1_050, 0, 0, 0)
        assert self.stored(batches, plan).is_whole
        assert driver.size("default").ready == 1_050


def _settle_in_parallel(shares: Sequence[tuple[Driver, Sequence[Reservation]]]) -> list[str]:
    """Settle each worker's reservations concurrently, and return the names of the pushed callbacks."""
    barrier, followed = threading.Barrier(len(shares)), list[str]()

    def settle(worker: Driver, share: Sequence[Reservation]) -> None:
        barrier.wait(timeout=10)
        for reservation in share:
            followed.extend(one.envelope.name for one in worker.settle([Ack(reservation)]).followed)

    with ThreadPoolExecutor(len(shares)) as pool:
        for settling in [pool.submit(settle, *share) for share in shares]:
            settling.result(timeout=60)
    return followed
