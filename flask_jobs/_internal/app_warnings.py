"""Issues Python warnings at the line of the app or test that caused them."""

from __future__ import annotations

import sys
import traceback
import warnings

from ..errors import UnreliableTestWarning

_LIBRARIES = frozenset({"flask_jobs", "flask", "werkzeug", "blinker", "contextlib"})


def warn_test(message: str) -> None:
    """Issue an `UnreliableTestWarning`."""
    level = 1
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_globals.get("__name__", "").partition(".")[0] not in _LIBRARIES:
            break
        level += 1
    warnings.warn(message, UnreliableTestWarning, stacklevel=level)
