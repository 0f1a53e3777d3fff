"""Tests of pushes within the app's transaction: jobs and the app's data are committed together, or not at all."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

import pytest
import sqlalchemy as sa

from ...driver import (
    CancelsWithin,
    HoldsKeys,
    KeepsTables,
    RunsBatches,
    RunsChains,
    RunsLines,
    RunsPartitions,
    Transactional,
)
from ...driver.envelope import NOW, Ack, After, Ties
from ...driver.pushes import BatchPush, ChainPush, Push, Pushed
from ...driver.stored import Sizes
from ...errors import InvalidArgument
from . import batches, chains, lines, partitions, unique_keys
from .arranging import existing, outcomes, reserve, skip_unless
from .support import Contract, envelope, pop, pop_ids, pop_one, push, settle, until

NOTES = sa.Table(
    "notes", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), sa.Column("text", sa.String(50))
)


class _Capable(CancelsWithin, HoldsKeys, RunsChains, RunsBatches):
    """The driver of a test that uses optional capabilities. The test is skipped if one that it needs is missing."""


class TransactionalContract(Contract):
    """Pushing within the app's transaction. These tests also require the `app_engine` fixture."""

    capability = Transactional

    shares_app_transaction: ClassVar[bool] = True
    """Always true, for tests that a subclass adds. The inherited tests do not read it."""

    @pytest.fixture
    def app_engine(self) -> sa.Engine:
        """The app's engine, connected to the database where the driver stores its jobs."""
        raise NotImplementedError(f"{type(self).__name__} must override the fixture `app_engine`.")

    @pytest.fixture(autouse=True)
    def _notes(self, app_engine: sa.Engine, driver: Transactional) -> None:
        driver.prepare()
        NOTES.create(app_engine, checkfirst=True)

    def test_the_driver_recognizes_the_apps_engine(self, driver: Transactional, app_engine: sa.Engine) -> None:
        assert driver.shares(app_engine)
        assert not driver.shares(sa.create_engine(app_engine.url))

    def test_jobs_become_visible_when_the_app_commits(self, driver: Transactional, app_engine: sa.Engine) -> None:
        ids = [envelope().id for _ in range(3)]
        with app_engine.connect() as connection:
            connection.execute(sa.insert(NOTES).values(text="with the jobs"))
            results = driver.push_within(connection, [Push(envelope(id_=id_)) for id_ in ids])
            before = driver.size("default")
            connection.commit()

        assert [result.stored for result in results] == [True, True, True]
        assert before == Sizes()
        assert pop_ids(driver, amount=4) == ids

    @pytest.mark.parametrize("has_written", [True, False])
    def test_a_rollback_discards_jobs(self, driver: Transactional, app_engine: sa.Engine, has_written: bool) -> None:
        sent = Push(envelope())
        with app_engine.connect() as connection:
            if has_written:
                connection.execute(sa.insert(NOTES).values(text="never"))
            driver.push_within(connection, [sent])
            connection.rollback()
            notes = connection.execute(sa.select(sa.func.count()).select_from(NOTES)).scalar()

        assert notes == 0
        assert driver.size("default") == Sizes()
        assert driver.push([sent])[0].stored

    def test_the_jobs_of_a_partition_run_in_order_after_the_apps_commit(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, RunsPartitions)
        sent = [partitions.partitioned() for _ in range(4)]
        driver.push(sent[:1])
        running = pop_one(driver)
        _commit(driver, app_engine, sent[1:3])
        driver.committed(sent[1:3])
        while_it_runs = pop(driver).reservations
        driver.settle([Ack(running)])
        in_order = partitions.run_all(driver)
        _commit(driver, app_engine, sent[3:])
        driver.committed(sent[3:])
        until(lambda: driver.size("default").ready == 1)

        assert while_it_runs == ()
        assert in_order == [one.envelope.id for one in sent[1:3]]
        assert partitions.run_all(driver) == [sent[3].envelope.id]

    def test_a_job_for_which_the_line_has_room_is_ready_from_the_moment_of_the_commit(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, RunsLines)
        sent = [Push(envelope()), *(Push(envelope(ties=Ties(line=lines.line(2)))) for _ in range(2)), Push(envelope())]

        _commit(driver, app_engine, sent)

        assert pop_ids(driver, amount=len(sent)) == [one.envelope.id for one in sent]

    def test_the_apps_data_is_not_touched_by_a_push(self, driver: Transactional, app_engine: sa.Engine) -> None:
        with app_engine.begin() as connection:
            connection.execute(sa.insert(NOTES).values(text="mine"))
            driver.push_within(connection, [Push(envelope())])
            connection.execute(sa.insert(NOTES).values(text="mine, too"))

        with app_engine.connect() as connection:
            assert connection.execute(sa.select(sa.func.count()).select_from(NOTES)).scalar() == 2

    def test_duplicate_ids_are_reported_in_a_transaction(self, driver: Transactional, app_engine: sa.Engine) -> None:
        known = Push(envelope())
        new = Push(envelope())
        driver.push([known])

        results = _commit(driver, app_engine, [known, new, new])

        assert [result.stored for result in results] == [False, True, False]
        assert driver.size("default") == Sizes(ready=2)

    def test_the_delay_deadline_and_front_options_apply_within_a_transaction(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        first = envelope()
        front = envelope()
        delayed = envelope()
        with app_engine.begin() as connection:
            driver.push_within(connection, [Push(first)])
            driver.push_within(connection, [Push(front, front=True, retry_until=After(50.0))])
            driver.push_within(connection, [Push(delayed, due=After(self.delay))])

        reservation = pop_one(driver)
        assert reservation.envelope.id == front.id
        assert reservation.retry_until == pytest.approx(reservation.pushed_at + 50.0, abs=0.1)
        assert driver.size("default") == Sizes(ready=1, delayed=1, reserved=1)

    def test_an_invalid_queue_name_leaves_the_apps_transaction_intact(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        with app_engine.begin() as connection:
            connection.execute(sa.insert(NOTES).values(text="mine"))
            with pytest.raises(InvalidArgument):
                driver.push_within(connection, [Push(envelope()), Push(envelope(queue="a b"))])

        assert driver.size("default") == Sizes()

    def test_chains_and_batches_become_visible_in_order_on_commit(
        self, driver: _Capable, app_engine: sa.Engine
    ) -> None:
        chain, batch, alone = *_workflows(driver), Push(envelope())
        with app_engine.connect() as connection:
            connection.execute(sa.insert(NOTES).values(text="with the jobs"))
            results = driver.push_within(connection, [alone, chain, batch])
            before = (driver.size("default"), driver.chain(chain.id), driver.batch(batch.id))
            connection.commit()

        assert before == (Sizes(), None, None)
        pushed = [alone, chain.links[0], *batch.members]
        assert results == [Pushed(push.envelope.id) for push in pushed]
        assert None not in (driver.chain(chain.id), driver.batch(batch.id))
        assert pop_ids(driver, amount=5) == [push.envelope.id for push in pushed]

    def test_rolled_back_chains_and_batches_can_be_pushed_again(self, driver: _Capable, app_engine: sa.Engine) -> None:
        chain, batch = _workflows(driver)
        with app_engine.connect() as connection:
            driver.push_within(connection, [chain, batch])
            connection.rollback()
        after = (driver.size("default"), driver.chain(chain.id), driver.batch(batch.id))

        results = _commit(driver, app_engine, [chain, batch])

        assert after == (Sizes(), None, None)
        assert [result.stored for result in results] == [True] * 4
        assert driver.settle([Ack(pop_one(driver))]).followed[0].envelope == chain.links[1].envelope

    def test_duplicate_chains_and_batches_are_reported_within_a_transaction(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        chain, batch = _workflows(driver)
        _commit(driver, app_engine, [chain, batch])

        results = _commit(driver, app_engine, [batch, chain])

        pushed = [*batch.members, chain.links[0]]
        assert results == [Pushed(push.envelope.id, stored=False) for push in pushed]
        assert driver.size("default") == Sizes(ready=4)

    @pytest.mark.parametrize("kind", ["ack", "fail"])
    def test_a_job_that_finishes_after_the_transaction_begins_is_still_deduplicated(
        self, driver: Transactional, app_engine: sa.Engine, kind: str
    ) -> None:
        ended = Push(envelope())
        new = Push(envelope())
        with _repeatable_read(app_engine).begin() as connection:
            # In some isolation levels the transaction's snapshot begins here.
            connection.execute(sa.select(NOTES)).all()
            driver.push([ended])
            driver.settle([settle(kind, pop_one(driver), due=NOW)])

            results = driver.push_within(connection, [ended, new])

        assert [result.stored for result in results] == [False, True]
        assert pop_ids(driver, amount=2) == [new.envelope.id]

    def test_an_empty_batch_within_a_transaction_finishes_on_commit(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, RunsBatches)
        _commit(driver, app_engine, [batches.batch(0)])

        assert driver.size("callbacks") == Sizes(ready=2)

    def test_a_unique_key_is_acquired_only_on_commit(self, driver: _Capable, app_engine: sa.Engine) -> None:
        skip_unless(driver, HoldsKeys)
        never = unique_keys.keyed()
        first = unique_keys.keyed()
        again = unique_keys.keyed()
        with app_engine.connect() as connection:
            driver.push_within(connection, [never])
            connection.rollback()
        free = driver.holder(unique_keys.digest(never))
        results = _commit(driver, app_engine, [first, Push(envelope()), again])

        assert free is None
        assert outcomes(results) == [(True, None), (True, None), (False, first.envelope.id)]
        assert driver.holder(unique_keys.digest(first)) == first.envelope.id

    def test_a_duplicate_unique_key_does_not_abort_the_apps_transaction(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, HoldsKeys)
        holder = unique_keys.push_keyed(driver)

        with app_engine.begin() as connection:
            connection.execute(sa.insert(NOTES).values(text="mine"))
            results = driver.push_within(connection, [unique_keys.keyed(), Push(envelope())])
            connection.execute(sa.insert(NOTES).values(text="mine, too"))

        assert outcomes(results) == [(False, holder.envelope.id), (True, None)]
        with app_engine.connect() as connection:
            assert connection.execute(sa.select(sa.func.count()).select_from(NOTES)).scalar() == 2

    def test_transactions_that_acquire_keys_in_opposite_order_do_not_deadlock(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, HoldsKeys)
        rounds = 5
        both_ready = threading.Barrier(2)
        results = []

        def commit(pushes: Sequence[Push]) -> list[Pushed]:
            with _read_committed(app_engine).begin() as connection:
                both_ready.wait(10)
                return list(driver.push_within(connection, pushes))

        with ThreadPoolExecutor(2) as threads:
            for number in range(rounds):
                ours, theirs = ([unique_keys.keyed(f"{number}:{key * 7919}") for key in range(60)] for _ in range(2))
                future = threads.submit(commit, theirs[::-1])
                results += [*commit(ours), *future.result(30)]

        assert sum(result.stored for result in results) == rounds * 60
        assert sum(result.holder is not None for result in results) == rounds * 60

    def test_jobs_with_unique_keys_keep_their_order_within_a_transaction(
        self, driver: Transactional, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, HoldsKeys)
        pushes = [unique_keys.keyed(word) for word in ("m", "z", "a", "k")]
        pushes.insert(2, Push(envelope()))
        _commit(driver, app_engine, pushes)

        assert pop_ids(driver, amount=5) == [push.envelope.id for push in pushes]


class CancelsWithinContract(TransactionalContract):
    """Cancelling jobs within the app's transaction."""

    capability = CancelsWithin

    def test_a_cancellation_takes_effect_when_the_app_commits(
        self, driver: CancelsWithin, app_engine: sa.Engine
    ) -> None:
        gone = Push(envelope())
        stays = Push(envelope(), due=After(self.delay))
        driver.push([gone, stays])
        with app_engine.connect() as connection:
            connection.execute(sa.insert(NOTES).values(text="with the jobs"))
            results = driver.cancel_within(connection, [gone.envelope.id, envelope().id])
            before = driver.size("default")
            connection.commit()

        assert results == [True, False]
        assert before == Sizes(ready=1, delayed=1)
        assert driver.size("default") == Sizes(delayed=1)
        assert not driver.push([gone])[0].stored

    def test_partitions_advance_after_many_jobs_are_cancelled_in_a_transaction(
        self, driver: CancelsWithin, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, RunsPartitions)
        ids = [pushed.id for pushed in driver.push([partitions.partitioned(customer) for customer in (7, 8) * 3])]
        removed = [existing(driver.find(job_id)) for job_id in ids[:4]]
        with app_engine.begin() as connection:
            results = driver.cancel_within(connection, ids[:4])

        driver.cancellations_committed(removed)

        assert results == [True] * 4
        until(lambda: driver.size("default") == Sizes(ready=2))
        assert sorted(pop_ids(driver, amount=2)) == ids[4:]

    def test_a_rollback_undoes_the_cancellation(self, driver: CancelsWithin, app_engine: sa.Engine) -> None:
        first = Push(envelope())
        second = Push(envelope())
        driver.push([first, second])
        with app_engine.connect() as connection:
            results = driver.cancel_within(connection, [first.envelope.id])
            connection.rollback()

        assert results == [True]
        assert pop_ids(driver, amount=2) == [first.envelope.id, second.envelope.id]

    def test_a_running_job_is_not_cancelled_within_a_transaction(
        self, driver: CancelsWithin, app_engine: sa.Engine
    ) -> None:
        reservation = reserve(driver)
        with app_engine.begin() as connection:
            results = driver.cancel_within(connection, [reservation.envelope.id])

        assert results == [False]
        assert driver.settle([Ack(reservation)]).stale == ()

    def test_cancellation_updates_unique_keys_chains_and_batches_on_commit(
        self, driver: _Capable, app_engine: sa.Engine
    ) -> None:
        skip_unless(driver, HoldsKeys)
        chain, batch, keyed = *_workflows(driver, members=1), unique_keys.keyed()
        with _read_committed(app_engine).begin() as connection:
            # The transaction's snapshot may begin before the following jobs are stored.
            connection.execute(sa.select(NOTES)).all()
            driver.push([keyed])
            driver.push_chain(chain)
            driver.push_batch(batch)
            ids = [push.envelope.id for push in (keyed, chain.links[0], *batch.members)]
            results = driver.cancel_within(connection, ids)

        assert results == [True] * 3
        assert driver.holder(unique_keys.digest(keyed)) is None
        assert driver.chain(chain.id) is None
        assert driver.size("default") == Sizes()
        assert driver.size("callbacks") == Sizes(ready=2)


def _commit(driver: Transactional, engine: sa.Engine, pushes: Sequence[Push | ChainPush | BatchPush]) -> list[Pushed]:
    """Push within a new transaction of the app, and commit it."""
    with engine.begin() as connection:
        return list(driver.push_within(connection, pushes))


def _read_committed(engine: sa.Engine) -> sa.Engine:
    """Use an isolation level at which rows from newer transactions cause no serialization failures."""
    return engine.execution_options(isolation_level="READ COMMITTED") if engine.name == "postgresql" else engine


def _repeatable_read(engine: sa.Engine) -> sa.Engine:
    """Use an isolation level at which a transaction keeps the snapshot of its first read."""
    return engine.execution_options(isolation_level="REPEATABLE READ") if engine.name == "postgresql" else engine


def _workflows(driver: Transactional, *, members: int = 3) -> tuple[ChainPush, BatchPush]:
    """Build a chain and a batch, or skip the test if the driver cannot run them."""
    skip_unless(driver, RunsChains, RunsBatches)
    return chains.chain(2), batches.batch(members)


class KeepsTablesContract(Contract):
    """Creating the tables, either through the driver or by running the SQL it generates."""

    capability = KeepsTables

    def test_creating_the_tables_again_preserves_jobs(self, driver: KeepsTables, second: KeepsTables) -> None:
        ids = push(driver)

        driver.prepare()
        second.prepare()

        assert pop_ids(driver, amount=1) == ids

    def test_create_sql_returns_the_ddl_without_running_it(self, driver: KeepsTables) -> None:
        ids = push(driver)

        first = driver.create_sql()
        again = driver.create_sql()

        assert first == again
        assert first.count("CREATE TABLE") > 0
        assert first.rstrip().endswith(";")
        assert pop_ids(driver, amount=1) == ids
