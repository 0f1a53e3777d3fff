"""The standalone memory store satisfies the contract."""

import datetime as dt

import pytest
import time_machine

from flask_jobs.drivers.memory.lock_backend import MemoryLockBackend
from flask_jobs.testing import contract


class TestMemoryStore(contract.StoreContract, contract.InspectableStoreContract):
    @pytest.fixture
    def advance(self):
        with time_machine.travel(dt.datetime.now(dt.UTC), tick=True) as traveller:
            yield traveller.shift

    @pytest.fixture
    def store(self, advance):
        return MemoryLockBackend()

    @pytest.fixture
    def other(self, store):
        return store
