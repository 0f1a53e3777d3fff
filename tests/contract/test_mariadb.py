"""The database driver satisfies the contract on MariaDB and MySQL, with a test clock and the server's clock."""

import pytest

from tests.contract.on_databases import FullContract, OnDatabase
from tests.contract.store_clock import StoreClock, StoreClockForLocks, Timed, TimedLocks
from tests.support.databases import MARIADB


class TestMariadb(FullContract):
    server = MARIADB


@pytest.mark.ci
class TestMariadbInAnsiMode(FullContract):
    server = MARIADB
    url_query = "sql_mode=ANSI,STRICT_ALL_TABLES"


@pytest.mark.release
class TestMariadbWithStoreClock(StoreClock, OnDatabase, Timed):
    server = MARIADB


@pytest.mark.release
class TestMariadbLocksWithStoreClock(StoreClockForLocks, OnDatabase, TimedLocks):
    server = MARIADB
