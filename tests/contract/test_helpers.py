"""A driver's own tests can use the fixtures and helpers of the contract classes."""

import pytest

from flask_jobs.driver.envelope import Ack
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.testing import contract
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import pop_one
from flask_jobs.testing.contract.unique_keys import KEY, push_keyed


class TestHelpers:
    """Borrows the helpers, because a subclass would repeat the inherited tests."""

    keys = vars(contract.HoldsKeysContract)["keys"]
    chains = vars(contract.RunsChainsContract)["chains"]
    batches = vars(contract.RunsBatchesContract)["batches"]

    @pytest.fixture
    def driver(self):
        return MemoryDriver()

    def test_the_fixtures_for_keys_and_chains_are_the_driver(self, driver, keys, chains):
        holder, plan = push_keyed(driver), chain(2)
        driver.push_chain(plan)

        assert keys.holder(KEY.digest) == holder.envelope.id
        assert chains.chain(plan.id).total == 2

    def test_the_helpers_for_batches_report_progress_and_run_callbacks(self, driver, batches):
        helpers, plan = contract.RunsBatchesContract(), batch(1)
        batches.push_batch(plan)
        driver.settle([Ack(pop_one(driver))])

        assert helpers.stored(batches, plan).id == plan.id
        assert helpers.counts(batches, plan) == (0, 1, 0, 0)
        assert helpers.called_back(driver) == ["shop.then", "shop.finally"]
