"""A state machine for lines. Batch members join lines too, so it also checks every invariant of batches."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

from hypothesis import strategies as st
from hypothesis.stateful import initialize, invariant, precondition, rule

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room, Ties
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import State
from flask_jobs.testing.contract.lines import blocked, line
from flask_jobs.testing.contract.support import envelope, pop
from tests.contract.machines import LEASE, BatchesMachine, ExpectedJob, Stage
from tests.contract.model import ModelLine

# Not a multiple of the time that passes per step, so that rounding never decides whether a job is due.
DELAY = 2.005

limits = st.integers(1, 3)
lines = st.builds(line, limits, st.sampled_from([7, 7, 8]))


class LinesMachine(BatchesMachine):
    """Lines: exactly the predicted jobs wait, and all other jobs can be popped as soon as they are due.

    Each rule records in `changed` which lines must advance. The invariant advances them, and compares the result.
    """

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.lines: dict[int, ModelLine] = defaultdict(ModelLine)
        self.changed: dict[int, int | None] = {}
        self.dispatched_at: dict[str, float] = {}
        self.due: dict[str, float] = {}
        self.tokens: dict[str, str] = {}
        self.was_ready: set[str] = set()
        self.batch_line = None

    def waiting_ids(self):
        return {job_id for model in self.lines.values() for job_id in model.waiting}

    def is_poppable(self, job_id):
        return job_id not in self.waiting_ids() and self.due.get(job_id, 0.0) <= clock.now()

    def join(self, job_id, joined, limit=None):
        self.lines[joined.number].waiting[job_id] = self.dispatched_at[job_id], joined.limit
        self.changed[joined.number] = limit
        self.was_ready.discard(job_id)

    def leave(self, expected, limit=None):
        if (left := expected.push.envelope.line) is not None:
            self.lines[left.number].leave(expected.push.envelope.id)
            self.changed.setdefault(left.number, limit)

    def on_finished(self, expected, how):
        super().on_finished(expected, how)
        left = expected.push.envelope.line
        if how not in ("forgotten", "flushed"):
            self.leave(expected)
        elif left is not None and self.lines[left.number].waiting.keys() - self.stored_waiting_ids():
            # The job left its line when it failed. A store may still advance the line, up to the stored limit.
            self.changed[left.number] = None

    def on_popped(self, reservation):
        assert self.is_poppable(reservation.envelope.id)
        self.was_ready.add(reservation.envelope.id)  # it is ready again if it is recovered
        super().on_popped(reservation)

    def settle_as(self, id_, how):
        self.leave(self.expected_jobs[id_])
        super().settle_as(id_, how)

    def retried(self, old, new):
        super().retried(old, new)
        self.dispatched_at[new] = clock.now()  # it goes directly into its queue

    def make_member(self, batch_id):
        push = super().make_member(batch_id)
        return replace(push, envelope=replace(push.envelope, ties=Ties(batch=batch_id, line=self.batch_line)))

    def stored_waiting_ids(self):
        return {job.envelope.id for job in self.driver.jobs("default", state=State.WAITING, limit=500)}

    @initialize(joined=lines, batch_line=lines)
    def start_with_a_backlog(self, joined, batch_line):
        self.batch_line = batch_line
        self.push(joined, 4, 2)

    @rule(joined=lines, inside=st.integers(0, 3), outside=st.integers(0, 2))
    def push(self, joined, inside, outside):
        pushes = [Push(envelope(ties=Ties(line=joined))) for _ in range(inside)]
        pushes += [Push(envelope()) for _ in range(outside)]
        for stored in (True, False):
            assert [result.stored for result in self.driver.push(pushes)] == [stored] * len(pushes)
        self.expected_jobs |= {push.envelope.id: ExpectedJob(push) for push in pushes}

    @precondition(lambda self: self.stage.roll_back is not None)
    @rule(joined=lines)
    def push_and_roll_back(self, joined):
        self.stage.roll_back([Push(envelope(ties=Ties(line=joined)))])

    @rule(amount=st.integers(1, 4))
    def pop(self, amount=1):
        for _ in range(amount):
            poppable, token = list(filter(self.is_poppable, self.ids(waiting=True))), new_id()
            reservations = pop(self.driver, token=token).reservations
            assert bool(reservations) == bool(poppable)
            for reservation in reservations:
                self.on_popped(reservation)
                self.tokens[reservation.receipt] = token

    @precondition(lambda self: any(map(self.is_poppable, self.ids(waiting=True))))
    @rule()
    def fail_the_next(self):
        super().fail_the_next()

    @precondition(lambda self: self.ids(running=True))
    @rule(data=st.data(), joined=st.one_of(st.none(), lines, lines), delay=st.sampled_from([0.0, DELAY]))
    def release(self, data, joined, delay):
        """Release a job into a line, as its lock does, or without one, as an error does."""
        id_ = self.draw_one(data, self.ids(running=True))
        expected = self.expected_jobs[id_]
        settlement = blocked(expected.reservation, joined, delay)
        # A worker stamps the entry with the time of the release, from which a line may count the delay.
        self.settle_twice([replace(settlement, entry=replace(settlement.entry, at=clock.now()))])
        self.leave(expected)
        expected.reservation, self.due[id_] = None, clock.now() + delay
        if joined is not None:
            before = expected.push.envelope
            expected.push = Push(replace(before, ties=replace(before.ties or Ties(), line=joined)))
            self.join(id_, joined, joined.limit)

    @precondition(lambda self: self.ids(running=True))
    @rule(data=st.data(), limit=st.integers(1, 5))
    def ack_with_a_limit(self, data, limit):
        """Acknowledge several jobs in one exchange, as a worker with several threads does."""
        ids = data.draw(st.lists(st.sampled_from(self.ids(running=True)), min_size=1, unique=True))
        acks = [Ack(self.expected_jobs[id_].reservation, line_limit=limit) for id_ in ids]
        for _ in range(2):
            assert self.driver.exchange(acks, ["empty"], new_id(), Room(1)).settled.stale == ()
        for id_ in ids:
            self.leave(self.expected_jobs[id_], limit)
            self.on_finished(self.expected_jobs.pop(id_), "done")

    def recoverable(self):
        return [id_ for id_ in self.ids(running=True) if self.expected_jobs[id_].reservation.receipt in self.tokens]

    @precondition(lambda self: self.recoverable())
    @rule(data=st.data())
    def recover(self, data):
        """A recovered head stays a head, as does one whose lease has expired."""
        expected = self.expected_jobs[self.draw_one(data, self.recoverable())]
        assert self.driver.recover(self.tokens[expected.reservation.receipt]) == 1
        self.late.append(expected.reservation)
        expected.reservation = None

    @precondition(lambda self: self.late)
    @rule(data=st.data(), joined=lines)
    def block_late(self, data, joined):
        settlement = blocked(data.draw(st.sampled_from(self.late)), joined)
        assert self.driver.settle([settlement]).stale == (settlement,)

    def lease_outlasts_delay(self):
        held = [self.expected_jobs[id_].reservation for id_ in self.ids(running=True)]
        return all(clock.now() + 2 * DELAY < reservation.now + LEASE for reservation in held)

    @precondition(lambda self: self.due and self.lease_outlasts_delay())
    @rule()
    def end_delays(self):
        self.stage.advance(3.0)

    @invariant()
    def lines_match_the_model(self):
        new_ids = [id_ for id_ in self.expected_jobs if id_ not in self.dispatched_at]
        for id_ in new_ids:
            self.dispatched_at[id_] = clock.now()
            if (joined := self.expected_jobs[id_].push.envelope.line) is not None:
                self.join(id_, joined)
        still_waiting, ready = self.stored_waiting_ids(), self.was_ready - set(self.ids(running=True))
        for number, model in self.lines.items():
            if number in self.changed:
                has_waited = not model.waiting.keys() <= set(new_ids)
                may_hold_back = has_waited and not ready.isdisjoint(model.heads)
                model.advance(self.changed.pop(number), still_waiting=still_waiting, may_hold_back=may_hold_back)
            elif model.is_held_back:  # a periodic scan may have advanced it
                model.advance(None, still_waiting=still_waiting, may_hold_back=True)
        self.was_ready |= set(new_ids) - still_waiting
        assert still_waiting == self.waiting_ids()
        self.check_listing()
        if self.stage.count_heads is not None:
            assert self.stage.count_heads() == sum(len(model.heads) for model in self.lines.values())
        self.stage.advance(0.01)  # so that only the jobs of one step tie

    def check_listing(self):
        listed = self.driver.lines()
        sizes = {number: len(model.waiting) for number, model in self.lines.items() if model.waiting}
        assert {stored.line.number: stored.waiting for stored in listed} == sizes
        for stored in listed:
            waiting, next_id = self.lines[stored.line.number].waiting, stored.next_job.envelope.id
            assert waiting[next_id][0] == min(dispatched_at for dispatched_at, _ in waiting.values())
            assert self.driver.find(next_id).state is State.WAITING
