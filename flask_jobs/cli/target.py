"""The connection that a command works on, with the capabilities of its driver."""

from __future__ import annotations

import getpass
import os
import socket
from dataclasses import dataclass

import click

from ..app_state import AppState, current_state
from ..config import ConnectionSettings
from ..driver import (
    Clearable,
    Driver,
    Inspectable,
    KeepsLocks,
    KeepsNotes,
    KeepsSchedules,
    Pausable,
    RunsBatches,
    StoresFailedJobs,
)
from ..errors import CapabilityMissing, InvalidArgument
from ..operations.jobs.search import misspelt_queues, no_jobs_in
from ..operations.queues import Pause, read_pauses
from ..operations.records.heartbeats import SupervisorReport, is_served, read_roster
from ..operator_capabilities import Promotable
from ..store import Store
from .output import say

connection_option = click.option("--connection", metavar="NAME", help="Use this connection instead of JOBS_DEFAULT.")


@dataclass(frozen=True, slots=True)
class CommandTarget:
    """A connection of the current app. Methods raise `CapabilityMissing` if the driver lacks what they return."""

    state: AppState
    settings: ConnectionSettings
    driver: Driver

    @classmethod
    def of(cls, connection: str | None) -> CommandTarget:
        """Return the connection with this name, or the default connection. An unknown name is a usage error."""
        state = current_state()
        try:
            settings = state.connections.settings(connection)
        except InvalidArgument as error:
            raise click.BadParameter(str(error), param_hint="--connection") from None
        return cls(state, settings, state.connections.driver(settings.name))

    @property
    def name(self) -> str:
        """The name of the connection."""
        return self.settings.name

    @property
    def operator(self) -> str:
        """Who runs the command, for the log of actions: the login name and the host."""
        try:
            user = getpass.getuser()
        except (KeyError, OSError, ImportError):  # a container or Windows service may run as a user without a name
            user = str(os.getuid()) if hasattr(os, "getuid") else "unknown"
        return f"{user}@{socket.gethostname()}"

    def inspectable(self) -> Inspectable:
        """Return the driver, if it can show jobs."""
        if isinstance(self.driver, Inspectable):
            return self.driver
        raise self._cannot("show jobs")

    def failed_store(self) -> StoresFailedJobs:
        """Return the driver, if it keeps failed jobs."""
        if isinstance(self.driver, StoresFailedJobs):
            return self.driver
        raise self._cannot("keep failed jobs")

    def batches(self) -> RunsBatches:
        """Return the driver, if it runs batches."""
        if isinstance(self.driver, RunsBatches):
            return self.driver
        raise self._cannot("run batches")

    def clearable(self) -> Clearable:
        """Return the driver, if it can clear queues."""
        if isinstance(self.driver, Clearable):
            return self.driver
        raise self._cannot("clear queues")

    def pausable(self) -> Pausable:
        """Return the driver, if it can pause queues."""
        if isinstance(self.driver, Pausable):
            return self.driver
        raise self._cannot("pause queues")

    def promotable(self) -> Promotable:
        """Return the driver, if it can run delayed jobs at once."""
        if isinstance(self.driver, Promotable):
            return self.driver
        raise self._cannot("run delayed jobs at once")

    def schedules(self) -> KeepsSchedules:
        """Return the driver, if it keeps schedules."""
        if isinstance(self.driver, KeepsSchedules):
            return self.driver
        raise self._cannot("keep schedules")

    def store(self) -> Store:
        """Return the driver's store for locks and counts, which also carries restart requests."""
        if isinstance(self.driver, KeepsLocks):
            return self.driver.store
        raise self._cannot("tell workers to restart, because it has no store for such requests")

    def supervisors(self) -> list[SupervisorReport]:
        """What the supervisors of all hosts report, if the driver keeps that."""
        return read_roster(self.notes("tell who works"))

    def notes(self, purpose: str) -> KeepsNotes:
        """Return the driver, if it keeps notes. `purpose` is what the notes are needed for."""
        if isinstance(self.driver, KeepsNotes):
            return self.driver
        raise self._cannot(purpose)

    def pause_of(self, queue: str) -> Pause | None:
        """Return the pause of this queue, or None."""
        return read_pauses(self.driver).get(queue)

    def is_served(self, queue: str) -> bool | None:
        """Whether a living worker serves the queue. None if the driver has no store in which workers report."""
        return is_served(self.driver.store, queue) if isinstance(self.driver, KeepsLocks) else None

    def warn_of_misspelling(self, *queues: str | None) -> None:
        """Suggest the right name on stderr for each queue that is probably misspelt."""
        for queue, meant in self.misspelt(*queues).items():
            say(no_jobs_in(queue, meant), err=True)

    def misspelt(self, *queues: str | None) -> dict[str, str]:
        """The queues that hold no job, have no worker and are named like a known queue, each with that one."""
        return misspelt_queues(self.state, self.settings, self.driver, [*filter(None, queues)])

    def _cannot(self, what: str) -> CapabilityMissing:
        return CapabilityMissing(
            f"The connection {self.name!r} (driver {self.settings.driver!r}) cannot {what}. "
            "Choose another connection with --connection."
        )
