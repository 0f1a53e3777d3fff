"""Drivers that deliver jobs through a broker satisfy the contract, with each kind of store."""

import pytest

from flask_jobs.drivers.brokers import driver as broker_driver
from flask_jobs.drivers.brokers import sqs
from flask_jobs.drivers.brokers.driver import through_broker
from flask_jobs.drivers.database import TableDriver
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.testing import contract
from tests.contract.on_databases import OnDatabase
from tests.contract.test_redis import OnRedis
from tests.contract.test_sqlite import OnSqlite
from tests.support.brokers import own_queues
from tests.support.databases import POSTGRESQL, empty
from tests.support.sqs import own_sqs_queues

pytestmark = pytest.mark.ci


class WithBroker:
    """Two drivers, as in two workers, that share a private set of queues."""

    answers_repeats = False
    own_queues = staticmethod(own_queues)

    @pytest.fixture(scope="class")
    @classmethod
    def queues(cls):
        with cls.own_queues() as queues:
            yield queues

    @pytest.fixture(scope="class")
    @classmethod
    def transports(cls, queues):
        return [queues.transport(), queues.transport()]

    @pytest.fixture
    def connect(self, queues, transports, monkeypatch):
        """Connect each driver to the next transport, with timeouts that are long enough for a busy machine."""
        monkeypatch.setattr(broker_driver, "_FETCH_TIMEOUT", 30.0)
        monkeypatch.setattr(broker_driver, "_IDLE_FETCH_TIMEOUT", 30.0)
        monkeypatch.setattr(sqs, "_FETCH_TIMEOUT", 5.0)
        monkeypatch.setattr(sqs, "_MIN_POLL_SECONDS", 0)  # short polls on moto miss nothing
        queues.empty()
        drivers = []

        def connect(driver):
            transport = transports[len(drivers)]
            driver.use_broker(transport, queues=lambda: {"default"}, remember_ids=self.remember_ids)
            drivers.append(driver)
            return driver

        yield connect
        for driver in drivers:
            driver.close()


class BrokerContracts(
    WithBroker,
    contract.PushContract,
    contract.PopContract,
    contract.RoomContract,
    contract.WaitContract,
    contract.MeasuresQueuesContract,
    contract.RemembersEndsContract,
    contract.ClearableContract,
    contract.PausableContract,
):
    """The contracts about jobs that have not started. The others run the same code with or without a broker."""


class CommonContracts(
    BrokerContracts,
    contract.Core,
    contract.RenewableContract,
    contract.HoldsKeysContract,
    contract.RunsChainsContract,
    contract.RunsBatchesContract,
    contract.RunsPartitionsContract,
    contract.TracksProgressContract,
    contract.KeepsLocksContract,
    contract.KeepsNotesContract,
    contract.KeepsRecordsContract,
    contract.KeepsSchedulesContract,
    contract.PromotableContract,
    contract.GroupsFailedJobsContract,
    contract.SpreadsRetriesContract,
    contract.ListsInOrderContract,
):
    """The contracts common to the database and Redis drivers."""


class OverDatabase(OnDatabase):
    @pytest.fixture(scope="class")
    @classmethod
    def drivers(cls, engines):
        driver_class = through_broker(TableDriver)
        durations = {"retry_after": cls.lease, "remember_ids": cls.remember_ids}
        drivers = [driver_class(engine, **durations, clock=cls.clock, owns_engine=False) for engine in engines[1:]]
        drivers[0].prepare()
        return drivers

    @pytest.fixture
    def driver(self, advance, drivers, connect):
        empty(drivers[0].engine)
        return connect(drivers[0])

    @pytest.fixture
    def second(self, driver, drivers, connect):
        return connect(drivers[1])


class TestRabbitMqOverSqlite(OverDatabase, OnSqlite, BrokerContracts):
    pass


@pytest.mark.release
class TestAllOfRabbitMqOverSqlite(
    OverDatabase,
    OnSqlite,
    CommonContracts,
    contract.ListsAllJobsContract,
    contract.KeepsTablesContract,
    contract.WritesRecordsWithinContract,
):
    pass


@pytest.mark.release
class TestAllOfRabbitMqOverPostgresql(
    OverDatabase,
    CommonContracts,
    contract.ListsAllJobsContract,
    contract.KeepsTablesContract,
    contract.WritesRecordsWithinContract,
):
    server = POSTGRESQL


@pytest.mark.release
class TestAllOfRabbitMqOverRedis(OnRedis, CommonContracts):
    @pytest.fixture
    def open_driver(self, redis_url, prefix, connect):
        def open_driver():
            durations = {"retry_after": self.lease, "remember_ids": self.remember_ids}
            driver = through_broker(RedisDriver)(
                redis_url, prefix=prefix, connection="redis", clock=self.clock, **durations
            )
            return connect(driver)

        return open_driver


@pytest.mark.release
class TestAllOfSqsOverSqlite(
    OverDatabase,
    OnSqlite,
    CommonContracts,
    contract.ListsAllJobsContract,
    contract.KeepsTablesContract,
    contract.WritesRecordsWithinContract,
):
    own_queues = staticmethod(own_sqs_queues)
