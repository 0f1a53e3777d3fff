"""State machines that call the driver interface in random order and compare the results with a model."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Envelope, Key, Reservation, Ties
from flask_jobs.driver.pushes import BatchPush, Push, Role
from flask_jobs.errors import KeyHeld
from flask_jobs.testing.contract.support import fail, pop, release

CALLBACKS = (Role.THEN, Role.CATCH, Role.FINALLY)

LEASE = 60.0
KEY_TTL = 5.0

RollBack = Callable[[list[Push]], None]
"""Pushes in an app transaction, then rolls it back."""


@dataclass
class Stage:
    """An empty store for one run of a machine: its driver, a frozen clock, and a rollback function if supported.

    `count_heads` returns the number of rows or hash fields in which the store records the heads of lines.
    """

    driver: object
    advance: Callable[[float], None]
    roll_back: RollBack | None = None
    close: Callable[[], None] = lambda: None
    count_heads: Callable[[], int] | None = None


@dataclass
class ExpectedJob:
    """The expected state of a job."""

    push: Push
    reservation: Reservation | None = None
    failed: bool = False
    again: bool = False


class Machine(RuleBasedStateMachine):
    """The rules shared by all machines: jobs are popped one at a time, settled in every way, or lose their lease."""

    def __init__(self, stage: Stage) -> None:
        super().__init__()
        self.stage = stage
        self.driver = stage.driver
        self.expected_jobs: dict[str, ExpectedJob] = {}
        self.late: list[Reservation] = []

    def teardown(self) -> None:
        self.stage.close()

    def draw_one(self, data, found: list[str]) -> str:
        return data.draw(st.sampled_from(found))

    def ids(self, *, waiting: bool = False, running: bool = False, failed: bool = False) -> list[str]:
        """Return the ids of the jobs in these states."""
        return [
            id_
            for id_, expected in self.expected_jobs.items()
            if (failed if expected.failed else running if expected.reservation is not None else waiting)
        ]

    def on_finished(self, expected: ExpectedJob, how: str) -> None:
        """Called when a job is done, skipped, removed, permanently failed, or forgotten after failing."""

    @rule()
    def pop(self):
        for reservation in pop(self.driver).reservations:
            self.on_popped(reservation)

    def on_popped(self, reservation):
        expected = self.expected_jobs[reservation.envelope.id]
        assert reservation.envelope == expected.push.envelope
        assert not expected.failed
        if expected.reservation is not None:
            self.late.append(expected.reservation)
        expected.reservation = reservation

    @precondition(lambda self: self.ids(running=True))
    @rule(data=st.data(), how=st.sampled_from(["done", "skipped", "failed", "released"]))
    def settle(self, data, how):
        self.settle_as(self.draw_one(data, self.ids(running=True)), how)

    def settle_twice(self, settlements):
        for _ in range(2):  # a caller that got no response repeats the call
            assert self.driver.settle(settlements).stale == ()

    def settle_as(self, id_, how):
        expected = self.expected_jobs[id_]
        settlement = {
            "done": Ack(expected.reservation),
            "skipped": Ack(expected.reservation, skipped=True),
            "failed": fail(expected.reservation),
            "released": release(expected.reservation, After(0.0)),
        }[how]
        self.settle_twice([settlement])
        expected.reservation = None
        expected.failed = how == "failed"
        if how in ("done", "skipped"):
            del self.expected_jobs[id_]
        if how != "released":
            self.on_finished(expected, how)

    @precondition(lambda self: self.ids(waiting=True))
    @rule()
    def fail_the_next(self):
        (reservation,) = pop(self.driver).reservations
        self.on_popped(reservation)
        self.settle_as(reservation.envelope.id, "failed")

    @precondition(lambda self: self.late)
    @rule(data=st.data())
    def settle_late(self, data):
        settlement = Ack(data.draw(st.sampled_from(self.late)))
        assert self.driver.settle([settlement]).stale == (settlement,)

    @precondition(lambda self: self.ids(running=True))
    @rule()
    def expire_leases(self):
        self.stage.advance(LEASE + 1.0)
        while reservations := pop(self.driver).reservations:
            self.on_popped(reservations[0])

    @precondition(lambda self: self.ids(waiting=True))
    @rule(data=st.data())
    def cancel(self, data):
        id_ = self.draw_one(data, self.ids(waiting=True))
        assert self.driver.cancel(id_)
        self.on_finished(self.expected_jobs.pop(id_), "removed")

    @precondition(lambda self: len(self.ids(waiting=True)) > 2)
    @rule()
    def clear(self):
        waiting = self.ids(waiting=True)
        assert sum(iter(lambda: self.driver.clear("default"), 0)) == len(waiting)
        for id_ in waiting:
            self.on_finished(self.expected_jobs.pop(id_), "removed")

    @precondition(lambda self: self.ids(failed=True))
    @rule(data=st.data())
    def forget(self, data):
        id_ = self.draw_one(data, self.ids(failed=True))
        assert self.driver.forget(id_)
        self.on_finished(self.expected_jobs.pop(id_), "forgotten")

    @precondition(lambda self: len(self.ids(failed=True)) > 2)
    @rule()
    def flush(self):
        failed = self.ids(failed=True)
        assert self.driver.flush() == len(failed)
        for id_ in failed:
            self.on_finished(self.expected_jobs.pop(id_), "flushed")

    def retried(self, old: str, new: str) -> None:
        """Record that a failed job is queued again under a new id."""
        expected = self.expected_jobs.pop(old)
        envelope = expected.push.envelope
        again = Envelope(new, envelope.name, envelope.queue, envelope.body, old, envelope.ties)
        self.expected_jobs[new] = ExpectedJob(Push(again), again=True)

    @invariant()
    def job_states_match_the_model(self):
        sizes = self.driver.size("default")
        assert sizes.ready + sizes.delayed + sizes.waiting == len(self.ids(waiting=True))
        assert sizes.reserved == len(self.ids(running=True))
        assert self.driver.count_failed() == len(self.ids(failed=True))


class KeysMachine(Machine):
    """Unique keys: a key never has two holders, and its holder always exists."""

    skipped = 0.0

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.holds: dict[str, tuple[str, float]] = {}

    def make_job(self, text, *, until_processing=False, seconds=None):
        key = Key(f"{text:-<64}", text, until_processing, seconds)
        return Push(Envelope(new_id(), "shop.send-invoice", "default", "{}", ties=Ties(key=key)))

    def holder(self, digest):
        job_id, until = self.holds.get(digest, (None, 0.0))
        return job_id if until > clock.now() else None

    def hold(self, push):
        key = push.envelope.ties.key
        self.holds[key.digest] = push.envelope.id, float("inf") if key.seconds is None else clock.now() + key.seconds

    def on_finished(self, expected, how):
        id_ = expected.push.envelope.id
        self.holds = {digest: hold for digest, hold in self.holds.items() if hold[0] != id_}

    texts = st.sampled_from("ab")

    @rule(specs=st.lists(st.tuples(texts, st.booleans(), st.sampled_from([None, KEY_TTL])), min_size=1, max_size=3))
    def push(self, specs):
        pushes = [self.make_job(text, until_processing=until, seconds=seconds) for text, until, seconds in specs]
        for push, result in zip(pushes, self.driver.push(pushes), strict=True):
            holder = self.holder(push.envelope.ties.key.digest)
            assert (result.id, result.stored, result.holder) == (push.envelope.id, holder is None, holder)
            if holder is None:
                self.expected_jobs[push.envelope.id] = ExpectedJob(push)
                self.hold(push)

    @precondition(lambda self: self.expected_jobs)
    @rule(data=st.data())
    def push_again(self, data):
        push = self.expected_jobs[self.draw_one(data, list(self.expected_jobs))].push
        (result,) = self.driver.push([push])
        assert (result.stored, result.holder) == (False, None)

    @precondition(lambda self: self.stage.roll_back is not None)
    @rule(text=texts)
    def push_and_roll_back(self, text):
        self.stage.roll_back([self.make_job(text)])

    @precondition(lambda self: self.ids(running=True))
    @rule(data=st.data())
    def release_key(self, data):
        id_ = self.draw_one(data, self.ids(running=True))
        assert self.driver.give_back_key(self.expected_jobs[id_].reservation)
        self.on_finished(self.expected_jobs[id_], "given back")

    @precondition(lambda self: self.late)
    @rule(data=st.data())
    def release_key_late(self, data):
        assert not self.driver.give_back_key(data.draw(st.sampled_from(self.late)))

    @precondition(lambda self: self.skipped + KEY_TTL + 1.0 < LEASE)  # the model has no expiring leases
    @rule()
    def expire_keys(self):
        self.skipped += KEY_TTL + 1.0
        self.stage.advance(KEY_TTL + 1.0)

    @precondition(lambda self: self.ids(failed=True))
    @rule(data=st.data())
    def retry(self, data):
        old, new = self.draw_one(data, self.ids(failed=True)), new_id()
        holder = self.holder(self.expected_jobs[old].push.envelope.ties.key.digest)
        if holder is not None:
            with pytest.raises(KeyHeld) as caught:
                self.driver.retry(old, new)
            assert caught.value.holder == holder
            return
        assert self.driver.retry(old, new)
        self.retried(old, new)
        self.hold(self.expected_jobs[new].push)

    @rule(limit=st.integers(1, 3))
    def retry_many(self, limit):
        upto = self.driver.newest_failed()
        while retried := self.driver.retry_many(new_id, upto=upto, limit=limit):
            for old, new in retried:
                assert self.holder(self.expected_jobs[old].push.envelope.ties.key.digest) is None
                self.retried(old, new)
                self.hold(self.expected_jobs[new].push)
        for id_ in self.ids(failed=True):
            assert self.holder(self.expected_jobs[id_].push.envelope.ties.key.digest) is not None

    @invariant()
    def keys_are_held_by_existing_jobs(self):
        for text in "ab":
            digest = f"{text:-<64}"
            holder = self.driver.holder(digest)
            assert holder == self.holder(digest)
            assert holder is None or self.driver.find(holder) is not None


@dataclass
class ExpectedBatch:
    """The expected state of a batch. `due` contains every callback that has become due so far."""

    plan: BatchPush
    counts: Counter = field(default_factory=Counter)
    cancelled: bool = False
    finished: bool = False
    is_flushed: bool = False
    due: set[Role] = field(default_factory=set)

    def update_due(self):
        """Record which callbacks have become due."""
        if self.counts["failed"]:
            self.due.add(Role.CATCH)
        if self.counts["pending"] == 0:
            self.finished = True
            self.due.add(Role.FINALLY)
            if not self.counts["failed"] and not self.cancelled and not self.is_flushed:
                self.due.add(Role.THEN)


class BatchesMachine(Machine):
    """Batches: the counters always add up, and each callback is stored exactly once, when it is due."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.batch_models: dict[str, ExpectedBatch] = {}
        self.ran: list[tuple[str, str]] = []

    def make_member(self, batch_id):
        return Push(Envelope(new_id(), "shop.send-invoice", "default", "{}", ties=Ties(batch=batch_id)))

    def on_finished(self, expected, how):
        batch_model = self.batch_models.get((expected.push.envelope.ties or Ties()).batch)
        if batch_model is None:  # the batch was pruned, so its failed and retried members are no longer counted
            return
        was_failed = expected.again or how in ("forgotten", "flushed")
        batch_model.is_flushed |= how == "flushed"
        batch_model.counts["failed" if was_failed else "pending"] -= 1
        batch_model.counts[how if how in ("done", "failed") else "skipped"] += 1
        if how == "failed" and not expected.again and not batch_model.plan.allow_failures:
            batch_model.cancelled = True
        batch_model.update_due()

    @rule(size=st.integers(0, 3), allow_failures=st.booleans())
    def push_batch(self, size, allow_failures):
        id_ = new_id()
        callbacks = {
            role: Push(Envelope(new_id(), role.value, "callbacks", "{}", ties=Ties(batch=id_, is_callback=True)))
            for role in CALLBACKS
        }
        plan = BatchPush(
            id_, tuple(self.make_member(id_) for _ in range(size)), "statements", callbacks, allow_failures
        )
        for stored in (True, False):
            results = self.driver.push_batch(plan)
            assert [result.stored for result in results] == [stored] * size
        self.expected_jobs |= {push.envelope.id: ExpectedJob(push) for push in plan.members}
        self.batch_models[id_] = ExpectedBatch(plan, Counter(pending=size))
        self.batch_models[id_].update_due()

    @precondition(lambda self: self.batch_models)
    @rule(data=st.data(), amount=st.integers(1, 2))
    def add(self, data, amount):
        batch_model = self.batch_models[self.draw_one(data, list(self.batch_models))]
        members = [self.make_member(batch_model.plan.id) for _ in range(amount)]
        results = self.driver.add_to_batch(batch_model.plan.id, members)
        assert (results is None) == batch_model.finished
        if results is not None:
            self.expected_jobs |= {push.envelope.id: ExpectedJob(push) for push in members}
            batch_model.counts["pending"] += amount

    @precondition(lambda self: self.batch_models)
    @rule(data=st.data())
    def cancel_batch(self, data):
        batch_model = self.batch_models[self.draw_one(data, list(self.batch_models))]
        assert self.driver.cancel_batch(batch_model.plan.id) == (not batch_model.cancelled and not batch_model.finished)
        batch_model.cancelled = batch_model.cancelled or not batch_model.finished

    @precondition(lambda self: self.ids(failed=True))
    @rule(data=st.data())
    def retry(self, data):
        old, new = self.draw_one(data, self.ids(failed=True)), new_id()
        assert self.driver.retry(old, new)
        self.retried(old, new)

    @rule()
    def run_a_callback(self):
        for reservation in pop(self.driver, "callbacks").reservations:
            assert self.driver.settle([Ack(reservation)]).stale == ()
            self.ran.append((reservation.envelope.ties.batch, reservation.envelope.name))

    @rule()
    def prune(self):
        finished = [
            id_
            for id_, batch_model in self.batch_models.items()
            if batch_model.finished and not batch_model.counts["failed"]
        ]
        prunable = [id_ for id_ in finished if not self.queued_callbacks(id_)]
        assert self.driver.prune_batches(older_than=0.0) == len(prunable)
        for id_ in prunable:
            assert self.driver.batch(id_) is None
            del self.batch_models[id_]

    def queued_callbacks(self, batch_id):
        """The names of the batch's callbacks that are stored and have not run."""
        return [job.envelope.name for job in self.driver.jobs("callbacks") if job.envelope.ties.batch == batch_id]

    @invariant()
    def counters_add_up(self):
        for id_, batch_model in self.batch_models.items():
            stored = self.driver.batch(id_)
            counts = {name: getattr(stored, name) for name in ("pending", "done", "failed", "skipped")}
            assert counts == {name: batch_model.counts[name] for name in counts}
            assert stored.total == sum(counts.values())
            assert (stored.cancelled_at is not None, stored.finished_at is not None) == (
                batch_model.cancelled,
                batch_model.finished,
            )

    @invariant()
    def each_callback_that_is_due_is_stored_once(self):
        for id_, batch_model in self.batch_models.items():
            waiting = self.queued_callbacks(id_)
            ran = [name for batch_id, name in self.ran if batch_id == id_]
            assert sorted([*waiting, *ran]) == sorted(role.value for role in batch_model.due)
            assert self.driver.batch(id_).callbacks == len(waiting)
