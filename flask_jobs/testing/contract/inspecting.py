"""Tests of job inspection."""

from __future__ import annotations

from typing import Any

import pytest

from ..._internal.ids import new_id
from ...driver import Inspectable, KeepsHistory, TracksProgress
from ...driver.envelope import Ack, After, At, Counters, Progress, Reservation
from ...driver.operator_capabilities import ListsAllJobs, ListsInOrder, MeasuresQueues, RemembersEnds, ReportsJobStates
from ...driver.pushes import Push
from ...driver.stored import Levels, Sizes, State
from ...errors import InvalidArgument
from .arranging import existing, reserve
from .outcomes import HistoryContract
from .support import Advance, Contract, envelope, fail, id_list, pop, pop_ids, pop_one, push, release, room_for


class _Tracked(TracksProgress, Inspectable):
    """A driver that tracks progress and is also `Inspectable`, so that the tests can read the progress back."""


class TracksProgressContract(Contract):
    """Tests of progress tracking for running jobs."""

    capability = TracksProgress

    def test_find_returns_the_latest_progress(self, driver: _Tracked, second: _Tracked) -> None:
        reservation = reserve(driver)

        results = [driver.note_progress(reservation, Progress(done)) for done in (1, 2)]
        results.append(driver.note_progress(reservation, Progress(3.5, 10, "half 漢")))

        assert results == [True, True, True]
        assert existing(second.find(reservation.envelope.id)).progress == Progress(3.5, 10, "half 漢")

    def test_progress_from_a_stale_reservation_is_not_stored(
        self, driver: _Tracked, second: _Tracked, expired: Reservation
    ) -> None:
        pop_one(second)

        assert not driver.note_progress(expired, Progress(9))
        assert existing(driver.find(expired.envelope.id)).progress is None

    def test_a_release_clears_the_progress(self, driver: _Tracked) -> None:
        reservation = reserve(driver)
        driver.note_progress(reservation, Progress(9))
        driver.settle([release(reservation, After(0.0))])

        assert existing(driver.find(reservation.envelope.id)).progress is None


