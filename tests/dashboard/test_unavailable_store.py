"""Dashboard pages when the SQLite file is locked or too slow to read."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from flask_jobs.drivers import connections
from tests.support.apps import InProcessShop

from .conftest import Browser

ENDLESS = """
CREATE VIEW flask_jobs AS
WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers)
SELECT jobs.* FROM all_jobs AS jobs, numbers
"""


@contextmanager
def locked(shop: InProcessShop) -> Iterator[None]:
    """Lock the file from another connection, blocking readers as well as writers."""
    shop.state.connections.close()  # SQLite grants an exclusive lock only if no other connection is open
    with closing(sqlite3.connect(shop.file, isolation_level=None)) as other, pytest.MonkeyPatch.context() as patch:
        patch.setattr(connections, "READ_TIMEOUT", 0.3)
        other.execute("PRAGMA locking_mode = EXCLUSIVE")
        other.execute("BEGIN EXCLUSIVE")
        yield


def test_locked_database_returns_503_with_the_last_known_queue_sizes(ops: InProcessShop, browser: Browser) -> None:
    unknown = browser.open("workers")
    with locked(ops):
        fresh = browser.open("queues")
    shown = browser.open("queues")
    with locked(ops):
        unavailable, document = browser.open("queues"), browser.open("queues?json")
    recovered = browser.open("queues")

    assert [page.status for page in (unknown, fresh, shown, unavailable, document, recovered)] == [
        200,
        503,
        200,
        503,
        503,
        200,
    ]
    assert "No earlier queue sizes are available." in fresh.text
    assert "stayed locked" in unavailable.text
    assert "Queues as of" in unavailable.text
    assert "default" in unavailable.text
    assert '"queue": "default"' in document.html


def test_slow_query_times_out_with_503(ops: InProcessShop, browser: Browser) -> None:
    with closing(sqlite3.connect(ops.file)) as other:
        other.execute("ALTER TABLE flask_jobs RENAME TO all_jobs")
        other.execute(ENDLESS)

    page = browser.open("jobs")

    assert page.status == 503
    assert "timed out" in page.text
