"""Listing and scanning lines reads a bounded number of rows, however long they are and whatever else is stored."""

import pytest
import sqlalchemy as sa

from flask_jobs.driver.envelope import After
from flask_jobs.drivers.database import DatabaseDriver
from flask_jobs.testing.contract.lines import line, push_in
from flask_jobs.testing.contract.support import pop, pop_ids, push
from tests.drivers.database.system.test_plans import analyze, job_statements, recording_engine
from tests.support.databases import empty

SIZE = 2_000


@pytest.fixture(autouse=True)
def _long_lines(driver, monkeypatch):
    monkeypatch.setattr("flask_jobs.drivers.database.waiting_groups._MAX_JOBS", 50)
    monkeypatch.setattr("flask_jobs.drivers.database.waiting_groups._MAX_COUNT", 100)
    for pause in ("PARTITION_SCAN_INTERVAL", "PARTITION_CHUNK_INTERVAL", "PAUSE_FACTOR"):
        monkeypatch.setattr(f"flask_jobs.drivers.database.driver.{pause}", 0)
    push(driver, SIZE, due=After(86_400))
    push_in(driver, line(1, customer=1), SIZE)
    push_in(driver, line(1, customer=2), 4)
    analyze(driver.engine)
    yield
    empty(driver.engine)
    analyze(driver.engine)


def count_rows_read(engine, statements):
    """Repeat the queries, and return how many rows and index entries the server has read for them."""
    with engine.connect() as connection:
        cursor = connection.connection.cursor()
        if engine.dialect.name == "postgresql":
            cursor.execute("SET LOCAL enable_seqscan = off")  # as the driver does
            counters = "SELECT 0, pg_stat_get_xact_tuples_returned(oid) FROM pg_class WHERE relname ~ 'flask_jobs'"
        else:
            counters = "SHOW SESSION STATUS LIKE 'Handler_read%'"

        def read_counters():
            cursor.execute(counters)
            return sum(int(count) for _, count in cursor.fetchall())

        before = read_counters()
        for text in job_statements(statements):
            cursor.execute(text)
        return read_counters() - before


@pytest.mark.parametrize("call", [DatabaseDriver.lines, lambda driver: pop(driver, "other")], ids=["listing", "scan"])
def test_maintenance_reads_neither_a_whole_line_nor_older_jobs(engine, call):
    recorded, statements = recording_engine(engine.url)
    driver = DatabaseDriver(recorded)
    driver.prepare()
    statements.clear()

    call(driver)
    read = count_rows_read(recorded, statements)
    driver.close()

    assert 0 < read < SIZE / 2


def test_a_long_line_is_counted_up_to_a_limit_and_hides_no_other(driver):
    assert [(each.waiting, each.has_more) for each in driver.lines()] == [(100, True), (3, False)]


def test_the_scan_repairs_a_line_behind_a_long_one(driver, open_driver):
    _, head = pop_ids(driver, amount=2)
    with driver.engine.begin() as connection:
        connection.execute(sa.text("DELETE FROM flask_jobs WHERE id = :id"), {"id": head})

    assert len(pop_ids(open_driver(), amount=3)) == 1
