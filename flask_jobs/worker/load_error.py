"""Tells the supervisor why a worker process could not load the application."""

from __future__ import annotations

import os
import re
from contextlib import closing, suppress

from flask.cli import NoAppException

from ..config.urls import mask_password
from ..driver import history
from ..scoreboard.scoreboard import Scoreboard
from .process import VARIABLE, SupervisorHandle

_MAX_LENGTH = 250


def report_load_error(error: BaseException) -> None:
    """Write the error to the scoreboard, if this process is a supervised worker that has yet to load the app."""
    if VARIABLE not in os.environ:
        return
    with suppress(OSError, ValueError):  # the application may have closed the file
        handle = SupervisorHandle.parse(os.environ[VARIABLE])
        with closing(Scoreboard.open(handle.scoreboard, handle.threads)) as scoreboard:
            scoreboard.record_load_error(_summarize(error))


def _summarize(error: BaseException) -> str:
    # Flask wraps an ImportError in an error whose message is a whole traceback.
    if isinstance(error, NoAppException) and isinstance(error.__context__, ImportError):
        error = error.__context__
    record = history.describe(error)
    message = re.sub(r"://.*", lambda url: mask_password(url[0]), record.message)
    line = " ".join(f"{record.type.rpartition('.')[2]}: {message}".split())
    return line if len(line) <= _MAX_LENGTH else f"{line[: _MAX_LENGTH - 1]}…"
