"""Finds the errno, HTTP status or SQLSTATE of an error. Unlike its message, these contain no user data.

An errno is part of the message. The other two are attributes, so they are stored as the last line of the traceback,
which every store and every version of the library keeps. The server of a failed database connection is stored on the
line before it.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterable

from .causes import innermost_of
from .envelope import ErrorRecord

_CODE = re.compile(r"HTTP [3-5][0-9]{2}|SQLSTATE [0-9A-Z]{5}")
_ERRNO = re.compile(r"\[Errno (-?[0-9]{1,5})\]")
_PREFIX = "Error code: "

_SERVER = re.compile(rf"\nNo connection to the database at (?P<server>.+)\n(?:{_PREFIX}.*\n)?\Z")

_ATTRIBUTES = {
    "response.status_code": "HTTP",  # requests, httpx
    "response.ResponseMetadata.HTTPStatusCode": "HTTP",  # botocore
    "status_code": "HTTP",
    "http_status": "HTTP",
    "status": "HTTP",  # urllib
    "sqlstate": "SQLSTATE",  # psycopg, PyMySQL
    "pgcode": "SQLSTATE",  # psycopg2
}


def format_code_line(errors: Iterable[BaseException]) -> str:
    """Return the line that stores the first HTTP status or SQLSTATE of these errors, or an empty string."""
    for error in errors:
        for path, kind in _ATTRIBUTES.items():
            if _CODE.fullmatch(code := f"{kind} {_read(error, path)}"):
                return f"{_PREFIX}{code}\n"
    return ""


def code_of(error: ErrorRecord) -> str:
    """Return a code such as ``HTTP 401`` or ``ENOSPC: No space left on device``, or an empty string."""
    if code := _CODE.fullmatch(error.traceback.rstrip().rpartition(f"\n{_PREFIX}")[2]):
        return code[0]
    if (found := _ERRNO.match(error.message) or _ERRNO.match(innermost_of(error).message)) is None:
        return ""
    number = int(found[1])
    return f"{errno.errorcode[number]}: {os.strerror(number)}" if number in errno.errorcode else f"errno {number}"


def add_database_server(traceback: str, server: str) -> str:
    """Return the traceback with the line that names the server of a failed connection, unless that is empty."""
    if not server:
        return traceback
    rest, _, last = traceback.rstrip("\n").rpartition("\n")
    line = f"No connection to the database at {server}"
    return f"{rest}\n{line}\n{last}\n" if last.startswith(_PREFIX) else f"{rest}\n{last}\n{line}\n"


def database_server_of(error: ErrorRecord) -> str:
    """Return the server to which a connection failed, or an empty string for any other error."""
    found = _SERVER.search(error.traceback)
    return "" if found is None else found["server"]


def _read(value: object, path: str) -> object:
    for name in path.split("."):
        if isinstance(value, dict):
            value = value.get(name)
        elif name in dir(value):  # avoids `__getattr__`, where a replayed error reports a missing attribute
            value = getattr(value, name, None)
        else:
            return None
    return value
