"""Tells what an error of the app's database means, from its code or from where it was raised.

Messages depend on the client and on the server's language. A missing statement says nothing either, because the errors
of a commit and of fetching rows have none.
"""

from __future__ import annotations

from traceback import walk_tb
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlalchemy.exc import DBAPIError

Code = str | int
"""PostgreSQL's SQLSTATE, MySQL's error number, or the name of SQLite's result code."""

# The server is shutting down, or has ended the session. Not every client reports that as a lost connection.
_SESSION_ENDED = frozenset[Code]({"57P01", "57P02", "57P03", "57P05", 1053, 1927, 4031})

READ_ONLY = frozenset[Code]({"25006", 1036, 1290, 1792, 1836, 1874})
"""The server, or the transaction, does not accept writes."""

BLOCKED = frozenset[Code]({"55P03", "57014", "40P01", 1205, 1213, 1969, 3024, "SQLITE_BUSY", "SQLITE_LOCKED"})
"""A lock timeout, a statement timeout or a deadlock."""

MISSING_COLUMN = frozenset[Code]({"42703", 1054})
"""SQLite has no code of its own for this."""


def is_unreachable(error: DBAPIError) -> bool:
    """Whether a connection could not be opened, or was lost."""
    return error.connection_invalidated or find_code(error.orig) in _SESSION_ENDED or _was_connecting(error)


def may_be_missing_table(error: DBAPIError) -> bool:
    """Whether the error can mean that a table does not exist. SQLite has one code for every invalid statement."""
    return find_code(error.orig) in ("42P01", 1146, "SQLITE_ERROR")


def find_code(error: BaseException | None) -> Code | None:
    """Return the server's code for an error of a database client."""
    match getattr(error, "args", ()):
        case [int(number), *_]:  # MySQL's clients, whose SQLSTATE is less specific
            return number
        case [{"C": str(sqlstate)}, *_]:  # pg8000
            return sqlstate
    for name in ("sqlstate", "pgcode", "sqlite_errorname"):
        if isinstance(code := getattr(error, name, None), str):
            return code
    return None


def find_server(error: BaseException) -> str:
    """Return the host and port, or the file, of the engine that raised the error. It is empty if no engine did.

    The databases of one server share an address, because they also share its outages.
    """
    from sqlalchemy import Connection, Engine

    for frame, _ in reversed(list(walk_tb(error.__traceback__))):
        if isinstance(owner := frame.f_locals.get("self"), Connection | Engine):
            url = owner.engine.url
            if url.get_backend_name() == "sqlite":
                return url.database or ":memory:"
            query = url.normalized_query
            host = url.host or ",".join(query.get("host") or query.get("unix_socket") or ["localhost"])
            port = url.port or ",".join(query.get("port", ()))
            return f"{host}:{port}" if port else host
    return ""


def _was_connecting(error: DBAPIError) -> bool:
    """Whether the engine raised the error while it took a connection from its pool, which opens one if necessary."""
    return any(
        frame.f_code.co_qualname == "Engine.raw_connection" and frame.f_globals["__name__"].startswith("sqlalchemy.")
        for frame, _ in walk_tb(error.__traceback__)
    )


def was_executing(error: BaseException) -> bool:
    """Whether this error, such as a job's timeout, has interrupted a connection rather than the conversion of rows."""
    return any(frame.f_globals.get("__name__") == "sqlalchemy.engine.base" for frame, _ in walk_tb(error.__traceback__))
