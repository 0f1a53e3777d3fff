"""The database driver keeps the contract on MariaDB and MySQL, by a test clock and by the server's own."""

import pytest

from tests.contract.by_the_stores_clock import StoresClock, StoresClockForLocks, Timed, TimedLocks
from tests.contract.on_databases import AllOfTheContract, OnDatabase
from tests.support.databases import MARIADB


class TestMariadb(AllOfTheContract):
    server = MARIADB


@pytest.mark.slow
class TestMariadbByItsOwnClock(StoresClock, OnDatabase, Timed):
    server = MARIADB


@pytest.mark.slow
class TestMariadbLocksByItsOwnClock(StoresClockForLocks, OnDatabase, TimedLocks):
    server = MARIADB
