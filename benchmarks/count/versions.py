"""Checks the prerequisites of a measurement, and finds the versions on which its readings depend."""

from __future__ import annotations

import importlib.metadata
import platform
import shutil
import subprocess
import sys
from collections.abc import Sequence

from ..contenders import SideError, version
from ..shop.sections import HUEY
from ..stores import STORES
from .readings import Row

LIBRARIES = ("flask", "werkzeug", "flask-sqlalchemy", "sqlalchemy", "psycopg", "redis", "hiredis")


def find_versions(rows: Sequence[Row]) -> dict[str, str]:
    """Return the versions of what the rows need. Raises `SideError` if a tool, a server or Huey is missing."""
    for tool in ("valgrind", "cc"):
        if not shutil.which(tool):
            raise SideError(f"Counting instructions needs `{tool}`, which is not on the PATH.")
    valgrind = subprocess.check_output(["valgrind", "--version"], text=True)
    versions = {
        "Python": sys.version,
        "platform": " ".join([platform.machine(), *platform.libc_ver()]),
        "valgrind": valgrind.strip().removeprefix("valgrind-"),
        **_find_server_versions(rows),
        **{library: importlib.metadata.version(library) for library in LIBRARIES},
    }
    if any(row.contender.library == HUEY.library for row in rows):
        versions |= _find_huey_versions()
    return versions


def _find_server_versions(rows: Sequence[Row]) -> dict[str, str]:
    needed = {"PostgreSQL", *(row.store for row in rows)}  # the orders are always in PostgreSQL
    versions = {}
    for store in (each for each in STORES if each.name in needed):
        if not (found := store.version()):
            variable = f"FLASK_JOBS_BENCH_{store.name.upper()}"
            raise SideError(f"{store.name} is unavailable. Start the server, or set {variable} to its URL.")
        versions[f"{store.name} server"] = found
    return versions


def _find_huey_versions() -> dict[str, str]:
    try:
        libraries = {f"{library} for Huey": version(library, HUEY.python) for library in LIBRARIES}
        return {"huey": version("huey", HUEY.python), **libraries}
    except SideError as error:
        raise SideError("Huey or a library that it needs is missing from .venv-bench. Run with --install.") from error
