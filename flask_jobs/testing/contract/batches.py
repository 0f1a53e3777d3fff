"""Tests of batches: each member is counted once, and each callback is pushed once."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..._internal.ids import new_id
from ...driver import Clearable, Driver, Inspectable, RunsBatches, StoresFailedJobs
from ...driver.envelope import NOW, Ack, After, Key, Reservation, Ties
from ...driver.pushes import BatchPush, Push, Pushed, Role
from ...driver.stored import StoredBatch
from .arranging import ack_held, existing, outcomes
from .support import Advance, Contract, envelope, fail, pop, pop_one, release, room_for, settle

CALLBACKS = {Role.THEN: "shop.then", Role.CATCH: "shop.catch", Role.FINALLY: "shop.finally"}
_KEY = Key("k" * 64, "invoice:7")


def member(batch_id: str, *, key: Key | None = None) -> Push:
    """Build a push for an additional member of the batch."""
    return Push(envelope(ties=Ties(batch=batch_id, key=key)))


def batch(size: int = 3, *, allow_failures: bool = False, key: Key | None = None) -> BatchPush:
    """Build a batch with all callbacks, which use the "callbacks" queue. `key` is the first member's unique key."""
    id_ = new_id()
    callbacks = {
        role: Push(envelope(queue="callbacks", name=name, ties=Ties(batch=id_, is_callback=True)))
        for role, name in CALLBACKS.items()
    }
    members = tuple(member(id_, key=None if index else key) for index in range(size))
    return BatchPush(id_, members, "statements", callbacks, allow_failures)


class _Batches(RunsBatches, StoresFailedJobs, Inspectable, Clearable):
    """A driver that runs batches, and has the capabilities that the tests use to retry and remove members."""


def _push_batch(
    driver: RunsBatches, size: int, *, failed: int = 0, done: int = 0, allow_failures: bool = False
) -> BatchPush:
    """Push a batch. Then fail its first `failed` members and ack the next `done` ones, one at a time."""
    plan = batch(size, allow_failures=allow_failures)
    driver.push_batch(plan)
    for kind in ["fail"] * failed + ["ack"] * done:
        driver.settle([settle(kind, pop_one(driver), due=NOW)])
    return plan


def _stored(driver: RunsBatches, plan: BatchPush) -> StoredBatch:
    return existing(driver.batch(plan.id))


def _counts(driver: RunsBatches, plan: BatchPush) -> tuple[int, int, int, int]:
    """Return the number of pending, done, failed and skipped members."""
    stored = _stored(driver, plan)
    assert stored.total == stored.pending + stored.done + stored.failed + stored.skipped
    return stored.pending, stored.done, stored.failed, stored.skipped


def _run_callbacks(driver: Driver) -> list[str]:
    """Run the callbacks that have been pushed, and return their names."""
    names = []
    while popped := pop(driver, "callbacks").reservations:
        names.append(popped[0].envelope.name)
        driver.settle([Ack(popped[0])])
    return names


