from __future__ import annotations

import socket
import sys
from typing import Any

import pytest

from flask_jobs.driver import KeepsLocks
from flask_jobs.worker import stopping


def mark(shop: Any, connection: str | None = None) -> int:
    """Return the restart mark that the connection's workers see."""
    with shop.driver(connection) as driver:
        assert isinstance(driver, KeepsLocks)
        return stopping.restart_mark(driver.store)


def test_restart_updates_the_marker_and_prints_what_will_happen(shop: Any) -> None:
    before = mark(shop)

    result = shop.invoke("restart")

    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout == (
        "Workers of connection database will stop after their current job; their process manager starts them again.\n"
        "If a long job delays that, the other workers keep running the old code until it is done.\n"
    )
    assert mark(shop) != before


def test_second_restart_is_seen_by_workers_that_saw_the_first(shop: Any) -> None:
    shop.invoke("restart")
    seen = mark(shop)

    result = shop.invoke("restart")

    assert result.exit_code == 0, result.stderr
    with shop.driver() as driver:
        assert stopping.is_restart_requested(driver.store, seen)


def test_restart_json_lists_the_notified_connections(shop: Any) -> None:
    assert shop.json("restart") == {
        "connection": "database",
        "asked": True,
        "connections": [{"connection": "database", "asked": True}],
    }


def two_databases(shop: Any, **settings: Any) -> None:
    url = f"sqlite:///{shop.folder}/reports.db"
    shop.config["JOBS_CONNECTIONS"] = {
        "database": {},
        "reports": {"driver": "database", "url": url, **settings},
        "sync": {},
    }


def test_restart_reaches_all_configured_connections(shop: Any) -> None:
    two_databases(shop)

    result = shop.invoke("restart")

    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout.startswith("Workers of 2 connections: database, reports will stop after their current job;")
    assert 0 not in (mark(shop), mark(shop, "reports"))


def test_restart_reaches_the_other_connections_if_one_store_is_unavailable(shop: Any) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        two_databases(shop, url=f"postgresql://x@127.0.0.1:{unused.getsockname()[1]}/x")

        result = shop.invoke("restart")

    assert result.exit_code == 1
    assert result.stderr.startswith("Error: The workers of connection reports were not asked to restart: ")
    assert result.stdout.startswith("Workers of connection database will stop after their current job;")
    assert mark(shop, "database") != 0


def test_restart_skips_a_connection_whose_client_is_not_installed(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "psycopg", None)
    monkeypatch.setitem(sys.modules, "psycopg2", None)
    two_databases(shop, url="postgresql://x@127.0.0.1/x")

    result = shop.invoke("restart")

    assert result.exit_code == 0
    assert "connection reports were not asked to restart: postgresql://x@127.0.0.1/x needs a package" in result.stderr
    assert mark(shop) != 0


def test_restart_reaches_only_the_named_connection(shop: Any) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"reports": {"driver": "database", "url": f"sqlite:///{shop.folder}/reports.db"}}

    document = shop.json("restart", "--connection", "reports")

    assert (document["connection"], document["asked"]) == ("reports", True)
    assert mark(shop, "reports") != 0
    assert mark(shop) == 0


def test_a_connection_without_a_store_cannot_restart_its_workers(shop: Any) -> None:
    result = shop.invoke("restart", "--connection", "sync")

    assert result.exit_code == 1
    assert "The connection 'sync' (driver 'sync') cannot tell workers to restart" in result.stderr


def test_an_unknown_connection_is_a_usage_error(shop: Any) -> None:
    result = shop.invoke("restart", "--connection", "redsi")

    assert result.exit_code == 2
    assert "no connection 'redsi'" in result.stderr
