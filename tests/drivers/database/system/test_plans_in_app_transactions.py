"""Statements in the app's transaction use indexes regardless of statistics, and leave its settings unchanged."""

from dataclasses import replace

import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import After
from flask_jobs.drivers.database.schema import metadata
from flask_jobs.errors import StoreRefused
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.partitions import partitioned
from flask_jobs.testing.contract.support import pop_one
from flask_jobs.testing.contract.unique_keys import keyed
from tests.drivers.database.system.test_plans import fill
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.faults.support import job

on_postgresql = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)

SCANS = "SELECT relname, seq_scan FROM pg_stat_xact_user_tables"
SETTINGS = "SELECT name, setting FROM pg_settings"


def analyze(engine):
    verb = "VACUUM ANALYZE" if engine.dialect.name == "postgresql" else "ANALYZE TABLE"
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql(f"{verb} {', '.join(metadata.tables)}")


def read(connection, query):
    return dict(connection.exec_driver_sql(query).all())


def claim_record(driver):
    queue = new_id()
    driver.push([job(queue=queue)])
    return driver.claim_record(pop_one(driver, queue))


def run_every_operation(driver, connection, record):
    """Push and cancel each kind of job, and write the record."""
    held, expired = new_id(), new_id()
    singles = [job(), job(front=True), keyed(held), keyed(held), keyed(expired, seconds=0.0), keyed(expired)]
    singles += [partitioned(), job(due=After(60.0))]
    links, members = chain(2), batch(2)
    for packages in (*([one] for one in singles), [keyed(new_id()), keyed(held)], [links], [members], [batch(0)]):
        driver.push_within(connection, packages)
    for push in (*singles, links.links[0], *members.members):
        driver.cancel_within(connection, [push.envelope.id])
    driver.push_within(connection, singles[:1])
    assert driver.write_record_within(connection, record, "text", 60.0)


@on_postgresql
@pytest.mark.parametrize("client", ["psycopg", "psycopg2", "pg8000"])
@pytest.mark.parametrize("rows", [0, 3], ids=["empty", "tiny"])
def test_no_statement_scans_a_table_on_postgresql(engine, driver, client, rows):
    driver.push([job(due=After(60.0)) for _ in range(rows)])
    analyze(engine)
    app_engine = sa.create_engine(engine.url.set(drivername=f"postgresql+{client}"), poolclass=sa.NullPool)

    with app_engine.connect() as connection:
        # psycopg prepares a statement after five runs, and the server may keep a generic plan after five more.
        for _ in range(12 if client == "psycopg" else 1):
            record = claim_record(driver)
            before = read(connection, SCANS)
            run_every_operation(driver, connection, record)
            after = read(connection, SCANS)
            connection.commit()

            assert after == before


@pytest.mark.parametrize("server", [MARIADB], ids=["mariadb"], indirect=True)
@pytest.mark.parametrize("rows", [0, 3], ids=["empty", "tiny"])
def test_no_statement_scans_a_table_on_mariadb(engine, app_engine, driver, rows):
    driver.push([job(due=After(60.0)) for _ in range(rows)])
    analyze(engine)
    # MySQL plans each statement again, and rightly scans a table that is still empty.
    fill(driver, 1_000, 1_000)
    with app_engine.begin() as connection:
        connection.exec_driver_sql(
            "INSERT INTO flask_jobs_ended (id, at, until) SELECT id, 0, 0 FROM flask_jobs_failed"
        )
    record, scans = claim_record(driver), []

    def explain(connection, cursor, statement, parameters, context, executemany):
        if "flask_jobs" in statement and not executemany and not statement.startswith("SHOW"):
            cursor.execute(f"EXPLAIN {statement}", parameters)
            plan = [dict(zip((column[0] for column in cursor.description), row, strict=True)) for row in cursor]
            searched = [step for step in plan if step["select_type"] != "INSERT" and step["table"] in large]
            scans.extend(statement for step in searched if step["type"] in ("ALL", "index"))

    large = metadata.tables.keys() - {"flask_jobs_schema"}
    with app_engine.begin() as connection:
        sa.event.listen(connection, "before_cursor_execute", explain)
        run_every_operation(driver, connection, record)

    assert scans == []


@on_postgresql
@pytest.mark.parametrize(
    "own_setting", ["RESET enable_seqscan", "SET enable_seqscan = off", "SET LOCAL enable_bitmapscan = off"]
)
def test_the_apps_settings_are_unchanged_within_and_after_its_transaction(engine, driver, own_setting):
    app_engine = sa.create_engine(engine.url, poolclass=sa.NullPool)

    def settings_around(action):
        with app_engine.connect() as connection:
            connection.exec_driver_sql(own_setting)
            action(connection)
            within = read(connection, SETTINGS)
            connection.commit()
            return within, read(connection, SETTINGS)

    found = settings_around(lambda connection: run_every_operation(driver, connection, claim_record(driver)))

    assert found == settings_around(lambda connection: None)


@on_postgresql
def test_the_apps_settings_are_unchanged_after_a_server_error(app_engine, driver):
    push = job()
    too_long = replace(push, envelope=replace(push.envelope, name="x" * 200))

    with app_engine.begin() as connection:
        before = read(connection, SETTINGS)
        with pytest.raises(StoreRefused, match="too long"), connection.begin_nested():
            driver.push_within(connection, [too_long])

        assert read(connection, SETTINGS) == before


@on_postgresql
def test_the_apps_settings_are_unchanged_after_an_error_that_leaves_the_transaction_usable(app_engine, driver):
    def refuse_inserts(connection, cursor, statement, *_):
        if "INSERT" in statement:
            raise PermissionError

    with app_engine.begin() as connection:
        before = read(connection, SETTINGS)
        sa.event.listen(connection, "before_cursor_execute", refuse_inserts)
        with pytest.raises(PermissionError):
            driver.push_within(connection, [job()])

        assert read(connection, SETTINGS) == before


@pytest.mark.parametrize("amount", [1, 3])
def test_jobs_with_generated_ids_are_pushed_in_one_statement(app_engine, driver, amount):
    sent = []

    with app_engine.begin() as connection:
        sa.event.listen(connection, "before_cursor_execute", lambda *event: sent.append(event[2]))
        driver.push_within(connection, [replace(job(), has_new_id=True) for _ in range(amount)])

    assert len(sent) == 1
    assert driver.size("default").ready == amount
