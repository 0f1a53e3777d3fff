"""Real errors of each database client before a job starts: which of them are outages, and which use an attempt."""

from contextlib import ExitStack, contextmanager

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from flask_jobs import Skip
from tests.support.clients import CLIENTS, POSTGRESQL_CLIENTS, with_client
from tests.support.databases import run_statements
from tests.support.processes import free_port

SERVER_CLIENTS = list(CLIENTS)
ALL_CLIENTS = ["sqlite", *CLIENTS]


@pytest.fixture
def url(client, databases, tmp_path):
    if client == "sqlite":
        return sa.make_url(f"sqlite:///{tmp_path}/other.db")
    return with_client(databases.url(CLIENTS[client]), client)


@contextmanager
def connect(url, **options):
    engine = sa.create_engine(url, **options)
    try:
        with engine.connect() as connection:
            yield connection
    finally:
        engine.dispose()


def run(*statements, commit=False):
    def provoke(url):
        with connect(url) as connection:
            for statement in statements:
                result = connection.exec_driver_sql(statement)
                if result.returns_rows:
                    result.all()
            if commit:
                connection.commit()

    return provoke


def refuse_connection(url):
    run("SELECT 1")(url.set(host="127.0.0.1", port=free_port()))


def miss_database(url):
    run("SELECT 1")(url.set(database=f"{url.database}/missing" if url.drivername == "sqlite" else "missing"))


def exhaust_pool(url):
    with connect(url, pool_size=1, max_overflow=0, pool_timeout=0) as connection:
        connection.engine.connect()


def end_own_session(url):
    is_postgresql = url.get_backend_name() == "postgresql"
    run("SELECT pg_terminate_backend(pg_backend_pid())" if is_postgresql else "KILL CONNECTION_ID()")(url)


def lose_session_before(action):
    def provoke(url):
        is_postgresql = url.get_backend_name() == "postgresql"
        with connect(url) as connection:
            number = connection.scalar(sa.func.pg_backend_pid() if is_postgresql else sa.func.connection_id())
            run_statements(url, f"SELECT pg_terminate_backend({number}, 60000)" if is_postgresql else f"KILL {number}")
            action(connection)

    return provoke


OUTAGES = {
    "refused connection": (refuse_connection, SERVER_CLIENTS),
    "missing database": (miss_database, ALL_CLIENTS),
    "exhausted pool": (exhaust_pool, ALL_CLIENTS),
    "session ended during a query": (end_own_session, SERVER_CLIENTS),
    "session ended before a query": (lose_session_before(lambda each: each.scalar(sa.select(1))), SERVER_CLIENTS),
    "session ended before a commit": (lose_session_before(sa.Connection.commit), SERVER_CLIENTS),
}

FAILING_TRIGGER = [
    "CREATE TEMPORARY TABLE checked (id integer)",
    "CREATE FUNCTION pg_temp.refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'too many clients'; END$$",
    """CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON checked DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION pg_temp.refuse()""",
    "INSERT INTO checked VALUES (1)",
]
DEFERRED_DUPLICATE = [
    "CREATE TEMPORARY TABLE checked (id integer UNIQUE DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO checked VALUES (1), (1)",
]
DUPLICATE = ["CREATE TEMPORARY TABLE checked (id integer UNIQUE)", "INSERT INTO checked VALUES (1), (1)"]
LATE_OVERFLOW = "SELECT abs(column1) FROM (VALUES (1), (2), (-9223372036854775807 - 1))"

OTHER_ERRORS = {
    "syntax error": (run("SELECT FROM WHERE"), ALL_CLIENTS),
    "duplicate key": (run(*DUPLICATE), ALL_CLIENTS),
    "duplicate key at the commit": (run(*DEFERRED_DUPLICATE, commit=True), POSTGRESQL_CLIENTS),
    "trigger that fails the commit": (run(*FAILING_TRIGGER, commit=True), POSTGRESQL_CLIENTS),
    "division by zero": (run("SELECT 1 / 0"), POSTGRESQL_CLIENTS),
    "infinite timestamp": (run("SELECT CAST('infinity' AS timestamp)"), ["psycopg"]),
    "text that is not UTF-8": (run("SELECT CAST(x'ff' AS TEXT)"), ["sqlite"]),
    "overflow in a later row": (run(LATE_OVERFLOW), ["sqlite"]),
    "invalid setting": (run("SET SESSION time_zone = 'nowhere'"), ["pymysql"]),
}


def for_each(errors):
    rows = [
        pytest.param(provoke, client, id=f"{name}-{client}")
        for name, (provoke, clients) in errors.items()
        for client in clients
    ]
    return pytest.mark.parametrize(("provoke", "client"), rows)


def work_after(provoke, url, jobs):
    guard = Skip.when(lambda job: provoke(url))
    jobs.dispatch(jobs.task("guarded", max_attempts=1, middleware=[guard])(lambda: None)())
    return jobs.work_one()


@for_each(OUTAGES)
def test_an_outage_uses_no_attempt(jobs, url, provoke):
    result = work_after(provoke, url, jobs)

    result.assert_released()
    assert result.settlement.counters.attempts == 0


@for_each(OTHER_ERRORS)
def test_any_other_error_uses_an_attempt(jobs, url, provoke):
    work_after(provoke, url, jobs).assert_failed_with(sa.exc.DBAPIError)


@pytest.mark.parametrize("client", ["psycopg"])
def test_a_row_that_the_client_cannot_convert_fails_its_job(open_store, url):
    shop = open_store(separate={}, url=url.render_as_string(hide_password=False))
    base = orm.declarative_base()

    @shop.jobs.model("licence")
    class Licence(base):
        __tablename__ = "licences"
        id = sa.Column(sa.Integer, primary_key=True)
        valid_until = sa.Column(sa.DateTime)

    with ExitStack() as stack:
        base.metadata.create_all(shop.engine)
        stack.callback(base.metadata.drop_all, shop.engine)
        shop.session.add(licence := Licence(valid_until="infinity"))
        shop.session.commit()
        shop.jobs.dispatch(shop.jobs.task("remind", max_attempts=1)(lambda licence: None)(licence))

        shop.jobs.work_one().assert_failed()
