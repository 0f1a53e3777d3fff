"""Statements that are not strings are classified by their SQL, on the app's engine and on any other."""

import psycopg.sql
import psycopg2.sql
import pytest
import sqlalchemy as sa

from tests.support.apps import Note, Ship
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.prefetching import prefetching_worker


def composed_with(module):
    return lambda text: module.SQL(text.replace("orders", "{}")).format(module.Identifier("orders"))


CLIENTS = {
    "psycopg": (POSTGRESQL, "postgresql+psycopg", composed_with(psycopg.sql)),
    "psycopg2": (POSTGRESQL, "postgresql+psycopg2", composed_with(psycopg2.sql)),
    "psycopg with bytes": (POSTGRESQL, "postgresql+psycopg", str.encode),
    "pymysql with bytes": (MARIADB, "mariadb+pymysql", str.encode),
}
NO_PARAMETERS = {"no_parameters": True}


@pytest.fixture(params=CLIENTS)
def client(request):
    return CLIENTS[request.param]


@pytest.fixture
def shop(open_shop, databases, client):
    server, name, _ = client
    shop = open_shop(url=databases.url(server).set(drivername=name).render_as_string(False))
    with shop.context():
        shop.driver().prepare()
        yield shop


@pytest.fixture
def execute(client):
    return lambda connection, text: connection.exec_driver_sql(client[2](text), execution_options=NO_PARAMETERS)


def test_only_a_write_defers_a_dispatch(shop, execute):
    statuses = []

    for text in ("SELECT count(*) FROM orders", "UPDATE orders SET state = 'paid'"):
        execute(shop.session.connection(), text)
        statuses.append(shop.jobs.dispatch(Note("mail")).status.value)
    shop.session.commit()

    assert statuses == ["pushed", "deferred"]


def test_a_failing_statement_raises_the_error_of_the_database(shop, execute):
    with pytest.raises(sa.exc.DBAPIError, match="no_such_column"):
        execute(shop.session.connection(), "UPDATE orders SET no_such_column = 1")


def test_a_write_on_another_engine_reaches_a_prefetched_row(shop, execute):
    other = sa.create_engine(shop.url, poolclass=sa.NullPool)

    @shop.jobs.task("write", max_attempts=1)
    def write(order):
        with other.begin() as connection:
            execute(connection, "UPDATE orders SET state = 'changed'")

    shop.jobs.dispatch_many([write(shop.add_order()), Ship(shop.add_order())])
    shop.session.rollback()
    with prefetching_worker(shop.app) as worker:
        worker.run_all()

    assert shop.noted == ["ship changed"]
