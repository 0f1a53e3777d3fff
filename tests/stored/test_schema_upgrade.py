"""The schema of an earlier release is upgraded in place while that release's workers keep running."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from flask import Flask

from flask_jobs.driver.notes import Note
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, metadata, open_engine
from tests.stored.shop import create_app, db, jobs
from tests.stored.test_stored_jobs import EXAMPLES, flask

EXAMPLE = EXAMPLES[0]

CURRENT_TABLES = {table.name for table in metadata.sorted_tables}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A database with the tables and jobs of the first release."""
    run(tmp_path / "shop.db", (EXAMPLE / "sqlite.sql").read_text(encoding="utf-8"))
    return tmp_path / "shop.db"


@pytest.fixture
def shop(file: Path, tmp_path: Path) -> Iterator[Flask]:
    app = create_app(f"sqlite:///{file}", tmp_path / "ledger")
    with app.app_context():
        yield app
        jobs.driver().close()
        db.engine.dispose()


def run(file: Path, statements: str) -> None:
    with closing(sqlite3.connect(file)) as connection:
        connection.executescript(statements)


def schema_of(file: Path) -> set[tuple[str, str]]:
    """Return the columns and indexes as (table, name) pairs."""
    with closing(sqlite3.connect(file)) as connection:
        return {
            (table, name)
            for table in CURRENT_TABLES
            for pragma in ("table_info", "index_list")
            for _, name, *_ in connection.execute(f"PRAGMA {pragma}({table})")
        }


def test_init_db_upgrades_the_schema_without_breaking_old_workers(shop: Flask, file: Path) -> None:
    assert not {table for table, _ in schema_of(file)} >= CURRENT_TABLES

    flask(shop, "init-db")
    run(file, (EXAMPLE / "worker.sql").read_text(encoding="utf-8"))

    assert {table for table, _ in schema_of(file)} == CURRENT_TABLES
    assert jobs.driver().size("worker") == Sizes(delayed=1)
    assert jobs.driver().count_failed(queue="worker") == 1  # type: ignore[attr-defined]
    assert jobs.driver().size("default") == Sizes(ready=4, delayed=1)


def test_init_db_adds_a_missing_column_and_index_and_keeps_the_rows(shop: Flask, file: Path) -> None:
    flask(shop, "init-db")
    complete = schema_of(file)
    run(file, "ALTER TABLE flask_jobs DROP COLUMN progress; DROP INDEX ix_flask_jobs_failed_at")
    assert len(schema_of(file)) == len(complete) - 2

    flask(shop, "init-db")

    assert schema_of(file) == complete
    assert jobs.driver().size("default") == Sizes(ready=4, delayed=1)


def test_old_schema_is_readable_and_the_notes_table_is_created_on_first_write(file: Path) -> None:
    driver = DatabaseDriver(open_engine(f"sqlite:///{file}"))
    assert driver.size("default") == Sizes(ready=4, delayed=1)
    before = schema_of(file)

    driver.write_notes([Note("roster", "web-1", "{}", 60.0)])

    assert {table for table, _ in schema_of(file) - before} >= {"flask_jobs_notes"}
    assert [note.key for note in driver.notes("roster")] == ["web-1"]
    driver.close()
