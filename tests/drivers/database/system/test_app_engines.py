"""The app's engine may connect differently than its URL suggests, and its transactions may use another schema."""

from contextlib import ExitStack

import psycopg
import pymysql
import pytest
import sqlalchemy as sa

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Room
from flask_jobs.drivers.database import DatabaseDriver, engine_beside
from flask_jobs.errors import ConfigurationError
from flask_jobs.testing.contract.batches import batch
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.unique_keys import keyed
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.faults.support import count, job

on_postgresql = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
on_mariadb = pytest.mark.parametrize("server", [MARIADB], ids=["mariadb"], indirect=True)


@pytest.fixture
def other_schema(engine):
    """An empty PostgreSQL schema, or a second, empty MariaDB database."""
    name = f"{engine.url.database}_elsewhere"
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE SCHEMA {name}")
    yield name
    with engine.begin() as connection:
        cascade = " CASCADE" if engine.dialect.name == "postgresql" else ""
        connection.exec_driver_sql(f"DROP SCHEMA {name}{cascade}")


@pytest.fixture
def driver_for():
    """A factory for drivers whose engine is derived from an app's engine."""
    with ExitStack() as closing:

        def open_(app_engine):
            closing.callback(app_engine.dispose)
            driver = DatabaseDriver(engine_beside(app_engine), app_engine=app_engine)
            closing.callback(driver.close)
            return driver

        yield open_


def with_connect_args(url, schema):
    return sa.create_engine(url, connect_args=connect_args_for(url, schema))


def with_do_connect_listener(url, schema):
    app_engine = sa.create_engine(url)
    sa.event.listen(app_engine, "do_connect", lambda *event: event[3].update(connect_args_for(url, schema)))
    return app_engine


def with_connect_listener(url, schema):
    change = f"SET search_path TO {schema}" if url.get_backend_name() == "postgresql" else f"USE {schema}"
    app_engine = sa.create_engine(url)
    sa.event.listen(app_engine, "connect", lambda connection, _: connection.cursor().execute(change))
    return app_engine


def with_creator(url, schema):
    params = url.translate_connect_args(username="user")
    if url.get_backend_name() == "postgresql":
        params["dbname"] = params.pop("database")
        return sa.create_engine(url, creator=lambda: psycopg.connect(**params, **connect_args_for(url, schema)))
    return sa.create_engine(url, creator=lambda: pymysql.connect(**{**params, **connect_args_for(url, schema)}))


def connect_args_for(url, schema):
    return {"options": f"-csearch_path={schema}"} if url.get_backend_name() == "postgresql" else {"database": schema}


@pytest.mark.parametrize(
    "make_engine", [with_connect_args, with_do_connect_listener, with_connect_listener, with_creator]
)
def test_the_driver_follows_the_app_engines_connection_settings_not_just_its_url(
    engine, other_schema, driver_for, make_engine
):
    app_engine = make_engine(engine.url, other_schema)
    driver = driver_for(app_engine)

    driver.prepare()
    driver.push([job(), job()])
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])

    assert driver.size("default").ready == 3
    assert count(driver, f"{other_schema}.flask_jobs") == 3
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM flask_jobs").scalar() == 0


def test_a_connect_listener_added_later_also_applies_to_the_driver(engine, other_schema, driver_for):
    app_engine = sa.create_engine(engine.url)
    driver = driver_for(app_engine)
    sa.event.listen(
        app_engine, "do_connect", lambda *event: event[3].update(connect_args_for(engine.url, other_schema))
    )

    driver.prepare()

    assert count(driver, f"{other_schema}.flask_jobs") == 0


def test_the_apps_checkout_listeners_do_not_apply_to_the_driver(engine, other_schema, driver_for):
    app_engine = sa.create_engine(engine.url)
    sa.event.listen(
        app_engine, "checkout", lambda connection, *_: connection.cursor().execute(use_schema_sql(engine, other_schema))
    )
    driver = driver_for(app_engine)

    driver.push([job()])

    assert driver.size("default").ready == 1


