"""Clears the library's frames behind an error, so that the error and its job do not wait for the garbage collector.

An error refers to the frames of its traceback, and each frame to its caller's. Many of the library's frames have the
error or the attempt in a local variable, which closes a reference cycle around all the local variables of the job.
"""

from __future__ import annotations

import gc
import sys
import traceback
from collections.abc import Iterable, Iterator
from types import FrameType

from ..control import FailJob

# The library runs an async job in a task, which asyncio's frames refer to, and which refers to the error.
_PACKAGES = frozenset({"flask_jobs", "asyncio", "contextlib"})


def clear_library_frames(errors: Iterable[BaseException | None]) -> None:
    """Drop the local variables of the library's frames that these errors keep alive.

    The errors stay intact for whoever keeps them: their tracebacks, their causes and the variables of the app's frames.
    """
    for frame in _find_finished_frames(errors):
        if str(frame.f_globals.get("__name__")).partition(".")[0] in _PACKAGES:
            frame.clear()
            if sys.version_info < (3, 13):
                _ = frame.f_locals  # update the copy that a frame keeps once somebody has read it, as Sentry does


def walk_errors(errors: Iterable[BaseException | None]) -> Iterator[BaseException]:
    """Yield each of the errors once, with the errors that they wrap, were raised from or were raised during."""
    pending = list(errors)
    seen: set[int] = set()
    while pending:
        error = pending.pop()
        if error is None or id(error) in seen:
            continue
        seen.add(id(error))
        yield error
        pending += (error.__cause__, error.__context__)
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
        elif isinstance(error, FailJob):
            pending.append(error.error)


def _find_finished_frames(errors: Iterable[BaseException | None]) -> set[FrameType]:
    found: set[FrameType] = set()
    for error in walk_errors(errors):
        for frame, _ in traceback.walk_tb(error.__traceback__):
            caller: FrameType | None = frame
            while caller is not None and caller not in found and _has_finished(caller):
                found.add(caller)
                caller = caller.f_back
    return found


def _has_finished(frame: FrameType) -> bool:
    # CPython tracks a frame only once it has finished. Clearing a suspended one would close its generator or coroutine.
    return gc.is_tracked(frame)
