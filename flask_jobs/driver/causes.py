"""Fingerprints failures, so that jobs that failed because of the same bug can be grouped."""

from __future__ import annotations

import hashlib
import re
from itertools import takewhile

from .envelope import ErrorRecord

_FRAME = re.compile(r'^[ |]*File "(?P<file>[^"\n]*)", line \d+, in (?P<function>.*)$', re.MULTILINE)

# Files outside the application: the standard library, installed packages and flask_jobs.
_FOREIGN = re.compile(r"^<|/lib/python3|/site-packages/|/dist-packages/|/flask_jobs/")

_PACKAGE = re.compile(r".*(?:-packages|/lib/python3[^/]*)/(\w+)")

# The separator between the tracebacks of chained exceptions.
_NEXT_ERROR = re.compile(r"^(?:The above exception was the direct cause|During handling of the above)", re.MULTILINE)

# The last line of a traceback, which follows its indented frames.
_ERROR_LINE = re.compile(r"^ .*\n(?P<type>[A-Za-z_][\w.<>]*)(?:: (?P<message>.*))?$", re.MULTILINE)

# The traceback of a member of an exception group, unless it is a group itself, and the margin of its lines.
_MEMBER = re.compile(r"^ +(?:\+-)?\+-+ \d+ -+\n((?: +\|.*\n)+)(?! +\+-\+| +\|)", re.MULTILINE)
_MARGIN = re.compile(r"^ +\| ?", re.MULTILINE)

# The line before the first member of a group, and the line that names a group.
_FIRST_MEMBER = re.compile(r"^ +\+-\+-+ 1 -+$", re.MULTILINE)
_GROUP_LINE = re.compile(r"^ +\| (?P<type>[A-Za-z_][\w.<>]*)(?:: (?P<message>.*))?$", re.MULTILINE)


def cause_of(name: str, error: ErrorRecord) -> str:
    """Return a 16-character fingerprint of the job name, the error type and the location in the code.

    Ignores the message, which may contain numbers, and the line number, which changes between releases.
    """
    return hashlib.sha256("\0".join([name, error.type, place_of(error)]).encode("utf-8", "replace")).hexdigest()[:16]


def place_of(error: ErrorRecord) -> str:
    """Return the innermost location in application code, such as ``payments.py, charge``, or an empty string.

    The directory is omitted, because its name may change with each deploy.
    """
    last = _NEXT_ERROR.split(_own_traceback(error))[-1]
    app_frames = [frame for frame in _FRAME.finditer(last) if not _FOREIGN.search(frame["file"])]
    return f"{app_frames[-1]['file'].rpartition('/')[2]}, {app_frames[-1]['function']}" if app_frames else ""


def innermost_of(error: ErrorRecord) -> ErrorRecord:
    """Return the error that began this chain of exceptions, with the first line of its message."""
    first, *later = _NEXT_ERROR.split(_own_traceback(error))
    if members := _members_in(first):  # the chain began with an exception group
        if (group := _find_group_subclass(first)) is not None:
            return ErrorRecord(group["type"], group["message"] or "", first)
        first = _NEXT_ERROR.split(members[0])[0]
    if (later or members) and (line := _ERROR_LINE.search(first)) is not None:
        return ErrorRecord(line["type"], line["message"] or "", first)
    return ErrorRecord(error.type, error.message.partition("\n")[0], error.traceback)


def library_of(error: ErrorRecord) -> str:
    """Return the package that application code was calling, such as ``smtplib``, or an empty string."""
    frames = list(_FRAME.finditer(_NEXT_ERROR.split(_own_traceback(error))[-1]))
    called = list(takewhile(lambda frame: _FOREIGN.search(frame["file"]), reversed(frames)))
    package = _PACKAGE.match(called[-1]["file"]) if called else None
    return "" if package is None else package[1]


def _own_traceback(error: ErrorRecord) -> str:
    """Return the error's traceback without the exception group, if any, that it was raised in."""
    for member in _members_in(_NEXT_ERROR.split(error.traceback)[-1]):
        line = _ERROR_LINE.search(_NEXT_ERROR.split(member)[-1])
        if line is not None and line["type"] == error.type.removeprefix("__main__."):
            return member
    return error.traceback


def _find_group_subclass(traceback: str) -> re.Match[str] | None:
    """Return the line that names the outermost group around the first member, unless all of them are built-in."""
    first_member = _MEMBER.search(traceback)
    headers = [] if first_member is None else _FIRST_MEMBER.split(traceback[: first_member.start()])
    lines = filter(None, map(_GROUP_LINE.search, headers))
    return next((line for line in lines if line["type"] not in ("ExceptionGroup", "BaseExceptionGroup")), None)


def _members_in(traceback: str) -> list[str]:
    return [_MARGIN.sub("", member) for member in _MEMBER.findall(traceback)]
