"""Tests of job records: fencing, lookups, retries and retention."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
import sqlalchemy as sa

from ... import driver as port
from ..._internal import ids
from ...driver import KeepsRecords, RunsBatches, RunsChains, StoresFailedJobs, WritesRecordsWithin
from ...driver.envelope import NOW, Ack, After, Reservation, Ties
from ...driver.pushes import BatchPush, ChainPush, Push, Role
from ...driver.stored import StoredRecord
from .arranging import existing, skip_unless
from .support import Advance, Contract, envelope, fail, pop_one, push, release

_DAY = 86_400.0


class _Capable(KeepsRecords, StoresFailedJobs, RunsChains, RunsBatches):
    """The type of the driver in tests that need several capabilities."""


def _claim(driver: KeepsRecords, reservation: Reservation) -> StoredRecord:
    return existing(driver.claim_record(reservation))


def _checkpoint_next(driver: KeepsRecords, seconds: float = _DAY) -> tuple[Reservation, StoredRecord]:
    """Reserve the next job and write its record."""
    reservation = pop_one(driver)
    return reservation, existing(driver.write_record(_claim(driver, reservation), '{"page":"100%"}', seconds))


def _checkpoint_new(driver: KeepsRecords, seconds: float = _DAY) -> tuple[Reservation, StoredRecord]:
    """Push a job, reserve it and write its record."""
    push(driver)
    return _checkpoint_next(driver, seconds)


class KeepsRecordsContract(Contract):
    """Tests of job records. The retention tests are skipped if `advance` is `time.sleep`."""

    capability = KeepsRecords

    @pytest.fixture
    def travel(self, advance: Advance) -> Advance:
        """Return the `advance` fixture for tests that move the clock by hours. Skip the test if it would really
        sleep.
        """
        if advance is time.sleep:
            pytest.skip("the store's clock cannot be moved")
        return advance

    def test_the_first_claim_creates_an_empty_record(self, driver: KeepsRecords, second: KeepsRecords) -> None:
        (job_id,) = push(driver)
        reservation = pop_one(driver)
        assert driver.claim_record(reservation, create=False) is None
        assert driver.find_record(job_id) is None

        record = _claim(driver, reservation)

        assert record == StoredRecord(job_id, job_id, None, record.stamp, "") == second.find_record(job_id)

    def test_writing_a_record_requires_the_latest_fencing_token(self, driver: KeepsRecords) -> None:
        _, record = _checkpoint_new(driver)

        written = existing(driver.write_record(record, "x" * 100_000, _DAY))

        assert driver.write_record(record, "late", _DAY) is None
        assert driver.find_record(record.job_id) == replace(record, stamp=written.stamp, text="x" * 100_000)

    @pytest.mark.parametrize("create", [True, False])
    def test_a_claim_reads_the_record_and_fences_the_previous_holder(self, driver: KeepsRecords, create: bool) -> None:
        reservation, record = _checkpoint_new(driver)
        driver.settle([release(reservation, NOW)])

        claimed = existing(driver.claim_record(pop_one(driver), create=create))

        assert claimed.text == record.text
        assert driver.write_record(record, "late", _DAY) is None

    def test_a_stale_claim_neither_creates_nor_changes_a_record(self, driver: KeepsRecords) -> None:
        (job_id,) = push(driver)
        stale = pop_one(driver)
        driver.settle([release(stale, NOW)])
        assert (driver.claim_record(stale), driver.find_record(job_id)) == (None, None)

        _, record = _checkpoint_next(driver)

        assert (driver.claim_record(stale), driver.find_record(job_id)) == (None, record)

    def test_retries_move_the_record_and_preserve_the_original_job_id(self, driver: _Capable) -> None:
        skip_unless(driver, StoresFailedJobs)
        (first,) = push(driver)
        reservation, record = _checkpoint_next(driver)
        driver.settle([fail(reservation)])
        driver.retry(first, ids.new_id())
        driver.settle([fail(pop_one(driver))])
        ((_, last),) = driver.retry_many(ids.new_id, upto=driver.newest_failed())

        moved = existing(driver.find_record(first))

        assert moved == replace(record, job_id=last, stamp=moved.stamp) == driver.find_record(last)
        assert moved.stamp != record.stamp

    def test_a_retried_job_claims_the_record_of_the_original_job(self, driver: KeepsRecords) -> None:
        (first,) = push(driver)
        _, record = _checkpoint_next(driver)
        retry = replace(envelope(), retried_from=first)
        driver.push([Push(retry, is_named=True)])

        claimed = _claim(driver, pop_one(driver))

        assert claimed == replace(record, job_id=retry.id, stamp=claimed.stamp) == driver.find_record(first)

    def test_moving_a_record_never_overwrites_an_existing_record(self, driver: KeepsRecords) -> None:
        push(driver, 2)
        (_, one), (_, other), free = _checkpoint_next(driver), _checkpoint_next(driver), ids.new_id()

        driver.move_record(one.job_id, other.job_id)
        driver.move_record(one.job_id, free)

        assert driver.find_record(other.job_id) == other
        assert driver.find_record(free) == driver.find_record(one.job_id) != one

    def test_the_records_of_an_owner_are_paged_by_original_job_id(self, driver: _Capable) -> None:
        skip_unless(driver, RunsBatches)
        owner = ids.new_id()
        driver.push_batch(BatchPush(owner, tuple(Push(envelope(ties=Ties(batch=owner))) for _ in range(3))))
        first_ids = [_checkpoint_next(driver)[1].first_id for _ in range(3)]
        driver.move_record(first_ids[0], ids.new_id())

        pages = driver.records(owner, limit=2), driver.records(owner, after=first_ids[1])

        assert [[record.first_id for record in page] for page in pages] == [first_ids[:2], first_ids[2:]]
        assert driver.records(ids.new_id()) == []

    def test_records_of_finished_jobs_are_deleted_when_they_expire(self, driver: KeepsRecords, travel: Advance) -> None:
        job_ids = push(driver, 3)
        reservations = [_checkpoint_next(driver)[0], _checkpoint_next(driver)[0], pop_one(driver)]
        for reservation in reservations:
            _claim(driver, reservation)
            driver.settle([Ack(reservation)])
        assert driver.delete_old_records() == 0

        travel(_DAY + 1)
        assert [driver.delete_old_records(1) for _ in range(3)] == [1, 1, 0]
        travel(port.UNFINISHED_RECORD)
        assert driver.delete_old_records() == 1
        assert not any(map(driver.find_record, job_ids))

    def test_an_expired_record_is_kept_while_its_job_exists(self, driver: KeepsRecords, travel: Advance) -> None:
        push(driver, 3)
        reservations, records = zip(*(_checkpoint_next(driver, 0) for _ in range(3)), strict=True)
        driver.settle([release(reservations[0], After(_DAY))])
        if isinstance(driver, StoresFailedJobs):
            driver.settle([fail(reservations[1])])
        travel(1)

        driver.delete_old_records()

        assert driver.delete_old_records() == 0
        assert tuple(driver.find_record(record.job_id) for record in records) == records

    @pytest.mark.parametrize("follower", ["link", "member", "callback"])
    def test_an_expired_record_is_kept_until_its_workflow_finishes(
        self, driver: _Capable, travel: Advance, follower: str
    ) -> None:
        skip_unless(driver, RunsChains, RunsBatches)
        owner = ids.new_id()
        members = tuple(Push(envelope(ties=Ties(batch=owner))) for _ in range(2))
        if follower == "link":
            driver.push_chain(ChainPush(owner, tuple(Push(envelope(ties=Ties(chain=owner, link=n))) for n in (1, 2))))
        elif follower == "member":
            driver.push_batch(BatchPush(owner, members))
        else:
            then = Push(envelope(ties=Ties(batch=owner, is_callback=True)))
            driver.push_batch(BatchPush(owner, members[:1], callbacks={Role.THEN: then}))
        reservation, record = _checkpoint_next(driver, 0)
        driver.settle([Ack(reservation)])
        travel(1)
        driver.delete_old_records()
        assert driver.records(owner) == [record]

        driver.settle([Ack(pop_one(driver))])
        travel(port.POSTPONE_RECORD + 1)
        driver.delete_old_records()

        assert driver.records(owner) == []


class WritesRecordsWithinContract(KeepsRecordsContract):
    """Writing records in the app's transaction. Like `TransactionalContract`, requires the `app_engine` fixture."""

    capability = WritesRecordsWithin

    @pytest.mark.parametrize("commits", [True, False])
    def test_a_claim_waits_for_an_uncommitted_record_write(
        self, driver: WritesRecordsWithin, second: WritesRecordsWithin, app_engine: sa.Engine, commits: bool
    ) -> None:
        reservation, record = _checkpoint_new(driver)
        with ThreadPoolExecutor(1) as pool, app_engine.connect() as connection:
            assert driver.write_record_within(connection, record, "new", _DAY) is not None
            claim = pool.submit(_claim, second, reservation)
            with pytest.raises(TimeoutError):
                claim.result(timeout=0.05)
            if commits:
                connection.commit()

        assert claim.result().text == ("new" if commits else record.text)

    def test_a_record_write_is_rejected_after_a_newer_claim(
        self, driver: WritesRecordsWithin, app_engine: sa.Engine
    ) -> None:
        reservation, record = _checkpoint_new(driver)
        _claim(driver, reservation)

        with app_engine.begin() as connection:
            assert driver.write_record_within(connection, record, "late", _DAY) is None

    def test_cleanup_skips_the_expired_record_of_a_reserved_job(
        self, driver: WritesRecordsWithin, advance: Advance
    ) -> None:
        _checkpoint_new(driver, 0)
        advance(0.01)

        assert driver.delete_old_records() == 0
