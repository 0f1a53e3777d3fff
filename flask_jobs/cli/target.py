"""The connection that a command operates on."""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any

import click

from ..app_state import BoundConnection, current_state
from ..errors import CapabilityMissing, InvalidArgument
from .output import json_option, say, show_json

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

    def report(self, document: Mapping[str, Any], *lines: str, as_json: bool) -> None:
        """Print a command's result: with `as_json` the document and the connection's name, and otherwise the lines."""
        if as_json:
            show_json({"connection": self.name, **document})
        else:
            for line in lines:
                say(line)

    def qualify(self, advice: str) -> str:
        """Add `--connection` to the advised commands that need it."""
        from ..operations.advice import qualify_advice  # deferred, so that worker processes start faster

        return qualify_advice(self, advice)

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


def with_target(command: Callable[..., None]) -> Callable[..., None]:
    """Add `--connection` and `--json` to a command, which receives them as `target` and `as_json`."""

    @connection_option
    @json_option
    @wraps(command)
    def run(*, connection: str | None, **options: Any) -> None:
        command(target=CommandTarget.of(connection), **options)

    return run
