"""The driver depends on no setting of the PostgreSQL server, its databases or its roles."""

from contextlib import ExitStack

import pytest
import sqlalchemy as sa

from flask_jobs.driver.envelope import Ack, At
from flask_jobs.drivers.database import DatabaseDriver, metadata
from flask_jobs.testing.contract.partitions import ids_of, run_all
from flask_jobs.testing.contract.support import pop_one
from tests.support.databases import POSTGRESQL
from tests.support.faults.support import job

pytestmark = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
with_each_client = pytest.mark.parametrize("client", ["psycopg", "psycopg2"])


def with_settings(url, client="psycopg", **settings):
    options = " ".join(f"-c{name}={value}" for name, value in settings.items())
    return url.set(drivername=f"postgresql+{client}").update_query_dict({"options": options})


@pytest.fixture(params=["own engine", "shared engine"])
def open_either_driver(request, open_driver):
    with ExitStack() as closing:

        def open_shared(url):
            shared = sa.create_engine(url)
            closing.callback(shared.dispose)
            return DatabaseDriver(shared, app_engine=shared, owns_engine=False)

        yield open_driver if request.param == "own engine" else open_shared


@with_each_client
def test_due_times_are_not_rounded(engine, open_either_driver, client):
    driver = open_either_driver(with_settings(engine.url, client, extra_float_digits=0))
    due = 4_102_444_800.1234565
    (pushed,) = driver.push([job(due=At(due))])

    assert driver.find(pushed.id).due == due


@with_each_client
def test_numbers_are_not_rounded_in_the_apps_transaction(engine, open_either_driver, client):
    url = with_settings(engine.url, client, extra_float_digits=-15)
    driver, app_engine = open_either_driver(url), sa.create_engine(url, poolclass=sa.NullPool)
    pushes = [job(front=True) for _ in range(13)]

    with app_engine.connect() as connection:
        for push in pushes:
            driver.push_within(connection, [push])
            connection.commit()
        setting = connection.exec_driver_sql("SHOW extra_float_digits").scalar()

    assert run_all(driver) == ids_of(pushes[::-1])
    assert setting == "-15"


@with_each_client
def test_queries_run_without_jit(engine, open_either_driver, client):
    driver = open_either_driver(with_settings(engine.url, client, jit="on"))
    show = driver.compile(sa.select(sa.func.current_setting(sa.bindparam("name", type_=sa.Text))))

    with driver.reading() as transaction:
        assert transaction.rows(show, {"name": "jit"}) == [("off",)]
    assert driver.read_autocommit(show, {"name": "jit"}) == [("off",)]


@with_each_client
def test_a_job_survives_unusual_output_and_parser_settings(engine, open_either_driver, client):
    settings = {"standard_conforming_strings": "off", "DateStyle": "ISO,DMY", "IntervalStyle": "iso_8601"}
    settings |= {"bytea_output": "escape", "quote_all_identifiers": "on", "array_nulls": "off"}
    driver = open_either_driver(with_settings(engine.url, client, **settings))
    body = r'{"path": "C:\\new\\\u00e9 \" 50%"}'
    driver.push([job(body=body), job(body=body)])

    reservation = pop_one(driver)

    assert reservation.envelope.body == body
    assert not driver.settle([Ack(reservation)]).stale


@pytest.fixture
def schemas(engine):
    """Two empty schemas, and a function that lists the tables of one."""
    with engine.connect() as connection:
        connection.exec_driver_sql('CREATE SCHEMA "Old"; CREATE SCHEMA newer')
    yield lambda name: set(sa.inspect(engine).get_table_names(schema=name))
    with engine.connect() as connection:
        connection.exec_driver_sql('DROP SCHEMA "Old", newer CASCADE')


@pytest.mark.parametrize("search_path", ['newer,"Old"', '"Old",public'], ids=["empty schema first", "other set last"])
def test_an_upgrade_creates_new_tables_in_the_same_schema_as_existing_tables(engine, open_driver, schemas, search_path):
    open_driver(with_settings(engine.url, search_path='"Old"')).create_tables()
    with engine.connect() as connection:
        connection.exec_driver_sql('DROP TABLE "Old".flask_jobs_records')

    open_driver(with_settings(engine.url, search_path=search_path)).create_tables()

    assert schemas("Old") == set(metadata.tables)
    assert schemas("newer") == set()
    assert schemas("public") >= set(metadata.tables)


def test_an_upgrade_moves_a_table_that_was_created_in_the_wrong_schema(engine, open_driver, schemas):
    open_driver(with_settings(engine.url, search_path='"Old"')).create_tables()
    with engine.connect() as connection:
        connection.exec_driver_sql('ALTER TABLE "Old".flask_jobs_records SET SCHEMA newer')
    driver = open_driver(with_settings(engine.url, search_path='newer,"Old"'))
    driver.push([job()])
    record = driver.claim_record(pop_one(driver))
    (problem,) = driver.problems()

    driver.create_tables()

    assert "flask jobs init-db" in problem
    assert schemas("Old") == set(metadata.tables)
    assert driver.find_record(record.job_id) == record
