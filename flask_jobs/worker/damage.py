"""Detects what jobs have done to their process that would make later jobs fail too, and that a new process cures."""

from __future__ import annotations

import errno
import os

from .._internal.portability import is_out_of_descriptors
from ..execution.frames import walk_errors


class DamageDetector:
    """Compares the process with its state when this object was created. Call it only after a failure."""

    def __init__(self) -> None:
        self._directory = _identify_directory()

    def find(self, error: BaseException | None) -> str | None:
        """Describe the damage, or return None. `error` is the failure that has prompted the check."""
        if is_out_of_descriptors() or _has_hit_descriptor_limit(error):
            return "it has run out of file descriptors. Look for a job that leaves files or sockets open"
        # If a deploy has deleted the directory in which the worker started, a new process could not even load the app.
        if _is_directory_deleted() and _identify_directory() != self._directory:
            return "a job has left it in a deleted directory. Use absolute paths instead of os.chdir()"
        return None


def _has_hit_descriptor_limit(error: BaseException | None) -> bool:
    """Whether the error was EMFILE. A job that needs many descriptors fails while others are still free."""
    return any(isinstance(each, OSError) and each.errno == errno.EMFILE for each in walk_errors([error]))


def _is_directory_deleted() -> bool:
    try:
        os.getcwd()
    except OSError as error:
        return error.errno == errno.ENOENT
    return False


def _identify_directory() -> tuple[int, int] | None:
    try:
        status = os.stat(os.curdir)
    except OSError:
        return None
    return status.st_dev, status.st_ino