class InspectableContract(Contract):
    """Listing, finding and cancelling jobs."""

    capability = Inspectable
    extensions = (ReportsJobStates,)

    def test_job_states_reports_many_jobs_in_one_call(self, driver: Inspectable, advance: Advance) -> None:
        if not isinstance(driver, ReportsJobStates):
            pytest.skip("The driver does not report job states.")
        failed, done, running = push(driver, 3)
        driver.settle([fail(pop_one(driver))])
        driver.settle([Ack(pop_one(driver))])
        pop_one(driver)
        (waiting,) = push(driver, due=After(600))

        states = driver.job_states([*(new_id() for _ in range(300)), failed, done, running, waiting])
        advance(self.lease + 0.01)

        assert states == {failed: "failed", running: "running", waiting: "waiting"}
        assert driver.job_states([running]) == {running: "waiting"}

    def test_the_queue_list_includes_queues_with_jobs_in_any_state(self, driver: Inspectable) -> None:
        reserve(driver, "c-reserved")
        push(driver, 3, queue="b-delayed", due=After(self.delay))
        push(driver, 3, queue="a-ready")
        push(driver, queue="B")
        driver.settle([Ack(reserve(driver, "done"))])

        assert driver.queues() == ["B", "a-ready", "b-delayed", "c-reserved"]

    def test_find_returns_ready_delayed_and_reserved_jobs(self, driver: Inspectable, advance: Advance) -> None:
        (reserved,) = push(driver)
        reservation = pop_one(driver)
        (ready,), (delayed,) = push(driver), push(driver, due=After(self.delay))

        found = {id_: existing(driver.find(id_)) for id_ in (ready, delayed, reserved)}

        states = {id_: job.state for id_, job in found.items()}
        assert states == {ready: State.READY, delayed: State.DELAYED, reserved: State.RESERVED}
        assert found[reserved].envelope == reservation.envelope
        assert found[reserved].counters == Counters(attempts=1)
        assert found[reserved].leased_until == pytest.approx(reservation.now + self.lease, abs=0.01)
        assert found[delayed].due == pytest.approx(reservation.now + self.delay, abs=self.delay / 2)
        advance(self.delay + 0.01)
        assert existing(driver.find(delayed)).state is State.READY

    def test_find_returns_none_for_acked_and_unknown_jobs(self, driver: Inspectable) -> None:
        driver.settle([Ack(reservation := reserve(driver))])

        assert driver.find(reservation.envelope.id) is None
        assert driver.find(envelope().id) is None

    def test_the_jobs_of_a_queue_are_paged_by_id(self, driver: Inspectable) -> None:
        ids = sorted(push(driver, 4) + push(driver, 3, due=After(self.delay)))
        push(driver, 2, queue="other")

        pages: list[list[str]] = []
        after = None
        while page := driver.jobs("default", after=after, limit=3):
            pages.append([job.envelope.id for job in page])
            after = pages[-1][-1]

        assert pages == [ids[:3], ids[3:6], ids[6:]]

    def test_jobs_can_be_filtered_by_state(self, driver: Inspectable) -> None:
        reserved = [reserve(driver).envelope.id]
        ready = push(driver, 2) + push(driver, due=At(5.0))
        delayed = push(driver, 2, due=After(self.delay))

        expected = {State.READY: sorted(ready), State.DELAYED: sorted(delayed), State.RESERVED: reserved}
        shown = {state: [job.envelope.id for job in driver.jobs("default", state=state)] for state in expected}

        assert shown == expected

    @pytest.mark.parametrize("delayed", [False, True])
    def test_a_waiting_job_can_be_cancelled_and_its_id_stays_deduplicated(
        self, driver: Inspectable, delayed: bool
    ) -> None:
        sent = Push(envelope(), due=After(self.delay if delayed else 0.0))
        driver.push([sent])

        assert driver.cancel(sent.envelope.id)
        assert not driver.cancel(sent.envelope.id)
        assert driver.size("default") == Sizes()
        assert self.refuses(driver, sent)

    def test_cancel_many_skips_running_and_missing_jobs(self, driver: Inspectable) -> None:
        running = reserve(driver).envelope.id
        waiting = push(driver, 250, due=After(self.delay))

        job_ids = [*waiting[::2], running, "unknown", waiting[0]]

        assert driver.cancel_many(job_ids) == [True] * 125 + [False] * 3
        assert [job.envelope.id for job in driver.jobs("default", limit=1_000)] == sorted([running, *waiting[1::2]])
        assert driver.size("default") == Sizes(delayed=125, reserved=1)
        assert driver.cancel_many([]) == []

    @pytest.mark.parametrize("step", [1, -1], ids=["oldest first", "newest first"])
    def test_cancel_many_keeps_the_other_jobs_in_order(self, driver: Inspectable, step: int) -> None:
        # Named jobs bypass any broker.
        sent = [Push(envelope(), is_named=True) for _ in range(600)]
        ids = [pushed.id for pushed in driver.push(sent)]
        kept = ids[1::100]
        cancelled = [job_id for job_id in ids if job_id not in kept]

        assert driver.cancel_many(cancelled[::step]) == [True] * len(cancelled)
        assert driver.size("default") == Sizes(ready=len(kept))
        assert pop_ids(driver, amount=len(kept)) == kept
        assert self.refuses(driver, sent[0])

    def test_cancel_many_removes_a_job_whose_lease_has_expired(self, driver: Inspectable, advance: Advance) -> None:
        expired = reserve(driver)
        advance(self.lease * 1.5)

        assert driver.cancel_many([expired.envelope.id, "unknown"]) == [True, False]
        assert driver.size("default") == Sizes()

    def test_a_reserved_job_cannot_be_cancelled(self, driver: Inspectable) -> None:
        reservation = reserve(driver)

        assert not driver.cancel(reservation.envelope.id)
        assert driver.settle([Ack(reservation)]).stale == ()

    def test_a_job_with_an_expired_lease_is_ready_and_can_be_cancelled(
        self, driver: Inspectable, second: Inspectable, advance: Advance
    ) -> None:
        push(driver, 2)
        lost = [pop_one(driver), pop_one(driver)]
        ids = sorted(id_list(lost))
        advance(self.lease + 0.01)

        expected = {State.READY: ids, State.DELAYED: [], State.RESERVED: []}
        shown = {state: [job.envelope.id for job in second.jobs("default", state=state)] for state in expected}
        found = existing(second.find(ids[0]))

        assert shown == expected
        assert (found.state, found.due, found.counters) == (State.READY, None, Counters(attempts=1))
        assert found.leased_until == pytest.approx(lost[0].now + self.lease, abs=0.1)
        assert second.cancel(ids[0])
        assert not second.cancel(ids[0])
        assert second.size("default") == Sizes(ready=1)
        assert id_list(late.reservation for late in driver.settle([Ack(one) for one in lost]).stale) == [ids[0]]


