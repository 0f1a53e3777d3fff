"""Granting a lock waits for a synchronous PostgreSQL standby, and for no disk flush if there is none."""

import os
import secrets
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
import sqlalchemy as sa

from flask_jobs.driver.locks import Held, Taken
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.database.lock_backend import DatabaseLockBackend
from flask_jobs.testing.contract.support import holder
from tests.support.databases import POSTGRESQL, own_database, required_server, run_statements
from tests.support.faults.stores import own_server
from tests.support.processes import wait_until

# Each function receives a store in which FIRST holds the lock "held", and the lock "expired" has expired.
FIRST, SECOND = holder(), holder()
GRANTS = {
    "unused": lambda store: store.acquire("unused", SECOND, seconds=600) == Held(),
    "second slot": lambda store: store.acquire("held", SECOND, places=2, seconds=600) == Held(),
    "taken over": lambda store: store.acquire("expired", SECOND, seconds=600) == Held(),
    "pair": lambda store: store.acquire_pair({"one": SECOND, "two": SECOND}, seconds=600) == [Held(), Held()],
    "hand-over": lambda store: store.hand_over("held", FIRST, SECOND, seconds=600),
    "extension": lambda store: store.extend("held", FIRST, seconds=6_000),
}

CLIENTS = ["psycopg", "psycopg2", "shared engine", "generic"]

# A deferred trigger sees the setting with which the transaction commits.
FORBID_FLUSHES = (
    """CREATE FUNCTION forbid_flush() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN ASSERT current_setting('synchronous_commit') = 'off'; RETURN NULL; END $$""",
    """CREATE CONSTRAINT TRIGGER forbid_flush AFTER INSERT OR UPDATE ON flask_jobs_locks INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION forbid_flush()""",
)


@contextmanager
def replicated_servers():
    # The long delay keeps an asynchronous commit from reaching the standby by chance.
    with own_server("postgresql", "wal_writer_delay=10s") as primary:
        with closing(DatabaseDriver(open_engine(primary.url))) as driver:
            driver.prepare()
        (folder := primary.folder / "standby").mkdir()
        standby = primary.start_standby(folder, synchronous=True)
        try:
            yield primary, standby
        finally:
            standby.kill()


@pytest.fixture(scope="module")
def servers():
    with replicated_servers() as started:
        yield started


@pytest.fixture(scope="module")
def unreplicated_url():
    name = f"flask_jobs_test_{secrets.token_hex(4)}"
    with own_database(required_server(POSTGRESQL), name, synchronous_commit="on") as url:
        with closing(DatabaseDriver(open_engine(url))) as driver:
            driver.prepare()
        run_statements(url, *FORBID_FLUSHES)
        yield url


@contextmanager
def open_locks(url, client):
    """Yield a lock store with the locks that `GRANTS` expects."""
    run_statements(url, "DELETE FROM flask_jobs_locks")
    url = url.set(drivername="postgresql+psycopg2" if client == "psycopg2" else "postgresql+psycopg")
    engine = sa.create_engine(url) if client == "shared engine" else open_engine(url)
    with closing(DatabaseDriver(engine)) as driver:
        store = DatabaseLockBackend(driver) if client == "generic" else driver.store
        store.acquire("held", FIRST, seconds=600)
        store.acquire("expired", FIRST, seconds=0.001)
        wait_until(lambda: len(store.holds()) == 1)
        yield store


@contextmanager
def suspended(standby):
    receiver = standby.execute("SELECT pid FROM pg_stat_wal_receiver")
    os.kill(receiver, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(receiver, signal.SIGCONT)


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("grant", GRANTS.values(), ids=GRANTS)
def test_a_lock_is_granted_only_once_the_standby_has_it(servers, client, grant):
    primary, standby = servers
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    with open_locks(primary.url, client) as store, ThreadPoolExecutor() as threads, suspended(standby):
        granted = threads.submit(grant, store)
        wait_until(lambda: granted.done() or primary.execute(waiting))
        has_waited = not granted.done()

    assert has_waited
    assert granted.result()


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("grant", GRANTS.values(), ids=GRANTS)
def test_without_a_standby_a_grant_waits_for_no_flush(unreplicated_url, client, grant):
    with open_locks(unreplicated_url, client) as store:
        assert grant(store)


def test_a_lock_that_was_taken_over_is_still_held_after_a_crash_and_a_promotion():
    with replicated_servers() as (primary, standby):
        with open_locks(primary.url, "psycopg") as store:
            assert GRANTS["taken over"](store)
            primary.kill()
        standby.promote()

        with closing(DatabaseDriver(open_engine(standby.url))) as driver:
            result = driver.store.acquire("expired", holder(), seconds=600)

    assert isinstance(result, Taken)
    assert result.job_id == SECOND.job_id
