"""Tests of partitions. The jobs in a partition run one at a time, in the order they were pushed."""

from __future__ import annotations

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from ... import driver as port
from ..._internal.ids import new_id
from ...driver import Clearable, Driver, HoldsKeys, Inspectable, RunsPartitions, StoresFailedJobs
from ...driver.envelope import Ack, After, Key, Partition, Reservation, Ties
from ...driver.lookups import look_up_jobs
from ...driver.operator_capabilities import FindsStoppedPartitions, MeasuresQueues, RetriesInPlace, SpreadsRetries
from ...driver.pushes import BatchPush, ChainPush, Push, Role
from ...driver.stored import PlaceInLine, Sizes, State, StoredJob
from .arranging import existing, push_and_fail, skip_unless, without_now
from .lines import LinesContract
from .support import Advance, envelope, fail, id_list, pop, pop_ids, pop_one, push, release, room_for

_FIRST_NUMBER = 1 << 52


class _Capable(FindsStoppedPartitions, SpreadsRetries, Inspectable):
    """The type of the driver in tests that need several capabilities."""


def partitioned(customer: int = 7, *, stops: bool = False, queue: str = "default", ties: Ties | None = None) -> Push:
    """Build a push for a job in the given customer's partition."""
    partition = Partition(queue, _FIRST_NUMBER + customer, f"customer:{customer}", stops)
    return Push(envelope(queue=queue, ties=replace(ties or Ties(), partition=partition)))


def ids_of(pushes: list[Push]) -> list[str]:
    """Return the job ids of the pushes."""
    return [one.envelope.id for one in pushes]


def _push_partition(driver: Driver, amount: int, *, stops: bool = False) -> list[str]:
    """Push `amount` jobs to one partition in one call, and return their ids."""
    jobs = [partitioned(stops=stops) for _ in range(amount)]
    driver.push(jobs)
    return ids_of(jobs)


def run_all(driver: Driver, *queues: str) -> list[str]:
    """Pop and ack jobs one at a time until none is due, and return their ids."""
    ran: list[str] = []
    while reservations := pop(driver, *queues).reservations:
        ran += id_list(reservations)
        driver.settle([Ack(reservation) for reservation in reservations])
    return ran


