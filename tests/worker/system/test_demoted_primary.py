"""After a read-only error, a worker replaces the app's pooled connections that cannot write, and only those."""

import threading
from contextlib import ExitStack, suppress

import pytest
import sqlalchemy as sa

from tests.support.apps import Order
from tests.support.clients import CLIENTS, POSTGRESQL_CLIENTS, with_client
from tests.support.stores import command, committed


@pytest.fixture(params=CLIENTS)
def url(request, databases):
    return with_client(databases.url(CLIENTS[request.param]), request.param)


@pytest.fixture(params=[False, True], ids=["own ping", "pre_ping"])
def shop(request, open_store, url):
    options = {"pool_pre_ping": request.param, "isolation_level": "READ COMMITTED"}
    return open_store(separate={}, url=url.render_as_string(hide_password=False), SQLALCHEMY_ENGINE_OPTIONS=options)


class Address:
    """Counts the engine's new connections, which are read-only while the address leads to a demoted primary."""

    def __init__(self, engine):
        self.is_demoted = False
        self.connections = 0
        is_postgresql = engine.dialect.name == "postgresql"
        self._demote = f"SET SESSION {'CHARACTERISTICS AS ' if is_postgresql else ''}TRANSACTION READ ONLY"
        engine.dispose()
        sa.event.listen(engine, "connect", self._on_connect)

    def _on_connect(self, connection, entry):
        self.connections += 1
        if self.is_demoted:
            connection.cursor().execute(self._demote)
            connection.commit()


def fill_pool(engine, size):
    with ExitStack() as stack:
        for _ in range(size):
            stack.enter_context(engine.connect())


def write(shop):
    shop.session.add(Order(state="paid"))
    shop.session.commit()


def work(shop, *options):
    shop.session.close()
    command(shop, "work", "--in-process", "--stop-when-empty", *options)


def test_one_refused_write_replaces_all_connections_to_the_demoted_primary(shop):
    address = Address(shop.engine)
    address.is_demoted = True
    fill_pool(shop.engine, 4)
    address.is_demoted = False
    pay = shop.jobs.task("pay", max_attempts=1)(lambda: write(shop))
    shop.jobs.dispatch_many(pay() for _ in range(9))

    work(shop)

    assert committed(shop) == ["paid"] * 8


def test_no_checkout_fails_while_the_address_still_leads_to_the_demoted_primary(shop):
    address = Address(shop.engine)
    address.is_demoted = True
    reads = []

    def write_and_read():
        for _ in range(10):
            with suppress(sa.exc.DBAPIError), shop.engine.begin() as connection:
                connection.execute(sa.insert(Order).values(state="paid"))
            with shop.engine.connect() as connection:
                reads.append(connection.scalar(sa.select(1)))

    @shop.jobs.task("pay", max_attempts=1)
    def pay():
        threads = [threading.Thread(target=write_and_read) for _ in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    shop.jobs.dispatch(pay())
    work(shop)

    assert reads == [1] * 30


def test_a_transaction_that_the_app_has_made_read_only_costs_no_connection(shop):
    address = Address(shop.engine)
    opened = []

    @shop.jobs.task("report", max_attempts=1)
    def report():
        shop.session.execute(sa.text("SET TRANSACTION READ ONLY"))
        with pytest.raises(sa.exc.DBAPIError):
            write(shop)
        shop.session.rollback()
        write(shop)
        opened.append(address.connections)

    fill_pool(shop.engine, 2)
    shop.jobs.dispatch_many(report() for _ in range(3))
    work(shop)

    assert opened == [2, 2, 2]
    assert committed(shop) == ["paid"] * 3


@pytest.mark.parametrize("url", POSTGRESQL_CLIENTS, indirect=True)
def test_a_shared_connection_keeps_its_transaction_after_a_read_only_savepoint(open_store, url):
    options = {"poolclass": sa.StaticPool}
    shop = open_store(separate={}, url=url.render_as_string(hide_password=False), SQLALCHEMY_ENGINE_OPTIONS=options)

    @shop.jobs.task("report", max_attempts=1)
    def report():
        shop.session.execute(sa.insert(Order).values(state="paid"))
        with suppress(sa.exc.DBAPIError), shop.session.begin_nested():
            shop.session.execute(sa.text("SET TRANSACTION READ ONLY"))
            shop.session.execute(sa.insert(Order).values(state="refused"))
        with shop.engine.begin():
            pass
        shop.session.commit()

    shop.jobs.dispatch(report())
    work(shop)

    assert committed(shop) == ["paid"]


def test_reads_from_a_replica_cost_no_connection(shop):
    address = Address(shop.engine)
    address.is_demoted = True
    opened = []

    @shop.jobs.task("report", max_attempts=1)
    def report():
        shop.session.scalar(sa.select(Order.id))
        opened.append(address.connections)

    fill_pool(shop.engine, 2)
    shop.jobs.dispatch_many(report() for _ in range(3))
    work(shop)

    assert opened == [2, 2, 2]
