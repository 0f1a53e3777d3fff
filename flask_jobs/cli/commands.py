"""Imports the `flask jobs` commands lazily, so that workers start faster."""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from importlib import import_module

import click

_NAMES = {
    "admin": ("dispatch", "init-db", "restart"),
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
    "status": ("status",),
    "work": ("work",),
    "workers": ("stop", "workers"),
    "workflows": ("batches", "prune"),
}
"""Maps each module of this package to the commands it registers."""


class LazyCommands(MutableMapping[str, click.Command]):
    """A mapping of commands by name. The first access to a command imports the module that registers it."""

    def __init__(self) -> None:
        # A command that is not imported yet is represented by the name of its module.
        self._commands: dict[str, click.Command | str] = {
            name: module for module, names in _NAMES.items() for name in names
        }

    def __getitem__(self, name: str) -> click.Command:
        """Return the command."""
        command = self._commands[name]
        if isinstance(command, str):
            self._import(command)
            command = self._commands[name]
        assert not isinstance(command, str), f"{command}.py registers no command {name!r}"
        return command

    def __setitem__(self, name: str, command: click.Command) -> None:
        """Register the command."""
        self._commands[name] = command

    def __delitem__(self, name: str) -> None:
        """Remove the command."""
        del self._commands[name]

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names, without importing the commands."""
        return iter(self._commands)

    def __len__(self) -> int:
        """Return the number of commands."""
        return len(self._commands)

    def _import(self, module: str) -> None:
        before = dict(self._commands)
        import_module(f".{module}", __package__)
        # The import registers all of the module's commands. Preserve any replacements or removals made by the app.
        self._commands = {
            name: self._commands[name] if isinstance(command, str) else command for name, command in before.items()
        }