class MeasuresQueuesContract(InspectableContract):
    """The tests for the capability `MeasuresQueues`."""

    capability = MeasuresQueues

    def test_queue_sizes_are_counted_up_to_a_cap(self, driver: MeasuresQueues) -> None:
        push(driver, 5)
        driver.push([Push(envelope(), due=After(60.0)) for _ in range(3)])
        pop_one(driver)

        assert driver.levels("default", upto=100).sizes == driver.size("default") == Sizes(4, 3, 1)
        assert 2 <= driver.levels("default", upto=2).sizes.ready <= 4
        assert driver.levels("other", upto=2) == Levels(Sizes(), 0.0)

    def test_several_queues_can_be_measured_in_one_call(self, driver: MeasuresQueues) -> None:
        names = [f"queue-{number}" for number in range(70)]
        for name in names[::10]:
            push(driver, 2, queue=name)

        levels = driver.levels_of(names, upto=100)

        assert {name: found.sizes.ready for name, found in levels.items()} == {
            name: 0 if number % 10 else 2 for number, name in enumerate(names)
        }
        assert driver.levels_of([], upto=100) == {}

    def test_queue_latency_is_measured_from_the_earliest_due_time(
        self, driver: MeasuresQueues, advance: Advance
    ) -> None:
        driver.push([Push(envelope(), due=After(self.delay))])
        assert driver.levels("default", upto=9).oldest == 0.0
        advance(3 * self.delay)
        push(driver)
        push(driver, front=True)

        delayed = driver.levels("default", upto=9).oldest
        pop(driver, room=room_for())
        advance(self.lease + self.delay)
        abandoned = driver.levels("default", upto=9).oldest

        assert 2 * self.delay <= delayed < 3 * self.delay + 10.0
        assert 0 < abandoned < self.delay + 10.0


class ListsAllJobsContract(InspectableContract):
    """The tests for the capability `ListsAllJobs`."""

    capability = ListsAllJobs

    def test_jobs_from_all_queues_can_be_paged_by_id(self, driver: ListsAllJobs) -> None:
        ids = sorted(push(driver, 2) + push(driver, 3, queue="other", due=After(self.delay)))
        pop_one(driver)

        first = driver.all_jobs(limit=3)
        rest = driver.all_jobs(after=first[-1].envelope.id, limit=3)

        assert [job.envelope.id for job in first + rest] == ids
        assert {job.state for job in first + rest} == {State.READY, State.DELAYED, State.RESERVED}


