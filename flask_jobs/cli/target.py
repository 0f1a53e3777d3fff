"""The connection that a command operates on."""

from __future__ import annotations

import getpass
import os
import socket

import click

from ..app_state import BoundConnection, current_state
from ..errors import CapabilityMissing, InvalidArgument
from .output import say

connection_option = click.option("--connection", metavar="NAME", help="Use this connection instead of JOBS_DEFAULT.")


class CommandTarget(BoundConnection):
    """The connection that `--connection` selects."""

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
    def operator(self) -> str:
        """The user running the command, as ``login@host``, for the audit log."""
        try:
            user = getpass.getuser()
        except (KeyError, OSError, ImportError):  # a container or Windows service may run as a user without a name
            user = str(os.getuid()) if hasattr(os, "getuid") else "unknown"
        return f"{user}@{socket.gethostname()}"

    def warn_of_misspelling(self, *queues: str | None) -> None:
        """Print a suggested correction on stderr for each queue name that is probably misspelt."""
        from ..operations.jobs.search import queue_typo_hint  # deferred, so that worker processes start faster

        for queue, suggestion in self.misspelt(*queues).items():
            say(queue_typo_hint(queue, suggestion), err=True)

    def misspelt(self, *queues: str | None) -> dict[str, str]:
        """Map likely misspelt queue names to suggestions. Only queues without jobs or workers are checked."""
        from ..operations.jobs.search import misspelt_queues

        return misspelt_queues(self, [*filter(None, queues)])

    def _unsupported(self, message: str) -> CapabilityMissing:
        return CapabilityMissing(f"{message} Choose another connection with --connection.")
