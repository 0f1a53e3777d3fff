"""The cause of a failure: what failed jobs have in common that one change of the code would repair."""

from __future__ import annotations

import hashlib
import re

from .envelope import ErrorRecord

_FRAME = re.compile(r'^[ |]*File "(?P<file>[^"\n]*)", line \d+, in (?P<function>.*)$', re.MULTILINE)

# Files that do not belong to the application: Python, installed packages and this one.
_FOREIGN = re.compile(r"^<|/lib/python3|/site-packages/|/dist-packages/|/flask_jobs/")

# What stands between the traceback of an error and that of the error that it caused.
_NEXT_ERROR = re.compile(r"^(?:The above exception was the direct cause|During handling of the above)", re.MULTILINE)


def cause_of(name: str, error: ErrorRecord) -> str:
    """Return the same 16 characters for failures with the same job name, type of error and place in the code.

    The message does not count, because it may contain numbers, nor does the line, because each release moves it.
    """
    return hashlib.sha256("\0".join([name, error.type, place_of(error)]).encode("utf-8", "replace")).hexdigest()[:16]


def place_of(error: ErrorRecord) -> str:
    """Return the innermost place in the application's code, such as ``payments.py, charge``; empty if there is none.

    The folder is left out, because it may have another name after each deploy.
    """
    last = _NEXT_ERROR.split(error.traceback)[-1]
    own = [frame for frame in _FRAME.finditer(last) if not _FOREIGN.search(frame["file"])]
    return f"{own[-1]['file'].rpartition('/')[2]}, {own[-1]['function']}" if own else ""
