"""Reusable test classes that check a driver against the driver contract.

To test a driver, write a test class that provides the fixtures below. Inherit from `Core` and from the contract class
for each capability that the driver implements::

    from flask_jobs.testing import contract

    class TestMyDriver(contract.Core, contract.RenewableContract, contract.PausableContract):
        @pytest.fixture
        def driver(self, store): ...

        @pytest.fixture
        def second(self, store): ...

        @pytest.fixture
        def advance(self, clock): ...

`Contract` describes the fixtures and settings that a test class can override. The suite fails if the driver has a
capability whose test class is not inherited.
"""

import pkgutil

import pytest

pytest.register_assert_rewrite(*(f"{__name__}.{module.name}" for module in pkgutil.iter_modules(__path__)))

from .batches import RunsBatchesContract  # noqa: E402 - pytest rewrites asserts only in modules that are imported later
from .chains import RunsChainsContract  # noqa: E402
from .failed_jobs import GroupsFailedJobsContract, SpreadsRetriesContract, StoresFailedJobsContract  # noqa: E402
from .inspecting import (  # noqa: E402
    InspectableContract,
    ListsAllJobsContract,
    ListsInOrderContract,
    MeasuresQueuesContract,
    RemembersEndsContract,
    TracksProgressContract,
)
from .leases import LeaseContract, RenewableContract  # noqa: E402
from .notes import KeepsNotesContract, KeepsSchedulesContract  # noqa: E402
from .operating import ClearableContract, PausableContract, PromotableContract  # noqa: E402
from .partitions import RunsPartitionsContract  # noqa: E402
from .popping import PopContract, RoomContract, WaitContract  # noqa: E402
from .pushing import PushContract  # noqa: E402
from .records import KeepsRecordsContract, WritesRecordsWithinContract  # noqa: E402
from .settling import HoldingContract, SettleContract  # noqa: E402
from .stores import InspectableStoreContract, KeepsLocksContract, StoreContract  # noqa: E402
from .support import CapabilityContract, Contract  # noqa: E402
from .transactions import CancelsWithinContract, KeepsTablesContract, TransactionalContract  # noqa: E402
from .unique_keys import HoldsKeysContract  # noqa: E402


class Core(
    CapabilityContract,
    PushContract,
    PopContract,
    RoomContract,
    SettleContract,
    LeaseContract,
    HoldingContract,
    WaitContract,
):
    """The tests that every driver must pass."""


__all__ = [
    "CancelsWithinContract",
    "ClearableContract",
    "Contract",
    "Core",
    "GroupsFailedJobsContract",
    "HoldsKeysContract",
    "InspectableContract",
    "InspectableStoreContract",
    "KeepsLocksContract",
    "KeepsNotesContract",
    "KeepsRecordsContract",
    "KeepsSchedulesContract",
    "KeepsTablesContract",
    "ListsAllJobsContract",
    "ListsInOrderContract",
    "MeasuresQueuesContract",
    "PausableContract",
    "PromotableContract",
    "RemembersEndsContract",
    "RenewableContract",
    "RunsBatchesContract",
    "RunsChainsContract",
    "RunsPartitionsContract",
    "SpreadsRetriesContract",
    "StoreContract",
    "StoresFailedJobsContract",
    "TracksProgressContract",
    "TransactionalContract",
    "WritesRecordsWithinContract",
]
