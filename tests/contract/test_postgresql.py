"""The database driver satisfies the contract on PostgreSQL: with psycopg, psycopg2, and the server's clock."""

import pytest

from flask_jobs.testing import contract
from tests.contract.on_databases import FullContract, OnDatabase
from tests.contract.store_clock import StoreClock, StoreClockForLocks, Timed, TimedLocks
from tests.support.databases import POSTGRESQL


class TestPostgresqlWithPsycopg(FullContract):
    server = POSTGRESQL
    python_driver = "postgresql+psycopg"


@pytest.mark.ci
class TestPostgresqlWithPsycopg2(FullContract):
    server = POSTGRESQL
    python_driver = "postgresql+psycopg2"


class TestPostgresqlWithoutNotify(OnDatabase, contract.WaitContract):
    server = POSTGRESQL
    notify = False


@pytest.mark.release
class TestPostgresqlWithStoreClock(StoreClock, OnDatabase, Timed):
    server = POSTGRESQL


@pytest.mark.release
class TestPostgresqlLocksWithStoreClock(StoreClockForLocks, OnDatabase, TimedLocks):
    server = POSTGRESQL
