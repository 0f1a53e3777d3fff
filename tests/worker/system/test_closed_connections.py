"""No job fails because the server has closed a connection of the app's pool."""

import pytest
import sqlalchemy as sa

from flask_jobs import Skip, WithoutOverlapping, clock
from tests.support.apps import Order, Ship
from tests.support.clients import CLIENTS, with_client
from tests.support.databases import run_statements
from tests.support.proxy import proxy_to
from tests.support.stores import command, committed


@pytest.fixture(params=CLIENTS)
def url(request, databases):
    return with_client(databases.url(CLIENTS[request.param]), request.param)


@pytest.fixture
def proxy(url):
    with proxy_to(url.port or (5432 if url.get_backend_name() == "postgresql" else 3306), is_redis=False) as proxy:
        yield proxy


@pytest.fixture
def open_app(proxy, url, open_store):
    through_proxy = url.set(host="127.0.0.1", port=proxy.port).render_as_string(hide_password=False)
    # The test databases are serializable, and workers read rows in autocommit mode only at the default level.
    level = {"isolation_level": "READ COMMITTED"}
    return lambda **options: open_store(separate={}, url=through_proxy, SQLALCHEMY_ENGINE_OPTIONS=level | options)


@pytest.fixture
def idle(monkeypatch):
    """Stops the clock by which connections become idle, and returns a function that lets a minute pass."""

    class Clock:
        now = clock.monotonic()

        @classmethod
        def monotonic(cls):
            return cls.now

    monkeypatch.setattr("flask_jobs.worker.stale_connections.clock", Clock)
    return lambda: setattr(Clock, "now", Clock.now + 60)


def work(shop):
    shop.session.close()
    command(shop, "work", "--in-process", "--stop-when-empty")


def test_a_job_saves_after_working_for_longer_than_the_idle_timeout(open_app, proxy, idle):
    shop = open_app()

    @shop.jobs.task("render", max_attempts=1)
    def render(order):
        idle()
        proxy.drop_clients()
        order.state = "rendered"
        shop.session.commit()

    shop.jobs.dispatch(render(shop.add_order()))
    work(shop)

    assert committed(shop)[-1] == "rendered"


@pytest.mark.parametrize("url", ["psycopg", "psycopg2"], indirect=True)
def test_a_connection_is_replaced_although_a_pool_listener_has_left_a_transaction_open(open_app, proxy, idle):
    shop = open_app()

    def reset_role(connection, entry):
        with connection.cursor() as cursor:
            cursor.execute("RESET ROLE")

    @shop.jobs.task("render", max_attempts=1)
    def render():
        sa.event.listen(shop.engine, "checkin", reset_role)
        shop.session.scalar(sa.select(Order.id))
        shop.session.commit()
        sa.event.remove(shop.engine, "checkin", reset_role)
        idle()
        proxy.drop_clients()
        shop.add_order("rendered")

    shop.jobs.dispatch(render())
    work(shop)

    assert committed(shop) == ["rendered"]


def test_a_ping_leaves_no_transaction_that_would_swallow_an_autocommit_write(open_app, idle):
    shop = open_app()
    shop.add_order("first")

    @shop.jobs.task("audit", max_attempts=1)
    def audit(number):
        idle()
        with shop.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            connection.execute(sa.insert(Order).values(state=f"audit {number}"))
            connection.invalidate()  # resetting its isolation level would commit

    shop.jobs.dispatch_many(audit(number) for number in range(3))
    work(shop)

    assert committed(shop) == ["first", "audit 0", "audit 1", "audit 2"]


@pytest.mark.parametrize("url", ["pg8000", "pymysql"], indirect=True)
def test_a_ping_keeps_the_open_transaction_of_a_shared_connection(open_app, idle):
    shop = open_app(poolclass=sa.StaticPool)

    @shop.jobs.task("audit", max_attempts=1)
    def audit():
        shop.session.execute(sa.insert(Order).values(state="order"))
        idle()
        with shop.engine.begin() as connection:
            connection.execute(sa.insert(Order).values(state="audit"))
        shop.session.commit()

    shop.jobs.dispatch(audit())
    work(shop)

    assert committed(shop) == ["order", "audit"]


@pytest.mark.parametrize(("pre_ping", "is_idle", "pings"), [(False, False, 0), (False, True, 2), (True, True, 2)])
def test_only_an_idle_connection_is_pinged_and_only_once(open_app, idle, monkeypatch, pre_ping, is_idle, pings):
    shop, sent, counts = open_app(pool_pre_ping=pre_ping), [], []
    monkeypatch.setattr(shop.engine.dialect, "do_ping", lambda connection: sent.append(connection) or True)

    @shop.jobs.task("count")
    def count():
        if is_idle:
            idle()
        shop.session.scalar(sa.select(Order.id))
        counts.append(len(sent))

    shop.jobs.dispatch_many(count() for _ in range(3))
    work(shop)

    assert counts[2] - counts[0] == pings


@pytest.mark.parametrize("is_under_lock", [False, True])
def test_a_connection_that_is_lost_while_rows_are_read_costs_no_attempt(open_app, proxy, idle, is_under_lock):
    shop = open_app()
    cut = Skip.when(lambda job: proxy.drop_clients())
    ship = shop.jobs.task("locked", max_attempts=1, middleware=[cut, WithoutOverlapping()])(lambda order: None)
    order = shop.add_order()
    if not is_under_lock:
        shop.jobs.dispatch(shop.jobs.task("cut")(lambda order: proxy.drop_clients())(order))
    sent = shop.jobs.dispatch(ship(order))

    work(shop)

    stored = shop.driver().find(sent.id)
    assert "the app's database is unreachable" in stored.history[-1].reason
    assert stored.counters.attempts == 0


@pytest.mark.parametrize("url", ["psycopg", "psycopg2"], indirect=True)
def test_a_session_that_the_server_terminates_costs_the_next_job_no_attempt(open_app, url, idle):
    shop = open_app()

    @shop.jobs.task("terminate")
    def terminate(order):
        pid = shop.session.scalar(sa.func.pg_backend_pid())
        shop.session.commit()
        run_statements(url, f"SELECT pg_terminate_backend({pid}, 60000)")

    order = shop.add_order()
    _, sent = shop.jobs.dispatch_many([terminate(order), Ship(order)])
    work(shop)

    stored = shop.driver().find(sent.id)
    assert stored.counters.attempts == 0
    assert "the app's database is unreachable" in stored.history[-1].reason
