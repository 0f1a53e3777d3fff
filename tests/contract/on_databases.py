"""Shared fixtures for the database contract tests: two drivers per class, with the tables emptied for each test."""

import datetime as dt

import pytest
import time_machine

from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.testing import contract
from tests.support.database_users import restricted_database
from tests.support.databases import create_app_engine, empty


class OnDatabase:
    """A subclass sets `server`, or overrides `engines`."""

    server: str
    python_driver: str | None = None
    url_query = ""
    clock = "local"
    notify = True
    wal = True

    @pytest.fixture
    def advance(self):
        with time_machine.travel(dt.datetime.now(dt.UTC), tick=True) as traveller:
            yield traveller.shift

    @pytest.fixture(scope="class")
    @classmethod
    def engines(cls):
        """The app's engine, followed by the engines of the two drivers. Their user owns only this database."""
        with restricted_database(cls.server) as users:
            url = users.owner.set(drivername=cls.python_driver).update_query_string(cls.url_query)
            app_engine, engine = create_app_engine(url), open_engine(url)
            yield app_engine, engine, engine
            app_engine.dispose()
            engine.dispose()

    @pytest.fixture(scope="class")
    @classmethod
    def drivers(cls, engines):
        app_engine, *own = engines
        drivers = [
            DatabaseDriver(
                engine,
                retry_after=cls.lease,
                remember_ids=cls.remember_ids,
                clock=cls.clock,
                wal=cls.wal,
                notify=cls.notify,
                app_engine=app_engine,
                owns_engine=False,
            )
            for engine in own
        ]
        drivers[0].prepare()
        contract.transactions.NOTES.create(app_engine, checkfirst=True)
        return drivers

    @pytest.fixture
    def app_engine(self, engines):
        return engines[0]

    @pytest.fixture
    def driver(self, advance, drivers):
        empty(drivers[0].engine)
        yield drivers[0]
        for driver in drivers:
            driver.close()

    @pytest.fixture
    def second(self, driver, drivers):
        return drivers[1]

    @pytest.fixture
    def _notes(self):
        """Does nothing, because `drivers` has already created the table."""


class FullContract(
    OnDatabase,
    contract.Core,
    contract.RenewableContract,
    contract.HoldsKeysContract,
    contract.RunsChainsContract,
    contract.RunsBatchesContract,
    contract.RunsPartitionsContract,
    contract.TracksProgressContract,
    contract.KeepsLocksContract,
    contract.InspectableStoreContract,
    contract.KeepsNotesContract,
    contract.WritesRecordsWithinContract,
    contract.KeepsSchedulesContract,
    contract.ListsAllJobsContract,
    contract.ListsInOrderContract,
    contract.MeasuresQueuesContract,
    contract.RemembersEndsContract,
    contract.KeepsTablesContract,
    contract.ClearableContract,
    contract.PausableContract,
    contract.PromotableContract,
    contract.SpreadsRetriesContract,
    contract.GroupsFailedJobsContract,
    contract.CancelsWithinContract,
):
    """The full driver contract, with a test clock."""