class ListsInOrderContract(InspectableContract):
    """The tests for the capability `ListsInOrder`."""

    capability = ListsInOrder

    def test_jobs_are_listed_in_queue_order_from_either_end(self, driver: ListsInOrder, advance: Advance) -> None:
        abandoned = reserve(driver).envelope.id
        due = push(driver, due=After(self.delay))
        advance(self.lease + self.delay)
        later = push(driver, due=After(1_000.0)) + push(driver, due=After(2_000.0))
        ready = push(driver, 3)
        front = push(driver, front=True)

        listed = _in_order(driver, queue="default")

        assert listed == [*front, *ready, *due, abandoned, *later]
        assert _in_order(driver, queue="default", backwards=True) == listed[::-1]
        assert _in_order(driver, queue="default", state=State.READY) == listed[:-2]
        assert _in_order(driver, state=State.DELAYED) == later
        assert _in_order(driver, state=State.RESERVED) == []

    def test_listing_all_jobs_groups_them_by_queue(self, driver: ListsInOrder) -> None:
        running = reserve(driver, "b").envelope.id
        jobs = {queue: push(driver, 4, queue=queue) for queue in ("c", "a", "b")}
        delayed = push(driver, 2, queue="a", due=After(1_000.0))

        assert _in_order(driver) == [running, *jobs["a"], *jobs["b"], *jobs["c"], *delayed]
        assert _in_order(driver, state=State.READY, limit=3) == [*jobs["a"], *jobs["b"], *jobs["c"]]
        assert _in_order(driver, queue="none") == []

    def test_paging_continues_after_the_job_at_the_cursor_is_popped(self, driver: ListsInOrder) -> None:
        ids = push(driver, 9)
        first = driver.jobs_in_order(state=State.READY, limit=3)
        popped = [pop_one(driver).envelope.id for _ in range(5)]

        rest = driver.jobs_in_order(state=State.READY, after=first[-1][0])

        assert [job.envelope.id for _, job in first] + popped[3:] + [job.envelope.id for _, job in rest] == ids

    @pytest.mark.parametrize("cursor", ["x", ":::", "1:2", "99:1:1:1", "1:nan:x:y", "2:default:1e999:z"])
    def test_an_invalid_cursor_is_rejected(self, driver: ListsInOrder, cursor: str) -> None:
        with pytest.raises(InvalidArgument, match="first page"):
            driver.jobs_in_order(after=cursor)
        with pytest.raises(InvalidArgument, match="backwards"):
            driver.jobs_in_order(backwards=True)


def _in_order(driver: ListsInOrder, *, limit: int = 2, **filters: Any) -> list[str]:
    """Page through `jobs_in_order()` and return all job ids."""
    ids: list[str] = []
    after = ""
    while page := driver.jobs_in_order(after=after, limit=limit, **filters):
        assert len(page) <= limit
        after = page[-1][0]
        ids += [job.envelope.id for _, job in page]
    return ids


class RemembersEndsContract(HistoryContract):
    """The tests for the capability `RemembersEnds`."""

    capability = RemembersEnds
    extensions = (KeepsHistory,)

    def test_ended_at_is_reported_only_for_finished_and_cancelled_jobs(self, driver: RemembersEnds) -> None:
        done, released, waiting, cancelled = push(driver, 4)
        first, second, _ = (pop_one(driver) for _ in range(3))
        driver.settle([Ack(first), release(second, After(0.0))])
        driver.cancel(cancelled)

        assert first.now - 1.0 <= existing(driver.ended_at(done)) <= first.now + 10.0
        assert driver.ended_at(cancelled) is not None
        assert (driver.ended_at(released), driver.ended_at(waiting), driver.ended_at(new_id())) == (None, None, None)

    def test_only_a_cancelled_job_is_reported_as_cancelled(self, driver: RemembersEnds, advance: Advance) -> None:
        if type(driver).was_cancelled is Inspectable.was_cancelled:
            pytest.skip("The driver does not remember cancellations.")
        done, failed, released, cancelled = push(driver, 4)
        driver.settle([Ack(pop_one(driver)), fail(pop_one(driver)), release(pop_one(driver), After(0.0))])
        driver.cancel(cancelled)

        assert list(filter(driver.was_cancelled, [done, failed, released, cancelled, new_id()])) == [cancelled]
        advance(self.remember_ids + 0.01)
        assert not driver.was_cancelled(cancelled)
