"""Pages on an SQLite file that others keep locked, or that takes too long to read."""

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
    """Let another program keep everyone from the file, also those who only read."""
    shop.state.connections.close()  # SQLite gives an exclusive lock only if no other connection is open
    with closing(sqlite3.connect(shop.file, isolation_level=None)) as other, pytest.MonkeyPatch.context() as patch:
        patch.setattr(connections, "READING_SECONDS", 0.3)
        other.execute("PRAGMA locking_mode = EXCLUSIVE")
        other.execute("BEGIN EXCLUSIVE")
        yield


def test_a_locked_file_is_said_with_the_last_levels(ops: InProcessShop, browser: Browser) -> None:
    unknown = browser.open("workers")
    with locked(ops):
        fresh = browser.open("queues")
    shown = browser.open("queues")
    with locked(ops):
        away, document = browser.open("queues"), browser.open("queues?json")
    back = browser.open("queues")

    assert [page.status for page in (unknown, fresh, shown, away, document, back)] == [200, 503, 200, 503, 503, 200]
    assert "No earlier queue sizes are available." in fresh.text
    assert "stayed locked" in away.text
    assert "Queues as of" in away.text
    assert "default" in away.text
    assert '"queue": "default"' in document.html


def test_a_statement_that_takes_a_page_too_long_is_ended(ops: InProcessShop, browser: Browser) -> None:
    with closing(sqlite3.connect(ops.file)) as other:
        other.execute("ALTER TABLE flask_jobs RENAME TO all_jobs")
        other.execute(ENDLESS)

    page = browser.open("jobs")

    assert page.status == 503
    assert "timed out" in page.text
