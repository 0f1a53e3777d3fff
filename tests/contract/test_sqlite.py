"""The database driver keeps the contract on SQLite: with its write-ahead log, without it, and by its own clock."""

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import open_engine
from flask_jobs.testing import contract
from tests.contract.by_the_stores_clock import AllByTheStoresClock, StoresClock, StoresClockForLocks, Timed, TimedLocks
from tests.contract.on_databases import AllOfTheContract, OnDatabase


def leave_it_to_the_system(connection, _entry):
    """Tests have no time for the disk."""
    connection.execute("PRAGMA synchronous = OFF")


class OnSqlite(OnDatabase):
    @pytest.fixture(scope="class")
    @classmethod
    def engines(cls, tmp_path_factory):
        app_engine = sa.create_engine(f"sqlite:///{tmp_path_factory.mktemp('sqlite') / 'app.db'}")
        own = [open_engine(app_engine.url) for _ in range(2)]
        for engine in (app_engine, *own):
            sa.event.listen(engine, "connect", leave_it_to_the_system)
        yield app_engine, *own
        for engine in (app_engine, *own):
            engine.dispose()


class InItsJournal:
    def test_the_journal_is_the_one_this_class_is_about(self, driver, app_engine):
        with app_engine.connect() as connection:
            mode = connection.exec_driver_sql("PRAGMA journal_mode").scalar()

        assert mode == ("wal" if self.wal else "delete")


class AllOnSqlite(OnSqlite, AllOfTheContract, InItsJournal):
    """All that the driver promises."""


class TestSqliteWithItsWriteAheadLog(AllOnSqlite):
    pass


@pytest.mark.system
class TestSqliteInItsDefaultJournalMode(
    OnSqlite, Timed, contract.SettleContract, contract.CancelsWithinContract, InItsJournal
):
    """What workers and producers do side by side, for the journal decides who keeps whom waiting."""

    wal = False


@pytest.mark.volume
class TestAllOfSqliteInItsDefaultJournalMode(AllOnSqlite):
    wal = False


@pytest.mark.slow
class TestSqliteByItsOwnClock(StoresClock, OnSqlite, Timed):
    pass


@pytest.mark.slow
class TestSqliteLocksByItsOwnClock(StoresClockForLocks, OnSqlite, TimedLocks):
    pass


@pytest.mark.volume
class TestAllOfSqliteByItsOwnClock(AllByTheStoresClock, AllOnSqlite):
    pass