def use_schema_sql(engine, schema):
    return f"SET search_path TO {schema}" if engine.dialect.name == "postgresql" else f"USE {schema}"


@pytest.mark.parametrize("has_tables", [False, True])
def test_a_push_in_a_tenants_transaction_uses_the_shared_tables_and_leaves_the_schema_selected(
    engine, other_schema, app_engine, driver_for, has_tables
):
    if has_tables:
        driver_for(with_connect_args(engine.url, other_schema)).prepare()
    driver = driver_for(app_engine)
    where = "SELECT current_schema()" if engine.dialect.name == "postgresql" else "SELECT DATABASE()"

    with app_engine.connect() as connection:
        connection.exec_driver_sql(use_schema_sql(engine, other_schema))
        driver.push_within(connection, [job(), job(), keyed(), chain(), batch()])
        connection.commit()
        after = connection.exec_driver_sql(where).scalar()
        connection.invalidate()

    assert driver.size("default").ready == 7
    assert after == other_schema


@pytest.mark.parametrize("owns_engine", [True, False])
def test_the_apps_schema_translate_map_does_not_apply_to_job_tables(engine, other_schema, owns_engine):
    app_engine = sa.create_engine(engine.url, execution_options={"schema_translate_map": {None: other_schema}})
    own = engine_beside(app_engine) if owns_engine else app_engine
    driver = DatabaseDriver(own, app_engine=app_engine, owns_engine=owns_engine)

    driver.prepare()
    driver.push([job()])
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])

    assert driver.size("default").ready == 2
    assert not sa.inspect(engine).get_table_names(schema=other_schema)
    driver.close()
    app_engine.dispose()


def test_a_pool_of_one_connection_suffices_to_push_in_a_transaction(engine):
    app_engine = sa.create_engine(engine.url, pool_size=1, max_overflow=0, pool_timeout=1)
    driver = DatabaseDriver(app_engine, app_engine=app_engine, owns_engine=False)

    with app_engine.begin() as connection:
        driver.push_within(connection, [job(has_new_id=True)])

    assert driver.size("default").ready == 1
    driver.close()
    app_engine.dispose()


@on_mariadb
def test_the_apps_autocommit_setting_does_not_apply_to_the_driver(engine, driver_for):
    app_engine = sa.create_engine(engine.url, connect_args={"autocommit": True, "read_timeout": 3_600})
    driver = driver_for(app_engine)

    with pytest.raises(ZeroDivisionError):
        pause_and_fail(driver)

    assert count(driver, "flask_jobs_paused") == 0


def pause_and_fail(driver):
    with driver.writing() as transaction:
        transaction.run(driver.compile(sa.text("INSERT INTO flask_jobs_paused (queue) VALUES ('default')")), {})
        raise ZeroDivisionError


@on_postgresql
def test_jobs_can_be_pushed_in_a_transaction_that_uses_a_different_dbapi_driver(engine, driver_for):
    pytest.importorskip("pg8000")
    app_engine = sa.create_engine(engine.url.set(drivername="postgresql+pg8000"))
    driver = driver_for(app_engine)

    with app_engine.begin() as connection:
        results = driver.push_within(connection, [job(body='{"a": "50% \'x\'"}'), keyed(), chain(), batch()])
    popped = driver.pop(["default"], new_id(), Room(1)).reservations[0]

    assert all(result.stored for result in results)
    assert popped.envelope.body == '{"a": "50% \'x\'"}'


@on_postgresql
def test_connect_args_for_a_different_dbapi_driver_are_rejected_with_a_hint(engine):
    pytest.importorskip("pg8000")
    url = engine.url.set(drivername="postgresql+pg8000")
    secure = sa.create_engine(url, connect_args={"ssl_context": True, "timeout": 5})

    with pytest.raises(ConfigurationError, match=r"pg8000 .*\(ssl_context\).*'engine': create_engine"):
        engine_beside(secure)