class PruningContract(Contract):
    """Tests of pruning, which deletes only finished batches that are no longer needed."""

    def test_pruning_keeps_batches_that_are_running_or_have_pending_callbacks(self, driver: _Batches) -> None:
        finished = _push_batch(driver, 1, done=1)
        _run_callbacks(driver)
        waiting = _push_batch(driver, 1, done=1)
        running = _push_batch(driver, 2)

        too_recent = driver.prune_batches(older_than=self.delay)
        pruned = driver.prune_batches(older_than=0)

        assert (too_recent, pruned) == (0, 1)
        assert driver.batch(finished.id) is None
        assert {stored.id for stored in driver.batches()} == {running.id, waiting.id}
        _run_callbacks(driver)
        assert driver.prune_batches(older_than=0) == 1

    def test_pruning_respects_the_limit(self, driver: _Batches) -> None:
        for _ in range(3):
            driver.push_batch(BatchPush(new_id(), ()))

        assert [driver.prune_batches(older_than=0, limit=2) for _ in range(3)] == [2, 1, 0]

    def test_a_batch_is_kept_until_its_failed_callback_is_retried_or_deleted(self, driver: _Batches) -> None:
        _push_batch(driver, 0)
        driver.settle([fail(one := pop_one(driver, "callbacks")), Ack(pop_one(driver, "callbacks"))])

        kept = driver.prune_batches(older_than=0)
        driver.retry(one.envelope.id, new_id())
        _run_callbacks(driver)

        assert kept == 0
        assert driver.prune_batches(older_than=0) == 1

    def test_a_batch_is_kept_while_a_failed_member_may_be_retried(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 1, failed=1)
        _run_callbacks(driver)

        kept = driver.prune_batches(older_than=0)
        driver.retry(plan.members[0].envelope.id, new_id())
        kept_for_the_retry = driver.prune_batches(older_than=0)
        driver.settle([Ack(pop_one(driver))])

        assert (kept, kept_for_the_retry) == (0, 0)
        assert _counts(driver, plan) == (0, 1, 0, 0)
        assert driver.prune_batches(older_than=0) == 1

    def test_a_batch_can_be_pruned_once_its_failed_members_are_deleted(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2, failed=2, allow_failures=True)
        _run_callbacks(driver)

        driver.forget(plan.members[0].envelope.id)
        kept = driver.prune_batches(older_than=0)
        driver.flush()
        _run_callbacks(driver)

        assert kept == 0
        assert driver.prune_batches(older_than=0) == 1

    @pytest.mark.parametrize("how", ["all", "by age", "by id"])
    def test_flushing_the_last_failed_member_discards_the_then_callback(self, driver: _Batches, how: str) -> None:
        plan = _push_batch(driver, 1, failed=1, allow_failures=True)

        if how == "by id":
            assert driver.flush_job(plan.members[0].envelope.id)
        else:
            assert driver.flush(older_than=0 if how == "by age" else None) == 1

        assert _run_callbacks(driver) == ["shop.catch", "shop.finally"]
        assert _counts(driver, plan) == (0, 0, 0, 1)
        assert driver.prune_batches(older_than=0) == 1

    def test_flushing_a_failed_member_skips_the_then_callback_but_not_other_members(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2, failed=1, allow_failures=True)

        driver.flush()
        driver.settle([Ack(pop_one(driver))])

        assert _stored(driver, plan).cancelled_at is None
        assert _run_callbacks(driver) == ["shop.catch", "shop.finally"]

    def test_flushing_a_failed_callback_keeps_the_then_callback(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 1, failed=1, allow_failures=True)
        driver.settle([fail(pop(driver, "callbacks").reservations[0])])
        driver.retry(plan.members[0].envelope.id, new_id())

        driver.flush()
        driver.settle([Ack(pop_one(driver))])

        assert _run_callbacks(driver) == ["shop.finally", "shop.then"]


