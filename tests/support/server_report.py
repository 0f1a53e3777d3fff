"""A pytest plugin that reports how many tests ran on each server, based on the connections they used."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.pool import ConnectionPoolEntry

_used: set[str] = set()
_reasons: dict[str, str] = {}


def record_server_used(server: str) -> None:
    """Record that the current test used this server, given as its name and version."""
    _used.add(server)


def record_server_missing(server: str, why: str) -> None:
    """Record that this skip reason means the server is unavailable."""
    _reasons[why] = server


@sa.event.listens_for(sa.pool.Pool, "connect")
def _label_connection(connection: Any, entry: ConnectionPoolEntry) -> None:
    entry.info[_SERVER] = _describe_database(connection)


@sa.event.listens_for(sa.pool.Pool, "checkout")
def _record_checkout(_connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
    server = entry.info.get(_SERVER)
    if server is not None:
        record_server_used(server)


_SERVER = "tests.server"


def _describe_database(connection: Any) -> str | None:
    match type(connection).__module__.partition(".")[0]:
        case "sqlite3":
            return f"SQLite {sqlite3.sqlite_version}"
        case "psycopg":
            return f"PostgreSQL {_format_version(connection.info.server_version)} (psycopg)"
        case "psycopg2":
            return f"PostgreSQL {_format_version(connection.server_version)} (psycopg2)"
        case "pymysql":
            return _describe_mysql(str(connection.get_server_info()))
    return None


def _format_version(version: int) -> str:
    return f"{version // 10_000}.{version % 10_000}"


def _describe_mysql(info: str) -> str:
    parts = info.split("-")
    if "MariaDB" in parts:
        return f"MariaDB {parts[parts.index('MariaDB') - 1]}"
    return f"MySQL {parts[0]}"


KINDS = ("contract", "system", "others")


@dataclass
class Row:
    """The test outcomes on one server, counted by kind of test."""

    passed: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    skipped: Counter[str] = field(default_factory=Counter)

    def cells(self) -> list[str]:
        """Return the table cell for each kind of test."""
        return [self._cell(kind) for kind in KINDS]

    def _cell(self, kind: str) -> str:
        counts = {"": self.passed[kind], " failed": self.failed[kind], " skipped": self.skipped[kind]}
        return ", ".join(f"{count}{word}" for word, count in counts.items() if count) or "-"


class ServerReport:
    """Collects the servers used by each test from all test processes, and prints the summary."""

    def __init__(self) -> None:
        self._rows: dict[str, Row] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self) -> Iterator[None]:
        """Reset the set of used servers before each test."""
        _used.clear()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Iterator[None]:
        """Attach the servers to the report, which xdist sends from the worker to the controller."""
        report: Any = yield
        if report.when == "call" or not report.passed:
            report.servers = _relevant_servers(_used)
            report.missing = _reasons.get(_reason(report))
        return report

    def pytest_runtest_logreport(self, report: Any) -> None:
        """Count the test's outcome."""
        kind = _kind(report.nodeid)
        for server in getattr(report, "servers", ()):
            row = self._rows.setdefault(server, Row())
            {"passed": row.passed, "failed": row.failed, "skipped": row.skipped}[report.outcome][kind] += 1
        if getattr(report, "missing", None):
            self._rows.setdefault(f"{report.missing}: not there", Row()).skipped[kind] += 1

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print the table, if any test used a server."""
        if not self._rows:
            return
        terminalreporter.section("which tests ran where")
        lines = [["", *KINDS], *([server, *row.cells()] for server, row in sorted(self._rows.items()))]
        widths = [max(len(line[column]) for line in lines) for column in range(len(lines[0]))]
        for line in lines:
            first, *cells = zip(line, widths, strict=True)
            terminalreporter.write_line("  ".join([first[0].ljust(first[1]), *(text.rjust(to) for text, to in cells)]))


def _reason(report: Any) -> str:
    """Return why the test was skipped, or why it failed in CI, where skips are not allowed."""
    info = report.longrepr
    return str(info[2] if isinstance(info, tuple) else info).removeprefix("Skipped: ")


def _kind(nodeid: str) -> str:
    folders = nodeid.partition("::")[0].split("/")
    return next((kind for kind in KINDS if kind in folders), "others")


def _relevant_servers(used: set[str]) -> list[str]:
    """Omit SQLite unless it is the only server, because most tests store the app's own data in it."""
    others = [server for server in used if not server.startswith("SQLite")]
    return sorted(others or used)
