"""The `flask jobs` commands. They parse the command line, call the drivers and print the results."""

from __future__ import annotations

from typing import TYPE_CHECKING

# This import captures the working directory and environment before the application can change them.
from ..supervisor.spawn import command as command
from . import app_commands, group

if TYPE_CHECKING:
    from .group import jobs_cli
else:

    def __getattr__(name: str) -> object:
        # Flask reads this attribute just before it overwrites a custom script's `jobs` command. This is the only
        # opportunity to save that command.
        if name != "jobs_cli":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        app_commands.remember_script_command(group.jobs_cli)
        return group.jobs_cli


__all__ = ["jobs_cli"]