class RunsBatchesContract(PruningContract):
    """The tests for the capability `RunsBatches`."""

    capability = RunsBatches

    @pytest.fixture
    def batches(self, driver: Driver) -> RunsBatches:
        """The driver, typed as `RunsBatches`, for tests that a subclass adds."""
        assert isinstance(driver, RunsBatches)
        return driver

    def stored(self, batches: RunsBatches, plan: BatchPush) -> StoredBatch:
        """Return the batch as it is stored."""
        return _stored(batches, plan)

    def counts(self, batches: RunsBatches, plan: BatchPush) -> tuple[int, int, int, int]:
        """Return the number of pending, done, failed and skipped members."""
        return _counts(batches, plan)

    def called_back(self, driver: Driver) -> list[str]:
        """Run the callbacks that have been pushed, and return their names."""
        return _run_callbacks(driver)

    def test_members_are_pushed_in_order_and_counted(self, driver: _Batches) -> None:
        plan = batch(3)

        results = driver.push_batch(plan)

        stored = _stored(driver, plan)
        assert [result.stored for result in results] == [True, True, True]
        assert (stored.name, stored.total, stored.is_whole, stored.allow_failures) == ("statements", 3, True, False)
        assert (stored.finished_at, stored.cancelled_at) == (None, None)
        assert _counts(driver, plan) == (3, 0, 0, 0)
        ids = [pop_one(driver).envelope.id for _ in range(3)]
        assert ids == [push.envelope.id for push in plan.members]

    def test_batch_counts_are_updated_when_a_held_reservation_is_acked(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2)

        acked, _ = ack_held(driver)

        assert acked == plan.members[0].envelope
        assert _counts(driver, plan) == (1, 1, 0, 0)

    def test_the_last_ack_pushes_the_then_and_finally_callbacks_once(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 3)

        followed = [[one.envelope.name for one in driver.settle([Ack(pop_one(driver))]).followed] for _ in range(3)]

        assert followed == [[], [], ["shop.then", "shop.finally"]]
        assert _counts(driver, plan) == (0, 3, 0, 0)
        assert _stored(driver, plan).finished_at is not None
        assert _stored(driver, plan).callbacks == 2
        assert _run_callbacks(driver) == ["shop.then", "shop.finally"]
        assert _stored(driver, plan).callbacks == 0

    def test_members_settled_in_one_call_are_all_counted(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 20)
        other = _push_batch(driver, 5)
        reservations = pop(driver, room=room_for()).reservations

        settled = driver.settle([Ack(one, skipped=index % 4 == 0) for index, one in enumerate(reservations)])

        assert _counts(driver, plan) == (0, 15, 0, 5)
        assert _counts(driver, other) == (0, 3, 0, 2)
        assert len(settled.followed) == 4

    def test_a_repeated_settlement_counts_once(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2)
        done = Ack(pop_one(driver))

        driver.settle([done])
        driver.settle([done])

        assert _counts(driver, plan) == (1, 1, 0, 0)

    def test_stale_settlements_and_releases_do_not_change_batch_counts(
        self, driver: _Batches, advance: Advance
    ) -> None:
        plan = _push_batch(driver, 1)
        late = pop_one(driver)
        advance(self.lease + 0.01)
        current = pop_one(driver)
        driver.settle([Ack(late)])
        driver.settle([release(current, After(0.0))])

        assert _counts(driver, plan) == (1, 0, 0, 0)

    def test_the_first_failure_cancels_the_batch_and_pushes_the_catch_callback_once(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 3, failed=2)
        before = _run_callbacks(driver)
        driver.settle([Ack(pop_one(driver), skipped=True)])

        assert before == ["shop.catch"]
        assert _counts(driver, plan) == (0, 0, 2, 1)
        assert _stored(driver, plan).cancelled_at is not None
        assert _run_callbacks(driver) == ["shop.finally"]

    def test_an_allowed_failure_skips_the_then_callback_but_does_not_cancel_the_batch(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2, failed=1, done=1, allow_failures=True)

        assert _stored(driver, plan).cancelled_at is None
        assert _counts(driver, plan) == (0, 1, 1, 0)
        assert _run_callbacks(driver) == ["shop.catch", "shop.finally"]

    def test_a_member_that_succeeds_after_retries_is_counted_once_as_done(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 1, failed=1, allow_failures=True)
        assert _run_callbacks(driver) == ["shop.catch", "shop.finally"]

        driver.retry(plan.members[0].envelope.id, again := new_id())
        driver.settle([fail(pop_one(driver))])
        after_second_failure = _counts(driver, plan)
        driver.retry(again, new_id())
        driver.settle([Ack(pop_one(driver))])

        assert after_second_failure == (0, 0, 1, 0)
        assert _counts(driver, plan) == (0, 1, 0, 0)
        assert _run_callbacks(driver) == ["shop.then"]

    def test_cancelled_cleared_and_deleted_members_count_as_skipped(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 4, failed=2, allow_failures=True)
        driver.forget(plan.members[0].envelope.id)
        driver.forget(plan.members[1].envelope.id)
        driver.cancel(plan.members[2].envelope.id)
        driver.clear("default")

        assert _counts(driver, plan) == (0, 0, 0, 4)
        assert _stored(driver, plan).finished_at is not None
        assert _run_callbacks(driver) == ["shop.catch", "shop.then", "shop.finally"]

    def test_an_empty_batch_finishes_immediately(self, driver: _Batches) -> None:
        plan = batch(0)

        assert driver.push_batch(plan) == []
        assert _stored(driver, plan).finished_at is not None
        assert _run_callbacks(driver) == ["shop.then", "shop.finally"]

    def test_a_member_whose_unique_key_is_held_counts_as_skipped(self, driver: _Batches) -> None:
        driver.push([holder := Push(envelope(queue="other", ties=Ties(key=_KEY)))])
        plan = batch(2, key=_KEY)

        results = driver.push_batch(plan)
        driver.settle([Ack(pop_one(driver))])

        assert outcomes(results) == [(False, holder.envelope.id), (True, None)]
        assert _counts(driver, plan) == (0, 1, 0, 1)
        assert _run_callbacks(driver) == ["shop.then", "shop.finally"]

    def test_a_repeated_push_stores_the_batch_once(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2, done=1)

        results = driver.push_batch(plan)

        assert [result.stored for result in results] == [False, False]
        assert _counts(driver, plan) == (1, 1, 0, 0)

    def test_members_can_be_added_until_the_batch_finishes(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 1)
        added = driver.add_to_batch(plan.id, [member(plan.id), member(plan.id)])
        for _ in range(3):
            driver.settle([Ack(pop_one(driver))])

        late = driver.add_to_batch(plan.id, [member(plan.id)])

        assert added is not None
        assert [result.stored for result in added] == [True, True]
        assert _counts(driver, plan) == (0, 3, 0, 0)
        assert late is None
        assert driver.add_to_batch(new_id(), [member(plan.id)]) is None
        assert driver.size("default").ready == 0

    def test_adding_members_is_idempotent(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 1)
        more = [member(plan.id)]
        driver.add_to_batch(plan.id, more)
        driver.add_to_batch(plan.id, more)

        assert _counts(driver, plan) == (2, 0, 0, 0)

    def test_a_member_is_skipped_only_once_if_added_twice_while_its_key_is_held(self, driver: _Batches) -> None:
        driver.push([holder := Push(envelope(queue="other", ties=Ties(key=_KEY)))])
        plan = _push_batch(driver, 1)
        held = member(plan.id, key=_KEY)

        first = driver.add_to_batch(plan.id, [held])
        again = driver.add_to_batch(plan.id, [held])

        assert first == [Pushed(held.envelope.id, stored=False, holder=holder.envelope.id)]
        assert again is not None
        assert not again[0].stored
        assert _counts(driver, plan) == (1, 0, 0, 1)

    def test_a_cancelled_batch_finishes_without_the_then_callback(self, driver: _Batches) -> None:
        plan = _push_batch(driver, 2)

        cancelled = (driver.cancel_batch(plan.id), driver.cancel_batch(plan.id), driver.cancel_batch(new_id()))
        for _ in range(2):
            driver.settle([Ack(pop_one(driver), skipped=True)])

        assert cancelled == (True, False, False)
        assert _stored(driver, plan).cancelled_at is not None
        assert _run_callbacks(driver) == ["shop.finally"]
        assert not driver.cancel_batch(plan.id)

    def test_batches_are_paged_newest_first(self, driver: _Batches) -> None:
        plans = [_push_batch(driver, 1) for _ in range(3)]

        first = driver.batches(limit=2)
        rest = driver.batches(before=first[-1].id, limit=2)

        assert [stored.id for stored in [*first, *rest]] == [plan.id for plan in reversed(plans)]

    def test_each_callback_is_pushed_once_when_members_are_acked_concurrently(
        self, driver: _Batches, second: Driver
    ) -> None:
        for _ in range(5):
            plan = _push_batch(driver, 16)
            shares = [(worker, [pop_one(worker) for _ in range(4)]) for worker in (driver, second, driver, second)]

            followed = _settle_in_parallel(shares)

            assert sorted(followed) == ["shop.finally", "shop.then"]
            assert _counts(driver, plan) == (0, 16, 0, 0)
            assert _run_callbacks(driver) == ["shop.then", "shop.finally"]

    def test_a_batch_larger_than_a_chunk_is_stored_completely(self, driver: _Batches) -> None:
        plan = batch(1_050)

        results = driver.push_batch(plan)

        assert all(result.stored for result in results)
        assert _counts(driver, plan) == (1_050, 0, 0, 0)
        assert _stored(driver, plan).is_whole
        assert driver.size("default").ready == 1_050


def _settle_in_parallel(shares: Sequence[tuple[Driver, Sequence[Reservation]]]) -> list[str]:
    """Settle each worker's reservations concurrently, and return the names of the pushed callbacks."""
    barrier = threading.Barrier(len(shares))
    followed = list[str]()

    def settle(worker: Driver, share: Sequence[Reservation]) -> None:
        barrier.wait(timeout=10)
        for reservation in share:
            followed.extend(one.envelope.name for one in worker.settle([Ack(reservation)]).followed)

    with ThreadPoolExecutor(len(shares)) as pool:
        for settling in [pool.submit(settle, *share) for share in shares]:
            settling.result(timeout=60)
    return followed
