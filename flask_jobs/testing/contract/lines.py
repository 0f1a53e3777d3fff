"""Tests of lines. At most `limit` jobs of a line are in the queue at a time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ...driver import Driver, Inspectable, RunsLines, StoresFailedJobs
from ...driver.envelope import LINE_NUMBERS, NOW, Ack, After, Release, Reservation, Ties, WaitingLine
from ...driver.pushes import Push
from ...driver.stored import Sizes, State
from .arranging import each_kind, skip_unless
from .support import Advance, Contract, envelope, fail, id_list, pop, pop_ids, pop_one, push, release, room_for, settle


def line(limit: int, customer: int = 7) -> WaitingLine:
    """Build the line of the given customer's lock."""
    return WaitingLine("default", LINE_NUMBERS[customer], f"concurrency/export/{customer}:a", limit)


def push_in(driver: Driver, joined: WaitingLine, amount: int) -> list[str]:
    """Push `amount` jobs into the line, and return their ids."""
    return [pushed.id for pushed in driver.push([Push(envelope(ties=Ties(line=joined))) for _ in range(amount)])]


def pop_all(driver: Driver) -> list[Reservation]:
    """Pop every job that is due, ordered by id."""
    found: list[Reservation] = []
    while reservations := pop(driver, room=room_for()).reservations:
        found += reservations
    return sorted(found, key=lambda reservation: reservation.envelope.id)


def blocked(reservation: Reservation, joined: WaitingLine, delay: float = 0) -> Release:
    """Build the settlement of a job that found its lock taken."""
    return replace(release(reservation, After(delay)), line=joined)


class LinesContract(Contract):
    """The tests for the capability `RunsLines`. They are skipped for a driver without it."""

    @pytest.fixture
    def lines(self, driver: RunsLines) -> RunsLines:
        """The driver under test."""
        skip_unless(driver, RunsLines)
        return driver

    def test_only_the_heads_of_each_line_are_popped(self, lines: RunsLines, second: Driver) -> None:
        many = push_in(lines, line(3), 10)
        few = push_in(second, line(3, customer=8), 1)

        popped = pop_all(lines)

        assert id_list(popped) == [*many[:3], *few]
        assert popped[0].envelope.line == line(3)
        assert lines.size("default") == Sizes(reserved=4, waiting=7)

    @pytest.mark.parametrize("together", [False, True], ids=["one by one", "in one push"])
    def test_a_job_for_which_the_line_has_room_is_an_ordinary_ready_job(self, lines: RunsLines, together: bool) -> None:
        joined = [None, line(3), line(3), None, line(1, customer=8), line(3), None]
        ids = sorted((envelope().id for _ in joined), reverse=True)  # so that the ids do not suggest the order
        ties = [None if one is None else Ties(line=one) for one in joined]
        # A named job bypasses any broker, as a job with a line does.
        sent = [Push(envelope(id_=id_, ties=tied), is_named=True) for id_, tied in zip(ids, ties, strict=True)]

        for pushes in [sent] if together else [[one] for one in sent]:
            lines.push(pushes)

        assert pop_ids(lines, amount=len(ids)) == ids

    @pytest.mark.parametrize("step", [1, -1], ids=["oldest first", "newest first"])
    def test_cancel_many_fills_the_line_up_to_its_limit(self, lines: RunsLines, step: int) -> None:
        skip_unless(lines, Inspectable)
        assert isinstance(lines, Inspectable)
        ids = push_in(lines, line(2), 9)

        assert lines.cancel_many(ids[:5][::step]) == [True] * 5
        assert id_list(pop_all(lines)) == ids[5:7]
        assert lines.size("default") == Sizes(reserved=2, waiting=2)

    @each_kind
    def test_settling_a_head_enqueues_the_next_job_once(self, lines: RunsLines, kind: str) -> None:
        ids = push_in(lines, line(2), 5)
        settlement = settle(kind, pop_all(lines)[1], due=After(self.delay))

        lines.settle([settlement])
        lines.settle([settlement])

        assert id_list(pop_all(lines)) == [ids[2]]

    def test_blocked_jobs_join_the_line_and_a_blocked_head_keeps_its_place(
        self, lines: RunsLines, advance: Advance
    ) -> None:
        ids = push(lines, 3)
        lines.settle([blocked(reservation, line(1)) for reservation in pop_all(lines)])

        lines.settle([blocked(pop_one(lines), line(1), self.delay)])
        during_the_delay = pop_all(lines)
        advance(self.delay + 0.1)

        assert during_the_delay == []
        assert id_list(pop_all(lines)) == ids[:1]

    def test_a_head_that_is_blocked_by_another_lock_changes_lines(self, lines: RunsLines) -> None:
        first = push_in(lines, line(1), 2)
        other = push_in(lines, line(1, customer=8), 1)
        moved, holder = pop_all(lines)

        lines.settle([blocked(moved, line(1, customer=8))])
        next_in_first = pop_all(lines)
        lines.settle([Ack(holder)])

        assert (id_list([holder]), id_list(next_in_first)) == (other, first[1:])
        assert [one.envelope.line for one in pop_all(lines)] == [line(1, customer=8)]

    @pytest.mark.parametrize(("limit", "enqueued"), [(10, 8), (2, 0)])
    def test_the_limit_of_an_ack_overrides_the_stored_limit(self, lines: RunsLines, limit: int, enqueued: int) -> None:
        push_in(lines, line(3), 20)

        lines.settle([Ack(pop_all(lines)[0], line_limit=limit)])

        # Count before the next pop, whose periodic scan may fill the line up to its stored limit.
        assert lines.size("default") == Sizes(ready=enqueued, reserved=2, waiting=17 - enqueued)
        assert len(pop_ids(lines, amount=enqueued)) == enqueued

    def test_cancelled_jobs_leave_the_line(self, lines: Inspectable) -> None:
        skip_unless(lines, Inspectable)
        ids = push_in(lines, line(2), 5)
        states = [job.state for job in map(lines.find, ids) if job is not None]
        running = pop_one(lines)

        cancelled = [lines.cancel(ids[2]), lines.cancel(ids[1])]

        assert states == [State.READY] * 2 + [State.WAITING] * 3
        assert cancelled == [True, True]
        assert id_list([running, *pop_all(lines)]) == [ids[0], ids[3]]

    def test_a_retried_job_goes_into_the_queue_and_joins_the_line_when_blocked(self, lines: StoresFailedJobs) -> None:
        skip_unless(lines, StoresFailedJobs)
        ids = push_in(lines, line(1), 2)
        new_id = envelope().id
        lines.settle([fail(pop_one(lines))])
        lines.retry(ids[0], new_id)
        head, retried = pop_all(lines)

        lines.settle([blocked(retried, line(1))])
        while_it_runs = pop_all(lines)
        lines.settle([release(head, NOW)])

        assert while_it_runs == []
        assert id_list(pop_all(lines)) == [ids[1], new_id]

    def test_lines_with_waiting_jobs_are_listed_oldest_first(self, lines: RunsLines) -> None:
        older = push_in(lines, line(2, customer=9), 5)
        newer = push_in(lines, line(1), 2)
        push_in(lines, line(1, customer=8), 1)

        found = [(one.line, one.waiting, one.next_job.envelope.id) for one in lines.lines()]

        assert found == [(line(2, customer=9), 3, older[2]), (line(1), 1, newer[1])]
        assert [one.waiting for one in lines.lines(limit=1)] == [3]
