"""The commands of `flask jobs`. They parse the command line, call the drivers, and print the results."""

from __future__ import annotations

# Reads the directory and the environment of this process, before the application can change them.
from ..supervisor.spawn import command as command
from .group import jobs_cli

__all__ = ["jobs_cli"]
