"""A connection returns to the pool with no transaction open, and so holds no locks."""

from contextlib import closing

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import schema
from tests.support.databases import MARIADB, run_statements

on_mariadb = pytest.mark.parametrize("server", [MARIADB], ids=["mariadb"], indirect=True)


@on_mariadb
def test_the_check_of_grants_leaves_no_table_locked(driver):
    driver.find_missing_grants(with_history=True)

    run_statements(driver.engine.url, "LOCK TABLES flask_jobs WRITE", "UNLOCK TABLES")


@on_mariadb
def test_a_read_that_raises_leaves_no_table_locked(driver):
    with pytest.raises(IndexError), driver.reading() as transaction:
        transaction.rows(driver.compile(sa.select(schema.jobs.c.id)), {})[0]

    run_statements(driver.engine.url, "LOCK TABLES flask_jobs WRITE", "UNLOCK TABLES")


@pytest.mark.parametrize("is_cached", [True, False], ids=["cache", "pool"])
@pytest.mark.parametrize("is_file", [True, False], ids=["sqlite", "server"])
def test_the_suite_notices_an_open_transaction(open_driver, leaked_transactions, tmp_path, is_cached, is_file):
    driver = open_driver(f"sqlite:///{tmp_path}/jobs.db" if is_file else None)
    driver.prepare()

    with driver.checkout() if is_cached else closing(driver.engine.raw_connection()) as connection:
        driver.dialect.begin(connection)
        connection.cursor().execute("SELECT id FROM flask_jobs")

    assert len(leaked_transactions) == 1
    driver.close()
    leaked_transactions.clear()
