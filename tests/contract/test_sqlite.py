"""The database driver satisfies the contract on SQLite: with and without WAL, and with SQLite's clock."""

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import open_engine
from flask_jobs.testing import contract
from tests.contract.on_databases import FullContract, OnDatabase
from tests.contract.store_clock import (
    StoreClock,
    StoreClockForFullContract,
    StoreClockForLocks,
    Timed,
    TimedLocks,
)


def disable_fsync(connection, _entry):
    """Skip fsync to make the tests faster."""
    connection.execute("PRAGMA synchronous = OFF")


class OnSqlite(OnDatabase):
    @pytest.fixture(scope="class")
    @classmethod
    def engines(cls, tmp_path_factory):
        app_engine = sa.create_engine(f"sqlite:///{tmp_path_factory.mktemp('sqlite') / 'app.db'}")
        own = [open_engine(app_engine.url) for _ in range(2)]
        for engine in (app_engine, *own):
            sa.event.listen(engine, "connect", disable_fsync)
        yield app_engine, *own
        for engine in (app_engine, *own):
            engine.dispose()


class JournalModeCheck:
    def test_the_expected_journal_mode_is_active(self, driver, app_engine):
        with app_engine.connect() as connection:
            mode = connection.exec_driver_sql("PRAGMA journal_mode").scalar()

        assert mode == ("wal" if self.wal else "delete")


class FullContractOnSqlite(OnSqlite, FullContract, JournalModeCheck):
    """The full driver contract."""


class TestSqliteWithWal(FullContractOnSqlite):
    pass


@pytest.mark.ci
class TestSqliteWithoutWal(OnSqlite, Timed, contract.SettleContract, contract.CancelsWithinContract, JournalModeCheck):
    """The tests of concurrent workers and producers, because the journal mode determines who blocks whom."""

    wal = False


@pytest.mark.volume
class TestAllOfSqliteWithoutWal(FullContractOnSqlite):
    wal = False


@pytest.mark.release
class TestSqliteWithStoreClock(StoreClock, OnSqlite, Timed):
    pass


@pytest.mark.ci
class TestSqliteLocksWithStoreClock(StoreClockForLocks, OnSqlite, TimedLocks):
    pass


@pytest.mark.volume
class TestAllOfSqliteWithStoreClock(StoreClockForFullContract, FullContractOnSqlite):
    pass
