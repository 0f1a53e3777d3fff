"""Captures this program's command line, directory and environment, which new worker processes reuse."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path


def own_command_line(*words: str) -> Sequence[str] | None:
    """Return the command that reruns this program, or None if its arguments do not contain `words`."""
    arguments = sys.orig_argv[1:]
    if not arguments or arguments[0] == "-" or not _contains_in_order(sys.argv[1:], words):
        return None
    return [sys.executable, *arguments]


def _contains_in_order(arguments: Sequence[str], words: Sequence[str]) -> bool:
    rest = iter(arguments)
    return all(word in rest for word in words)


_directories: list[str] = []

with contextlib.suppress(OSError):  # if the directory was removed, workers start in the current one
    # Read when the commands are imported, before the application can change it.
    _directories.append(os.getcwd())


def initial_directory() -> str | None:
    """Return the directory in which this program was started, or None if it no longer exists."""
    return next((directory for directory in _directories if os.path.isdir(directory)), None)


def _read_environment() -> Mapping[str, str]:
    """Return the environment, restoring variables that the application removed or changed."""
    initial: dict[str, str] = {}
    with contextlib.suppress(OSError):  # only Linux keeps the initial environment
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        initial = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    return {**os.environ, **initial}


# Read on import, because setting the process title overwrites the kernel's copy of the environment.
INITIAL_ENVIRONMENT = _read_environment()
"""The environment in which this program was started."""
