"""The Redis driver satisfies the contract: with the local clock, with the server's clock, and on a Cluster."""

import datetime as dt
import secrets

import pytest
import redis
import time_machine

from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.testing import contract
from tests.contract.store_clock import (
    StoreClock,
    StoreClockForFullContract,
    StoreClockForLocks,
    Timed,
    TimedLocks,
)
from tests.support.servers import own_prefix, redis_cluster, redis_server, required_redis


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with redis_cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def full_server(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("full"), "--save", "", "--maxmemory", "1") as server:
        yield server


class OnRedis:
    clock = "local"

    def url_or_client(self, url):
        """Return the URL or client to pass to the driver."""
        return url

    @pytest.fixture
    def advance(self):
        with time_machine.travel(dt.datetime.now(dt.UTC), tick=True) as traveller:
            yield traveller.shift

    @pytest.fixture
    def redis_url(self):
        return required_redis()

    @pytest.fixture
    def prefix(self, redis_url):
        with own_prefix(redis_url) as prefix:
            yield prefix

    @pytest.fixture
    def open_driver(self, redis_url, prefix):
        opened = []

        def open_driver():
            driver = RedisDriver(
                self.url_or_client(redis_url),
                prefix=prefix,
                connection="redis",
                retry_after=self.lease,
                remember_ids=self.remember_ids,
                clock=self.clock,
            )
            opened.append(driver)
            return driver

        yield open_driver
        for driver in opened:
            driver.close()

    @pytest.fixture
    def driver(self, advance, open_driver):
        return open_driver()

    @pytest.fixture
    def second(self, driver, open_driver):
        return open_driver()


class FullContractOnRedis(
    OnRedis,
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
    contract.KeepsRecordsContract,
    contract.KeepsSchedulesContract,
    contract.MeasuresQueuesContract,
    contract.ListsInOrderContract,
    contract.RemembersEndsContract,
    contract.ClearableContract,
    contract.PausableContract,
    contract.PromotableContract,
    contract.SpreadsRetriesContract,
    contract.GroupsFailedJobsContract,
):
    """The full driver contract."""


class TestRedis(FullContractOnRedis):
    pass


@pytest.mark.ci
class TestRedisWithResp3(
    OnRedis,
    contract.RunsChainsContract,
    contract.RunsBatchesContract,
    contract.RunsPartitionsContract,
    contract.MeasuresQueuesContract,
    contract.ListsInOrderContract,
    contract.RemembersEndsContract,
    contract.SpreadsRetriesContract,
    contract.GroupsFailedJobsContract,
):
    """Some replies have a different shape in RESP3, the default of redis-py since version 8."""

    def url_or_client(self, url):
        return redis.Redis.from_url(url, protocol=3)


@pytest.mark.ci
class TestRedisStoreOutOfMemory(OnRedis, contract.StoreContract):
    """Locks, limits and tallies still work while the server rejects jobs, so workers can continue and free memory."""

    lease = 60.0
    remember_ids = 60.0

    @pytest.fixture
    def redis_url(self, full_server):
        return full_server.url

    @pytest.fixture
    def store(self, driver):
        return driver.store

    @pytest.fixture
    def other(self, second):
        return second.store


@pytest.mark.release
class TestRedisWithStoreClock(StoreClock, OnRedis, Timed):
    pass


@pytest.mark.release
class TestRedisLocksWithStoreClock(StoreClockForLocks, OnRedis, TimedLocks):
    pass


@pytest.mark.volume
class TestAllOfRedisWithStoreClock(StoreClockForFullContract, FullContractOnRedis):
    pass


@pytest.mark.release
class TestRedisCluster(FullContractOnRedis):
    @pytest.fixture
    def redis_url(self, cluster):
        return cluster[0].url.replace("redis://", "redis+cluster://")

    @pytest.fixture
    def prefix(self):
        return f"test-{secrets.token_hex(6)}"
