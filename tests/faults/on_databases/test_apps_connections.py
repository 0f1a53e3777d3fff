"""The app's engine may connect in another way than its URL says, and its transactions may use another schema."""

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
from tests.faults.support import count, job
from tests.support.databases import MARIADB, POSTGRESQL

on_postgresql = pytest.mark.parametrize("server", [POSTGRESQL], ids=["postgresql"], indirect=True)
on_mariadb = pytest.mark.parametrize("server", [MARIADB], ids=["mariadb"], indirect=True)


@pytest.fixture
def elsewhere(engine):
    """A schema of PostgreSQL's, or another database of MariaDB's, in which there are no tables yet."""
    name = f"{engine.url.database}_elsewhere"
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE SCHEMA {name}")
    yield name
    with engine.begin() as connection:
        cascade = " CASCADE" if engine.dialect.name == "postgresql" else ""
        connection.exec_driver_sql(f"DROP SCHEMA {name}{cascade}")


@pytest.fixture
def beside():
    """Makes drivers beside engines of an app's."""
    with ExitStack() as closing:

        def open_(app_engine):
            closing.callback(app_engine.dispose)
            driver = DatabaseDriver(engine_beside(app_engine), app_engine=app_engine)
            closing.callback(driver.close)
            return driver

        yield open_


def by_arguments(url, place):
    return sa.create_engine(url, connect_args=leading_to(url, place))


def by_a_listener_before_it_connects(url, place):
    app_engine = sa.create_engine(url)
    sa.event.listen(app_engine, "do_connect", lambda *given: given[3].update(leading_to(url, place)))
    return app_engine


def by_a_listener_once_it_is_connected(url, place):
    change = f"SET search_path TO {place}" if url.get_backend_name() == "postgresql" else f"USE {place}"
    app_engine = sa.create_engine(url)
    sa.event.listen(app_engine, "connect", lambda connection, _: connection.cursor().execute(change))
    return app_engine


def by_a_creator(url, place):
    given = url.translate_connect_args(username="user")
    if url.get_backend_name() == "postgresql":
        given["dbname"] = given.pop("database")
        return sa.create_engine(url, creator=lambda: psycopg.connect(**given, **leading_to(url, place)))
    return sa.create_engine(url, creator=lambda: pymysql.connect(**{**given, **leading_to(url, place)}))


def leading_to(url, place):
    return {"options": f"-csearch_path={place}"} if url.get_backend_name() == "postgresql" else {"database": place}


@pytest.mark.parametrize(
    "told", [by_arguments, by_a_listener_before_it_connects, by_a_listener_once_it_is_connected, by_a_creator]
)
def test_jobs_are_where_the_apps_engine_leads_and_not_where_its_url_does(engine, elsewhere, beside, told):
    app_engine = told(engine.url, elsewhere)
    driver = beside(app_engine)

    driver.prepare()
    driver.push([job(), job()])
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])

    assert driver.size("default").ready == 3
    assert count(driver, f"{elsewhere}.flask_jobs") == 3
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM flask_jobs").scalar() == 0


def test_who_listens_later_to_how_the_app_connects_is_heard_too(engine, elsewhere, beside):
    app_engine = sa.create_engine(engine.url)
    driver = beside(app_engine)
    sa.event.listen(app_engine, "do_connect", lambda *given: given[3].update(leading_to(engine.url, elsewhere)))

    driver.prepare()

    assert count(driver, f"{elsewhere}.flask_jobs") == 0


def test_what_an_app_sets_for_one_request_is_not_set_for_the_library(engine, elsewhere, beside):
    app_engine = sa.create_engine(engine.url)
    sa.event.listen(
        app_engine, "checkout", lambda connection, *_: connection.cursor().execute(going_to(engine, elsewhere))
    )
    driver = beside(app_engine)

    driver.push([job()])

    assert driver.size("default").ready == 1


def going_to(engine, place):
    return f"SET search_path TO {place}" if engine.dialect.name == "postgresql" else f"USE {place}"


@pytest.mark.parametrize("has_tables", [False, True])
def test_a_tenants_transaction_pushes_to_where_workers_look_and_stays_the_tenants(
    engine, elsewhere, app_engine, beside, has_tables
):
    if has_tables:
        beside(by_arguments(engine.url, elsewhere)).prepare()
    driver = beside(app_engine)
    where = "SELECT current_schema()" if engine.dialect.name == "postgresql" else "SELECT DATABASE()"

    with app_engine.connect() as connection:
        connection.exec_driver_sql(going_to(engine, elsewhere))
        driver.push_within(connection, [job(), job(), keyed(), chain(), batch()])
        connection.commit()
        after = connection.exec_driver_sql(where).scalar()
        connection.invalidate()

    assert driver.size("default").ready == 7
    assert after == elsewhere


@pytest.mark.parametrize("owns_engine", [True, False])
def test_a_schema_for_the_apps_own_tables_is_none_for_those_of_jobs(engine, elsewhere, owns_engine):
    app_engine = sa.create_engine(engine.url, execution_options={"schema_translate_map": {None: elsewhere}})
    own = engine_beside(app_engine) if owns_engine else app_engine
    driver = DatabaseDriver(own, app_engine=app_engine, owns_engine=owns_engine)

    driver.prepare()
    driver.push([job()])
    with app_engine.begin() as connection:
        driver.push_within(connection, [job()])

    assert driver.size("default").ready == 2
    assert not sa.inspect(engine).get_table_names(schema=elsewhere)
    driver.close()
    app_engine.dispose()


def test_a_pool_of_one_connection_is_enough_for_jobs_in_its_transaction(engine):
    given = sa.create_engine(engine.url, pool_size=1, max_overflow=0, pool_timeout=1)
    driver = DatabaseDriver(given, app_engine=given, owns_engine=False)

    with given.begin() as connection:
        driver.push_within(connection, [job(has_new_id=True)])

    assert driver.size("default").ready == 1
    driver.close()
    given.dispose()


@on_mariadb
def test_what_the_app_wants_of_its_transactions_is_not_wanted_of_the_librarys(engine, beside):
    app_engine = sa.create_engine(engine.url, connect_args={"autocommit": True, "read_timeout": 3_600})
    driver = beside(app_engine)

    with pytest.raises(ZeroDivisionError):
        pause_and_fail(driver)

    assert count(driver, "flask_jobs_paused") == 0


def pause_and_fail(driver):
    with driver.writing() as transaction:
        transaction.run(driver.compile(sa.text("INSERT INTO flask_jobs_paused (queue) VALUES ('default')")), {})
        raise ZeroDivisionError


@on_postgresql
def test_a_transaction_of_another_python_driver_takes_in_jobs(engine, beside):
    pytest.importorskip("pg8000")
    app_engine = sa.create_engine(engine.url.set(drivername="postgresql+pg8000"))
    driver = beside(app_engine)

    with app_engine.begin() as connection:
        answers = driver.push_within(connection, [job(body='{"a": "50% \'x\'"}'), keyed(), chain(), batch()])
    popped = driver.pop(["default"], new_id(), Room(1)).reservations[0]

    assert all(answer.stored for answer in answers)
    assert popped.envelope.body == '{"a": "50% \'x\'"}'


@on_postgresql
def test_what_another_python_driver_alone_can_do_is_refused_with_advice(engine):
    pytest.importorskip("pg8000")
    url = engine.url.set(drivername="postgresql+pg8000")
    secure = sa.create_engine(url, connect_args={"ssl_context": True, "timeout": 5})

    with pytest.raises(ConfigurationError, match=r"pg8000 .*\(ssl_context\).*'engine': create_engine"):
        engine_beside(secure)
