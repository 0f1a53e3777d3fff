"""A worker enables the write-ahead log although the app is writing while it starts."""

import sqlite3
from contextlib import closing

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import DatabaseDriver, open_engine


@pytest.mark.parametrize(("attempts_blocked", "mode"), [(1, "wal"), (None, "delete")])
def test_wal_is_enabled_unless_the_file_stays_locked(tmp_path, caplog, attempts_blocked, mode):
    file, errors = tmp_path / "shop.db", []
    engine = open_engine(sa.make_url(f"sqlite:///{file}"))
    with closing(sqlite3.connect(file)) as app, closing(DatabaseDriver(engine)) as driver:
        app.execute("CREATE TABLE orders (id)")
        app.execute("INSERT INTO orders VALUES (1)")

        @sa.event.listens_for(engine, "handle_error")
        def commit_later(context):
            errors.append(context)
            if len(errors) == attempts_blocked:
                app.commit()

        sa.event.listen(engine, "checkin", lambda *_: errors and app.commit())  # creating tables needs the lock too

        driver.prepare()

        with engine.connect() as connection:
            assert connection.exec_driver_sql("PRAGMA journal_mode").scalar() == mode
    assert ("flask jobs init-db" in caplog.text) == (mode != "wal")


def test_the_log_shrinks_after_a_large_transaction(tmp_path):
    engine = open_engine(f"sqlite:///{tmp_path / 'jobs.db'}")
    with closing(DatabaseDriver(engine)) as driver:
        driver.prepare()
        with engine.connect() as connection:
            connection.exec_driver_sql("CREATE TABLE pictures AS SELECT zeroblob(20000000) AS data")
            connection.exec_driver_sql("INSERT INTO pictures VALUES ('')")

        assert (tmp_path / "jobs.db-wal").stat().st_size <= 16 * 1024 * 1024
