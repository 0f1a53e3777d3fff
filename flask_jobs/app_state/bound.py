"""A connection together with its app and its driver."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypeVar

from ..config import ConnectionSettings
from ..driver import Clearable, Driver, Inspectable, KeepsSchedules, Pausable, RunsBatches, StoresFailedJobs
from ..errors import CapabilityMissing, JobsError
from ..events import JobEvents
from .locations import locate_store
from .state import AppState

D = TypeVar("D", bound=Driver)

# The operation that each capability enables, for error messages.
_PURPOSES: Mapping[type[Driver], str] = {
    Clearable: "clear queues",
    Inspectable: "show jobs",
    KeepsSchedules: "keep schedules",
    Pausable: "pause queues",
    RunsBatches: "run batches",
    StoresFailedJobs: "keep failed jobs",
}


@dataclass(frozen=True)
class BoundConnection:
    """A connection bound to its app and driver, for use by commands, dashboard pages and workers."""

    state: AppState
    settings: ConnectionSettings
    driver: Driver

    @property
    def name(self) -> str:
        """The name of the connection."""
        return self.settings.name

    @property
    def location(self) -> str:
        """The address of the connection's store, without its password."""
        return locate_store(self.state.config.store_of(self.settings), self.driver)

    @property
    def events(self) -> JobEvents:
        """The reporter that emits the connection's signals and log lines."""
        return self.state.events(self.name)

    def require(self, capability: type[D], purpose: str = "") -> D:
        """Return the driver if it has the capability. Otherwise raise an error that mentions `purpose`."""
        if isinstance(self.driver, capability):
            return self.driver
        purpose = purpose or _PURPOSES.get(capability, f"be used as {capability.__name__}")
        raise self._unsupported(f"The connection {self.name!r} (driver {self.settings.driver!r}) cannot {purpose}.")

    def _unsupported(self, message: str) -> JobsError:
        return CapabilityMissing(message)
