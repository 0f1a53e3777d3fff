"""Log functions that never raise, so that a broken log handler cannot harm a job."""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import traceback
from collections.abc import Mapping
from types import TracebackType

from .redaction import redact_error


def is_enabled(logger: logging.Logger, level: int) -> bool:
    """Whether the application's logging accepts this level from one of the library's loggers.

    By default, `dictConfig` and `fileConfig` disable every existing logger. Which loggers exist depends on import
    order, not on the application's intent, so the logger is re-enabled. Levels, filters and handlers are left
    unchanged.
    """
    logger.disabled = False
    return logger.isEnabledFor(level)


def exception(
    logger: logging.Logger,
    message: str,
    *args: object,
    level: int = logging.ERROR,
    fields: Mapping[str, object] | None = None,
) -> None:
    """Log the exception that is being handled, with its whole traceback and `fields` on the record.

    If a handler or filter raises, its traceback goes to stderr.
    """
    try:
        if is_enabled(logger, level):
            error = sys.exception()
            shown = None if error is None else redact_error(error)
            exc_info = None if shown is None else (type(shown), shown, shown.__traceback__)
            logger.log(level, message, *args, extra=fields, exc_info=exc_info, stacklevel=2)
    except Exception:  # the application's own handlers and filters may raise anything
        # A job may have closed stderr.
        with contextlib.suppress(Exception):
            if sys.stderr is not None:
                traceback.print_exc(file=sys.stderr)


def write(
    logger: logging.Logger,
    level: int,
    message: str,
    *args: object,
    fields: Mapping[str, object] | None = None,
    error: BaseException | None = None,
) -> None:
    """Log a line, with `fields` on its record and the traceback of `error`. Like `exception`, it never raises.

    Use this for application errors. As in stored tracebacks, the library's leading frames are omitted.
    """
    exc_info = None
    if error is not None:
        error = redact_error(error)
        exc_info = type(error), error, application_frames(error.__traceback__) or error.__traceback__
    try:
        if is_enabled(logger, level):
            logger.log(level, message, *args, extra=fields, exc_info=exc_info, stacklevel=2)
    except Exception:  # handlers and filters may raise anything
        exception(logger, "A log handler raised.")


_LIBRARY_FOLDERS = (
    os.path.join(os.path.dirname(os.path.dirname(__file__)), ""),
    os.path.join(os.path.dirname(os.__file__), "asyncio", ""),
)
"""The folders whose frames are stripped from the start of an application error's traceback."""


def application_frames(frames: TracebackType | None) -> TracebackType | None:
    """Return the traceback from the first frame in application code; None if there is none."""
    while frames is not None and frames.tb_frame.f_code.co_filename.startswith(_LIBRARY_FOLDERS):
        frames = frames.tb_next
    return frames


def needs_traceback(error: BaseException) -> bool:
    """Whether the traceback is worth logging. False if the library itself rejected a job, or if a worker died."""
    frames = error.__traceback__
    if type(error).__module__.startswith("flask_jobs."):
        frames = application_frames(frames)
    return frames is not None or error.__cause__ is not None
