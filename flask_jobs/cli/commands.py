"""Imports the `flask jobs` commands lazily, so that workers start faster."""

from __future__ import annotations

from collections import UserDict
from importlib import import_module
from typing import Any

import click

_NAMES = {
    "admin": ("dispatch", "init-db", "restart"),
    "alerts": ("test-alert",),
    "check": ("check",),
    "dashboard": ("dashboard",),
    "failed": ("failed", "flush", "forget", "retry"),
    "inspect": ("explain", "list", "show"),
    "locks": ("locks",),
    "log": ("log",),
    "push_again": ("push-again",),
    "queues": ("cancel", "clear", "pause", "resume", "run-now"),
    "retries": ("retries",),
    "schedules": ("schedules",),
    "serve": ("serve",),
    "status": ("status",),
    "work": ("work",),
    "workers": ("stop", "workers"),
    "workflows": ("batches", "prune"),
}
"""Maps each module of this package to the commands it registers."""

SECTIONS = {
    "Running jobs": ("work", "serve", "restart", "dispatch", "schedules"),
    "Monitoring": ("status", "dashboard", "workers", "list", "show", "explain", "batches", "locks", "log"),
    "Failed jobs": ("failed", "retry", "retries", "forget", "flush"),
    "Queued and running jobs": ("run-now", "cancel", "stop", "pause", "resume", "clear"),
    "Setup and maintenance": ("check", "test-alert", "init-db", "prune", "push-again"),
}
"""The commands by purpose, in the order of the help."""


class LazyCommands(UserDict[str, Any]):
    """A mapping of commands by name. The first access to a command imports the module that registers it."""

    def __init__(self) -> None:
        # A command that is not imported yet is represented by the name of its module.
        super().__init__({name: module for module, names in _NAMES.items() for name in names})

    def __getitem__(self, name: str) -> click.Command:
        """Return the command."""
        if isinstance(self.data[name], str):
            self._import(self.data[name])
        command: click.Command | str = self.data[name]
        assert not isinstance(command, str), f"{command}.py registers no command {name!r}"
        return command

    def _import(self, module: str) -> None:
        before = dict(self.data)
        import_module(f".{module}", __package__)
        # The import registers all of the module's commands. Preserve any replacements or removals made by the app.
        self.data = {name: self.data[name] if isinstance(command, str) else command for name, command in before.items()}