class RunsPartitionsContract(LinesContract):
    """The tests for the capability `RunsPartitions`, and for `RunsLines` if the driver has it."""

    capability = RunsPartitions
    extensions = (FindsStoppedPartitions, RetriesInPlace, port.RunsLines)

    def test_the_next_job_in_a_partition_waits_until_the_first_is_acked(self, driver: Driver, second: Driver) -> None:
        ids = _push_partition(driver, 2) + _push_partition(second, 1)

        first = pop(driver, room=room_for()).reservations
        while_it_runs = pop(second, room=room_for()).reservations
        driver.settle([Ack(reservation) for reservation in first])

        assert id_list(first) == ids[:1]
        assert while_it_runs == ()
        assert run_all(second) == ids[1:]

    def test_the_time_in_a_partition_counts_as_being_due(self, driver: Driver, advance: Advance) -> None:
        _push_partition(driver, 2)
        first = pop_one(driver)
        advance(self.delay)
        driver.settle([Ack(first)])

        second = pop_one(driver)

        assert second.due_since == pytest.approx(second.pushed_at, abs=self.delay / 2)

    def test_the_oldest_job_that_waits_in_any_partition_is_found(self, driver: _Capable) -> None:
        skip_unless(driver, FindsStoppedPartitions)
        if type(driver).oldest_in_partitions is FindsStoppedPartitions.oldest_in_partitions:
            pytest.skip("The driver does not implement oldest_in_partitions().")
        pushes = [partitioned(customer) for customer in (1, 2, 3, 2, 3, 1, 2)]
        for one in (partitioned(4, queue="other"), partitioned(4, queue="other"), *pushes):
            driver.push([one])

        assert existing(driver.oldest_in_partitions("default")).envelope.id == pushes[3].envelope.id
        assert driver.oldest_in_partitions("empty") is None

    def test_a_blocked_partition_is_reported_until_its_failed_job_is_retried(self, driver: _Capable) -> None:
        skip_unless(driver, FindsStoppedPartitions, StoresFailedJobs)
        blocked = [partitioned(1, stops=True) for _ in range(4)]
        driver.push([*blocked, partitioned(2, stops=True), *(partitioned(3) for _ in range(3))])
        driver.settle([fail(reservation) for reservation in pop(driver, room=room_for()).reservations])
        driver.push([partitioned(4, stops=True, queue="busy") for _ in range(2)])
        first = blocked[0].envelope

        (found,) = driver.stopped_partitions()
        behind = [driver.waiting_behind(job) for job in (first, blocked[1].envelope, envelope())]
        driver.retry(first.id, new_id())

        assert (found.job_id, found.name, found.queue, found.waiting) == (first.id, first.name, "default", 3)
        assert behind == [3, 0, 0]
        assert driver.stopped_partitions() == []

    def test_an_exchange_can_ack_a_job_and_pop_the_next_job_in_its_partition(self, driver: Driver) -> None:
        ids = _push_partition(driver, 2)

        exchange = driver.exchange([Ack(pop_one(driver))], ["default"], new_id(), room_for())

        assert id_list(exchange.popped.reservations) == ids[1:]

    def test_held_reservations_include_the_partition(self, driver: Driver) -> None:
        job = partitioned(stops=True)
        token = new_id()
        driver.push([job])

        popped = pop(driver, token=token).reservations
        held = driver.held(token)

        assert [reservation.envelope for reservation in popped] == [job.envelope]
        assert without_now(held) == without_now(popped)

    def test_a_busy_partition_does_not_block_other_jobs(self, driver: Driver) -> None:
        driver.push([partitioned(7) for _ in range(3)])
        pop_one(driver)
        (unpartitioned,) = push(driver)
        # The same key on a different queue is a separate partition.
        on_mail = Push(envelope(queue="mail", ties=Ties(partition=Partition("mail", _FIRST_NUMBER + 99, "customer:7"))))
        others = [partitioned(8), partitioned(9), on_mail]
        driver.push(others)

        popped = pop_ids(driver, "default", "mail", amount=5)

        assert sorted(popped) == sorted([unpartitioned, *ids_of(others)])

    def test_the_partitions_of_a_queue_take_turns(self, driver: Driver) -> None:
        _push_partition(driver, 10)
        (one,) = driver.push([partitioned(8)])

        assert one.id in run_all(driver)[:3]

    def test_a_released_job_keeps_its_position_in_the_partition(self, driver: Driver, advance: Advance) -> None:
        ids = _push_partition(driver, 2)
        driver.settle([release(pop_one(driver), After(self.delay))])

        before = pop(driver).reservations
        advance(self.delay + 0.01)

        assert before == ()
        assert run_all(driver) == ids

    def test_a_recovered_or_reclaimed_job_keeps_its_position_in_the_partition(
        self, driver: Driver, second: Driver, advance: Advance
    ) -> None:
        ids = _push_partition(driver, 2)
        token = new_id()
        pop(driver, token=token)
        second.recover(token)
        pop(driver)
        advance(self.lease + 0.01)

        assert run_all(second) == ids

    def test_a_stale_ack_does_not_advance_the_partition(self, driver: Driver, second: Driver, advance: Advance) -> None:
        _push_partition(driver, 2)
        late = pop_one(driver)
        advance(self.lease + 0.01)
        pop_one(second)

        driver.settle([Ack(late)])

        assert pop(driver).reservations == ()

    def test_staggered_retries_keep_their_due_times_and_partition_order(self, driver: _Capable) -> None:
        skip_unless(driver, SpreadsRetries, Inspectable)
        push_and_fail(driver, partitioned(1), partitioned(2), partitioned(1), partitioned(3, stops=True))
        began = pop(driver).now

        retried = [new for _, new in driver.retry_many(new_id, upto=driver.newest_failed(), every=1_000.0)]
        driver.push([partitioned(1)])

        assert run_all(driver) == retried[:1]
        dues = [found.due - began for found in map(driver.find, retried[1:]) if found and found.due]
        assert dues == pytest.approx([1_000.0, 2_000.0, 3_000.0], abs=100.0)

    def test_a_job_retried_with_a_new_body_keeps_its_position(self, driver: RetriesInPlace) -> None:
        skip_unless(driver, RetriesInPlace)
        ids = _push_partition(driver, 2, stops=True)
        driver.settle([fail(pop_one(driver))])

        retried = [driver.retry(ids[0], new_id(), body=body) for body in ("edited", "too late")]
        first = pop_one(driver)
        driver.settle([Ack(first)])

        assert retried == [True, False]
        assert first.envelope.body == "edited"
        assert run_all(driver) == ids[1:]

    def test_a_failed_job_unblocks_its_partition_and_is_retried_at_the_back(self, driver: Driver) -> None:
        ids = _push_partition(driver, 3)
        driver.settle([fail(pop_one(driver))])
        if isinstance(driver, StoresFailedJobs):
            driver.retry(ids[0], again := new_id())
            ids.append(again)

        assert run_all(driver) == ids[1:]

    @pytest.mark.parametrize("many", [False, True])
    def test_a_blocked_partition_waits_until_its_failed_job_is_retried(
        self, driver: StoresFailedJobs, many: bool
    ) -> None:
        skip_unless(driver, StoresFailedJobs)
        ids = _push_partition(driver, 2, stops=True)
        driver.settle([fail(pop_one(driver))])
        (late,) = _push_partition(driver, 1, stops=True)
        while_it_has_failed = pop(driver).reservations
        if isinstance(driver, Inspectable):
            assert existing(driver.find(late)).line == PlaceInLine(ids[0], 3, has_failed=True)

        if many:
            ((_, again),) = driver.retry_many(new_id, upto=driver.newest_failed())
        else:
            driver.retry(ids[0], again := new_id())

        assert while_it_has_failed == ()
        assert run_all(driver) == [again, ids[1], late]

    @pytest.mark.parametrize("flushed", [False, True])
    def test_a_blocked_partition_resumes_when_its_failed_job_is_deleted(
        self, driver: StoresFailedJobs, flushed: bool
    ) -> None:
        skip_unless(driver, StoresFailedJobs)
        ids = _push_partition(driver, 2, stops=True)
        driver.settle([fail(pop_one(driver))])

        assert driver.flush() == 1 if flushed else driver.forget(ids[0])

        assert run_all(driver) == ids[1:]

    def test_deleting_by_age_skips_a_failed_job_that_blocks_a_partition(
        self, driver: StoresFailedJobs, advance: Advance
    ) -> None:
        skip_unless(driver, StoresFailedJobs)
        blocking = partitioned(stops=True)
        waiting = partitioned(stops=True)
        push_and_fail(driver, blocking, partitioned(8), Push(envelope()))
        advance(self.delay)

        deleted = [driver.flush(older_than=0, limit=1) for _ in range(3)]
        driver.push([waiting])

        assert deleted == [1, 1, 0]
        assert run_all(driver) == []
        assert driver.retry(blocking.envelope.id, again := new_id())
        assert run_all(driver) == [again, waiting.envelope.id]

    def test_the_retention_period_for_failed_jobs_does_not_unblock_a_partition(
        self, driver: StoresFailedJobs, advance: Advance, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        skip_unless(driver, StoresFailedJobs)
        driver.push([partitioned(stops=True) for _ in range(2)])
        driver.settle([fail(pop_one(driver))])
        advance(self.delay)

        monkeypatch.setattr(driver, "keep_failed", self.delay / 2)

        assert run_all(driver) == []
        assert driver.count_failed() == 1

    def test_a_job_is_still_popped_if_its_deadline_passes_while_it_waits_in_a_partition(
        self, driver: Driver, advance: Advance
    ) -> None:
        first = partitioned()
        waiting = partitioned()
        driver.push([first, Push(waiting.envelope, retry_until=After(self.delay))])
        reservation = pop_one(driver)
        advance(self.delay + 0.01)
        driver.settle([Ack(reservation)])

        assert pop_one(driver).retry_until is not None

    def test_cancelling_the_first_job_lets_the_next_one_run(self, driver: Inspectable) -> None:
        skip_unless(driver, Inspectable)
        ids = _push_partition(driver, 4)

        assert driver.cancel(ids[2])
        assert driver.cancel(ids[0])

        assert run_all(driver) == [ids[1], ids[3]]

    def test_clearing_a_partition_removes_waiting_jobs_but_not_the_running_job(self, driver: Clearable) -> None:
        skip_unless(driver, Clearable)
        driver.push([partitioned(customer) for customer in (7, 7, 7, 8, 8)])
        running = pop_one(driver)

        cleared = 0
        while count := driver.clear("default", limit=2):
            cleared += count
        later = _push_partition(driver, 1)

        assert cleared == 4
        assert pop(driver).reservations == ()
        assert driver.settle([Ack(running)]).stale == ()
        assert run_all(driver) == later

    @pytest.mark.parametrize("step", [1, -1], ids=["oldest first", "newest first"])
    @pytest.mark.parametrize("has_sorted_ids", [True, False])
    def test_cancel_many_advances_each_partition_to_its_first_remaining_job(
        self, driver: Inspectable, step: int, has_sorted_ids: bool
    ) -> None:
        skip_unless(driver, Inspectable)
        long = [partitioned() for _ in range(200)]
        if not has_sorted_ids:
            long = long[::-2] + long[::2]
        short = [partitioned(8) for _ in range(3)]
        emptied = [partitioned(9) for _ in range(2)]
        driver.push([*long, *short, *emptied])
        kept = ids_of(long[70::50])
        cancelled = [job_id for job_id in ids_of([*long, short[0], *emptied]) if job_id not in kept]

        results = driver.cancel_many(cancelled[::step])

        assert results == [True] * len(cancelled)
        assert driver.size("default") == Sizes(ready=2, waiting=3)
        ran = run_all(driver)
        assert [job_id for job_id in ran if job_id in kept] == kept
        assert [job_id for job_id in ran if job_id not in kept] == ids_of(short[1:])

    def test_cancel_many_does_not_advance_a_partition_past_its_running_job(self, driver: Inspectable) -> None:
        skip_unless(driver, Inspectable)
        ids = _push_partition(driver, 4)
        running = pop_one(driver)

        assert driver.cancel_many(ids[:3]) == [False, True, True]
        assert pop(driver).reservations == ()
        driver.settle([Ack(running)])
        assert run_all(driver) == ids[3:]

    @pytest.mark.parametrize("amount", [1, 3])
    def test_a_lookup_names_the_failed_job_that_blocks_each_job(self, driver: Inspectable, amount: int) -> None:
        skip_unless(driver, Inspectable, StoresFailedJobs)
        head, *blocked = _push_partition(driver, amount + 1, stops=True)
        driver.settle([fail(pop_one(driver))])

        found = look_up_jobs(driver, blocked).jobs.values()

        places = [existing(job.line) for job in found if isinstance(job, StoredJob)]
        assert [(place.first, place.has_failed) for place in places] == [(head, True)] * amount
        assert existing(driver.find(blocked[-1])).line == PlaceInLine(head, amount + 1, has_failed=True)

    def test_inspection_shows_which_job_blocks_a_waiting_job(self, driver: Inspectable) -> None:
        skip_unless(driver, Inspectable)
        jobs = [partitioned() for _ in range(3)]
        driver.push([*jobs, partitioned(8)])

        last = existing(driver.find(jobs[2].envelope.id))
        waiting = driver.jobs("default", state=State.WAITING)

        assert (last.state, last.line) == (State.WAITING, PlaceInLine(jobs[0].envelope.id, 3))
        assert {job.envelope.id for job in waiting} == set(ids_of(jobs[1:]))
        assert {job.state for job in waiting} == {State.WAITING}
        assert len(driver.jobs("default")) == 4
        assert driver.size("default") == Sizes(ready=2, waiting=2)
        if isinstance(driver, MeasuresQueues):
            assert driver.levels("default", upto=10).sizes == Sizes(ready=2, waiting=2)

    def test_jobs_with_a_duplicate_id_or_key_do_not_join_the_partition(self, driver: HoldsKeys) -> None:
        skip_unless(driver, HoldsKeys)
        key = Key("7" * 64, "invoice:7")
        jobs = [partitioned(ties=Ties(key=key)), partitioned(ties=Ties(key=key)), partitioned()]

        results = driver.push([*jobs, jobs[2]])

        assert [result.stored for result in results] == [True, False, True, False]
        assert [result.holder for result in results] == [None, jobs[0].envelope.id, None, None]
        assert run_all(driver) == [jobs[0].envelope.id, jobs[2].envelope.id]
        assert driver.holder(key.digest) is None

    def test_a_chain_link_joins_its_partition_only_when_it_is_queued(self, driver: port.RunsChains) -> None:
        skip_unless(driver, port.RunsChains)
        chain = new_id()
        links = [partitioned(ties=Ties(chain=chain, link=position)) for position in (1, 2)]
        driver.push_chain(ChainPush(chain, tuple(links)))
        (single,) = _push_partition(driver, 1)

        assert run_all(driver) == [links[0].envelope.id, single, links[1].envelope.id]

    def test_the_members_of_a_batch_run_in_their_partitions_and_are_counted(self, driver: port.RunsBatches) -> None:
        skip_unless(driver, port.RunsBatches)
        batch = new_id()
        members = [partitioned(ties=Ties(batch=batch)) for _ in range(3)]
        after = Push(envelope(ties=Ties(batch=batch, is_callback=True)))
        driver.push_batch(BatchPush(batch, tuple(members), callbacks={Role.THEN: after}))

        assert run_all(driver) == [*ids_of(members), after.envelope.id]

    def test_concurrent_workers_run_each_partition_serially_and_in_order(self, driver: Driver, second: Driver) -> None:
        jobs = {one.envelope.id: one for _ in range(6) for one in [partitioned(customer) for customer in range(5)]}
        running: dict[int, int] = defaultdict(int)
        ran: dict[int, list[str]] = defaultdict(list)
        pushed: list[str] = []
        concurrency: list[int] = []

        def push_all(into: Driver) -> None:
            for one in jobs.values():
                into.push([one])
                pushed.append(one.envelope.id)

        def run(reservation: Reservation) -> None:
            number = existing(reservation.envelope.partition).number
            running[number] += 1
            concurrency.append(running[number])
            ran[number].append(reservation.envelope.id)
            running[number] -= 1

        def work(store: Driver) -> None:
            while len(pushed) < len(jobs) or sum(map(len, ran.values())) < len(jobs):
                reservations = pop(store).reservations
                for reservation in reservations:
                    run(reservation)
                store.settle([Ack(reservation) for reservation in reservations])

        with ThreadPoolExecutor(4) as pool:
            futures = [pool.submit(push_all, driver), *(pool.submit(work, store) for store in (driver, second, second))]
            for future in futures:
                future.result(timeout=60)

        expected: dict[int, list[str]] = defaultdict(list)
        for one in jobs.values():
            expected[existing(one.envelope.partition).number].append(one.envelope.id)
        assert ran == expected
        assert set(concurrency) == {1}
