"""Warns when the job that a task call has created is dropped unused, as Python does for a coroutine."""

from __future__ import annotations

import atexit
import sys
import warnings
import weakref
from typing import Any

from flask import current_app, has_app_context, has_request_context

from .job_scope import job_connection

unused: dict[int, weakref.ref[object]] = {}
"""The jobs that have yet to be used, by `id()`. Removing an entry cancels its warning."""


def warn_if_dropped(job: object, name: str) -> None:
    """Watch a job that the caller's caller has created. Tests may create jobs just to inspect them."""
    if (
        has_request_context()
        or job_connection.get()
        or (has_app_context() and (not current_app.testing or _is_command()))
    ):
        frame = sys._getframe(2)
        place = frame.f_code.co_filename, frame.f_lineno, frame.f_globals
        key = id(job)
        # If warnings are errors, Python prints the callback. A `partial` would show the module's globals.
        unused[key] = weakref.ref(job, lambda _: _warn(key, name, place))


def _is_command() -> bool:
    return sys.modules["click"].get_current_context(silent=True) is not None  # Flask has imported it


def _warn(key: int, name: str, place: tuple[str, int, dict[str, Any]]) -> None:
    unused.pop(key, None)
    file, line, module = place
    message = (
        f"{name}(...) created a job that was never dispatched. Write jobs.dispatch({name}(...)), or {name}.call(...) "
        "to run the function now."
    )
    registry = module.setdefault("__warningregistry__", {})
    warnings.warn_explicit(message, RuntimeWarning, file, line, module.get("__name__", file), registry)


atexit.register(unused.clear)  # a job that lives as long as the process was not dropped
