"""A transaction locks job rows in a consistent order, and only the rows that it needs.

Transactions that lock in different orders deadlock until the server notices, which takes a second on PostgreSQL. In
that time a short lease can expire, and a finished job runs again.
"""

import time
from contextlib import contextmanager
from threading import Thread

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import NOW, Ack, Counters, Entry, Event, Release, Room
from tests.support.databases import MARIADB
from tests.support.faults.support import count, job
from tests.support.processes import wait_until


@pytest.fixture
def held(driver):
    """Two reservations from one pop, in row order."""
    return reserve(driver)


def reserve(driver, amount=2):
    jobs = [job() for _ in range(amount)]
    driver.push(sorted(jobs, key=lambda one: one.envelope.id, reverse=True))  # so that id order is not row order
    means = {jobs[0].envelope.name: 0.0001}
    return driver.pop(["default"], new_id(), Room(limit=amount, box=1.0, means=means)).reservations


def release(reservation):
    entry = Entry(Event.RELEASED, reservation.now, reservation.attempt)
    return Release(reservation, NOW, Counters(), entry)


def renew(driver, first, second):
    driver.renew([second, first])


def acknowledge(driver, first, second):
    driver.settle([Ack(second), Ack(first)])


def acknowledge_and_pop(driver, first, second):
    return driver.exchange([Ack(second), Ack(first)], ["default"], new_id(), Room())


def acknowledge_and_release(driver, first, second):
    driver.settle([Ack(second), release(first)])


@pytest.mark.parametrize("step", [renew, acknowledge, acknowledge_and_pop, acknowledge_and_release])
def test_rows_are_locked_in_a_consistent_order(app_engine, driver, held, step):
    first, second = held
    with holding(app_engine, first) as other:
        waiting = Thread(target=step, args=(driver, first, second))
        waiting.start()
        wait_until(lambda: has_waiting_session(app_engine))

        other.execute(lock_row(second, nowait=True))
    waiting.join(30)

    assert not waiting.is_alive()


def test_an_ack_that_waits_for_a_lease_renewal_is_applied(app_engine, driver, held):
    with holding(app_engine, held[0]) as other:
        other.exec_driver_sql("UPDATE flask_jobs SET at = at + 1")
        waiting = Thread(target=acknowledge, args=(driver, *held))
        waiting.start()
        wait_until(lambda: has_waiting_session(app_engine))
    waiting.join(30)

    assert count(driver, "flask_jobs") == 0


def test_jobs_of_several_pops_are_acked_in_row_order(app_engine, driver):
    (first, third), (second, fourth) = reserve(driver), reserve(driver)
    first, second, third, fourth = sorted((first, second, third, fourth), key=seq_of)
    with holding(app_engine, first) as other:
        waiting = Thread(target=driver.settle, args=([Ack(third), Ack(fourth), Ack(second), Ack(first)],))
        waiting.start()
        wait_until(lambda: has_waiting_session(app_engine))

        for each in (second, third, fourth):
            other.execute(lock_row(each, nowait=True))
    waiting.join(30)

    assert not waiting.is_alive()


@pytest.mark.parametrize("server", [MARIADB], ids=["mariadb"], indirect=True)
def test_an_exchange_aborted_by_a_deadlock_is_retried(app_engine, driver, held):
    first, second = held
    exchanges = []
    with holding(app_engine, second) as other:
        for progress in range(50):  # the server aborts the transaction that has written less
            written = {"progress": progress, "seq": seq_of(second)}
            other.execute(sa.text("UPDATE flask_jobs SET progress = :progress WHERE seq = :seq"), written)
        waiting = Thread(target=lambda: exchanges.append(acknowledge_and_pop(driver, first, second)))
        waiting.start()
        wait_until(lambda: has_waiting_session(app_engine))

        other.execute(lock_row(first))
    waiting.join(30)

    assert [exchange.stale for exchange in exchanges] == [()]
    assert count(driver, "flask_jobs") == 0


def test_recover_does_not_wait_for_row_locks_on_jobs_that_stay_reserved(app_engine, driver, held):
    kept, lost = held
    token = kept.receipt.partition(":")[2]
    with holding(app_engine, kept):
        results = []
        recovering = Thread(target=lambda: results.append(driver.recover(token, keep=[kept.envelope.id])))
        recovering.start()
        recovering.join(10)

        assert results == [1]
    assert driver.pop(["default"], new_id(), Room()).reservations[0].envelope.id == lost.envelope.id


@contextmanager
def holding(engine, reservation):
    """Yield another transaction that has locked the job's row."""
    with engine.connect() as connection, connection.begin():
        connection.execute(lock_row(reservation))
        yield connection


def lock_row(reservation, *, nowait=False):
    table = sa.table("flask_jobs", sa.column("seq"))
    return sa.select(table.c.seq).where(table.c.seq == seq_of(reservation)).with_for_update(nowait=nowait)


def seq_of(reservation):
    return int(reservation.receipt.partition(":")[0])


def has_waiting_session(engine):
    """Whether a session of this database is waiting for a row lock."""
    waits = {
        "postgresql": "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() "
        "AND wait_event_type = 'Lock'",
        "mysql": "SELECT count(*) FROM information_schema.innodb_trx t JOIN information_schema.processlist p "
        "ON p.id = t.trx_mysql_thread_id WHERE t.trx_state = 'LOCK WAIT' AND p.db = database()",
    }
    time.sleep(0.15)  # InnoDB returns cached results if polled more often
    with engine.connect() as connection:
        backend = engine.dialect.name.replace("mariadb", "mysql")
        return connection.exec_driver_sql(waits[backend]).scalar()
