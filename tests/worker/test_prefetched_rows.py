"""With `prefetch_rows`, one query loads the rows of a fetch, and no job sees an outdated row."""

import json
from contextlib import ExitStack
from types import SimpleNamespace
from unittest import mock

import pytest
import sqlalchemy as sa
from flask import g
from sqlalchemy.dialects import sqlite
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    column_property,
    make_transient_to_detached,
    mapped_column,
    relationship,
)

from flask_jobs import ModelNotFound, WithoutOverlapping
from flask_jobs.cli.pools import build_settings, plan_pools, select_pools
from flask_jobs.cli.target import CommandTarget
from flask_jobs.cli.work import work
from flask_jobs.worker import row_loader
from tests.support.apps import InProcessShop, Order, Ship, note
from tests.support.databases import POSTGRESQL
from tests.support.prefetching import prefetching_worker
from tests.support.proxy import proxy_to


@pytest.fixture(params=["directly", "through the session"])
def worker(shop, request):
    if request.param != "directly":
        sa.event.listen(shop.engine, "begin", lambda connection: None)
    with shop.context(), prefetching_worker(shop.app) as worker:
        yield worker


@pytest.fixture
def orders(shop, worker):
    return [shop.add_order() for _ in range(3)]


def count_loads(engine, table="orders"):
    """Return a list that grows with each query of the table."""
    queries = []

    @sa.event.listens_for(engine, "after_cursor_execute")
    def record(connection, cursor, statement, *rest):
        if statement.startswith("SELECT") and f"FROM {table}" in statement:
            queries.append(statement)

    return queries


def change_elsewhere(shop, order_id):
    """Change the order as another process does, unseen by this process's listeners."""
    raw = shop.engine.raw_connection()
    raw.cursor().execute(f"UPDATE orders SET state = 'changed' WHERE id = {order_id}")
    raw.commit()
    raw.close()


def test_one_query_loads_the_rows_of_all_jobs(shop, worker, orders):
    @shop.jobs.task("pay")
    def pay(order):
        assert not sa.inspect(order).session.in_transaction()
        order.state = "paid"
        shop.session.commit()

    shop.jobs.dispatch_many(map(pay, orders))
    loads = count_loads(shop.engine)

    for result in worker.run_all():
        result.assert_done()

    assert len(loads) == 1
    assert shop.rows("SELECT state FROM orders") == [("paid",)] * 3


@pytest.mark.parametrize(
    ("arguments", "setting", "expected"),
    [
        (["--queue", "default"], "auto", [False]),
        (["--queue", "default", "--threads", "2"], "auto", [True]),
        (["--queue", "default", "--processes", "1-2"], "auto", [True]),
        (["--queue", "default", "--threads", "2"], False, [False]),
        (["--queue", "default"], "true", [True]),
        ([], "auto", [False, True, True, True]),
    ],
)
def test_by_default_only_concurrent_pools_prefetch_rows(tmp_path, arguments, setting, expected):
    pools = {"sequential": {}, "threaded": {"threads": 2}, "balanced": {"processes": 2, "balance": True}}
    connections = {"database": {"prefetch_rows": setting}}
    shop = InProcessShop("flask_sqlalchemy", tmp_path, JOBS_POOLS=pools, JOBS_CONNECTIONS=connections)
    with shop.context(), work.make_context("work", ["--no-reload", *arguments]) as context:
        options, target = context.params, CommandTarget.of(None)
        planned = plan_pools(target, options, select_pools(work, options))

        of_workers = [build_settings(target, options | json.loads(pool.worker_options or "{}")) for pool in planned]

    shop.close()
    assert [settings.prefetch_rows for settings in of_workers] == expected


def test_a_row_is_read_after_its_job_is_reserved(shop, worker, orders):
    shop.jobs.dispatch_many(map(Ship, orders))
    worker.fetch()
    worker.run_next()
    shop.driver().recover(shop.rows("SELECT token FROM flask_jobs")[0][0])
    change_elsewhere(shop, 2)

    worker.run_all()

    assert shop.noted == ["ship new", "ship changed", "ship new"]


def test_a_row_that_has_waited_too_long_is_read_again(shop, worker, orders):
    shop.jobs.dispatch_many(map(Ship, orders))
    worker.fetch()
    worker.run_next()
    change_elsewhere(shop, 2)

    with mock.patch.object(row_loader, "MAX_AGE", 0):
        worker.run_next()

    assert shop.noted == ["ship new", "ship changed"]


def test_a_row_is_read_again_after_the_job_has_taken_its_lock(shop, worker, orders):
    locked = shop.jobs.task("locked", middleware=[WithoutOverlapping()])(lambda order: note(order.state))
    shop.jobs.dispatch_many(map(locked, orders))
    worker.fetch()
    worker.run_next()
    change_elsewhere(shop, 2)

    worker.run_next()

    assert shop.noted == ["new", "changed"]


def with_another_engine(session):
    engine = sa.create_engine(session.get_bind().url)
    with engine.begin() as connection:
        connection.execute(sa.update(Order).values(state="changed"))
    engine.dispose()


def with_another_session(session):
    with Session(session.get_bind()) as other:
        other.get(Order, 2).state = "changed"
        other.commit()


def from_a_flush_listener(session):
    def update_second(mapper, connection, row):
        connection.execute(sa.update(Order).where(Order.id == 2).values(state="changed"))

    sa.event.listen(Order, "before_update", update_second)
    try:
        session.get(Order, 1).state = "paid"
        session.flush()
    finally:
        sa.event.remove(Order, "before_update", update_second)


def upsert(session):
    statement = sqlite.insert(Order).on_conflict_do_update(index_elements=["id"], set_={"state": "changed"})
    session.execute(statement, [{"id": 2, "state": "changed"}])


def through_a_detached_copy(session):
    make_transient_to_detached(copy := Order(id="2"))
    session.add(copy)
    copy.state = "changed"


WRITES = {
    "key of another type": through_a_detached_copy,
    "flush": lambda session: setattr(session.get(Order, 2), "state", "changed"),
    "merge": lambda session: session.merge(Order(id=2, state="changed")),
    "update": lambda session: session.execute(sa.update(Order).where(Order.id == 2).values(state="changed")),
    "bulk update": lambda session: session.execute(sa.update(Order), [{"id": 2, "state": "changed"}]),
    "legacy bulk update": lambda session: session.bulk_update_mappings(Order, [{"id": 2, "state": "changed"}]),
    "text": lambda session: session.execute(sa.text("UPDATE orders SET state = 'changed'")),
    "driver sql without parameters": lambda session: session.connection().exec_driver_sql(
        "UPDATE orders SET state = 'changed' WHERE state LIKE '%'", execution_options={"no_parameters": True}
    ),
    "driver sql": lambda session: session.connection().exec_driver_sql("UPDATE orders SET state = 'changed'"),
    "replace": lambda session: session.execute(
        sa.insert(Order).prefix_with("OR REPLACE"), [{"id": 2, "state": "changed"}]
    ),
    "upsert": upsert,
    "flush listener": from_a_flush_listener,
    "another session": with_another_session,
    "another engine": with_another_engine,
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_row_reflects_what_an_earlier_job_wrote(shop, worker, orders, write):
    @shop.jobs.task("write")
    def first(order):
        write(shop.session)
        shop.session.commit()

    shop.jobs.dispatch_many([first(orders[0]), Ship(orders[1])])

    worker.run_all()

    assert shop.noted == ["ship changed"]


def test_a_row_that_was_read_between_a_write_and_its_commit_is_discarded(shop, worker, orders):
    shop.jobs.dispatch_many(map(Ship, orders[:2]))
    worker.fetch()
    with Session(shop.engine) as other_job:
        other_job.get(Order, 2).state = "changed"
        other_job.flush()
        with mock.patch.object(shop.driver(), "settle"):  # SQLite is locked
            worker.run_next()
        other_job.commit()

    worker.run_next()

    assert shop.noted == ["ship new", "ship changed"]


def test_jobs_with_the_same_row_get_separate_instances(shop, worker, orders):
    @shop.jobs.task("append")
    def append(order):
        order.state += "!"
        shop.session.commit()

    shop.jobs.dispatch_many(map(append, [orders[0], orders[1], orders[1], orders[0], orders[1]]))

    worker.run_all()

    assert shop.rows("SELECT state FROM orders") == [("new!!",), ("new!!!",), ("new",)]


@pytest.mark.parametrize("deleted", [0, 1])
@pytest.mark.parametrize("by_job", [False, True])
def test_only_the_job_whose_row_is_gone_fails(shop, worker, orders, deleted, by_job):
    @shop.jobs.task("delete")
    def delete(order):
        shop.session.delete(shop.session.get(Order, deleted + 1))
        shop.session.commit()

    shop.jobs.dispatch_many([*([delete(orders[2])] if by_job else []), *map(Ship, orders[:2])])
    if not by_job:
        shop.session.delete(orders[deleted])
        shop.session.commit()

    results = worker.run_all()[-2:]

    assert isinstance(results[deleted].error, ModelNotFound)
    results[1 - deleted].assert_done()


def test_each_job_loads_its_own_rows_if_the_shared_query_fails(shop, worker, orders):
    @sa.event.listens_for(shop.engine, "before_cursor_execute")
    def reject_shared_query(connection, cursor, statement, *rest):
        if "orders.id IN" in statement:
            raise RuntimeError("too many keys")

    shop.jobs.dispatch_many(map(Ship, orders))

    worker.run_all()

    assert shop.noted == ["ship new"] * 3


@pytest.mark.parametrize("options", [{"atomic": True}, {"prefetch": 1}], ids=str)
def test_atomic_jobs_and_jobs_without_prefetching_load_their_own_rows(shop, worker, orders, options):
    own = shop.jobs.task("own", **options)(lambda order: note(order.state))
    shop.jobs.dispatch_many([Ship(orders[0]), own(orders[1]), Ship(orders[2])])
    worker.fetch()
    worker.run_next()
    change_elsewhere(shop, 2)

    worker.run_next()

    assert shop.noted == ["ship new", "changed"]


def test_jobs_with_different_carried_values_do_not_share_a_query(shop, worker, orders):
    shop.jobs.carry("tenant", lambda: g.get("tenant"), lambda tenant: setattr(g, "tenant", tenant))
    for order, g.tenant in zip(orders, "aba", strict=True):
        shop.jobs.dispatch(Ship(order))
    loaded_for = []

    @sa.event.listens_for(shop.engine, "after_cursor_execute")
    def record(connection, cursor, statement, parameters, *rest):
        if "FROM orders" in statement:
            loaded_for.append((g.tenant, sorted(parameters)))

    worker.run_all()

    assert loaded_for == [("a", [1, 3]), ("b", [2])]


@pytest.mark.parametrize("event", ["load", "loaded_as_persistent"])
def test_a_load_listener_runs_once_in_the_session_of_each_job(shop, worker, orders, event):
    def count(*arguments):
        shop.session.info["loads"] = shop.session.info.get("loads", 0) + 1

    report = shop.jobs.task("report")(lambda order: note(shop.session.info.get("loads")))
    shop.jobs.dispatch_many(map(report, orders))
    target = Order if event == "load" else shop.session
    sa.event.listen(target, event, count)

    worker.run_all()

    sa.event.remove(target, event, count)
    assert shop.noted == [1, 1, 1]


@pytest.mark.parametrize("uses_add", [False, True])
def test_a_prefetched_row_is_attached_and_its_lost_changes_are_reported(shop, worker, orders, caplog, uses_add):
    @shop.jobs.task("careless")
    def careless(order):
        note((order in shop.session, sa.inspect(order).session.in_transaction()))
        shop.session.close()
        order.state = "paid"

    shop.jobs.dispatch_many(map(careless, orders))
    if uses_add:
        sa.event.listen(shop.session, "before_attach", lambda session, row: None)
    loads = count_loads(shop.engine)

    worker.run_all()

    assert len(loads) == 1
    assert shop.noted == [[True, False]] * 3
    assert caplog.text.count("the changed rows were detached") == 3


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    visits: Mapped[int] = mapped_column(default=0)


class Visit(Base):
    __tablename__ = "visits"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(sa.ForeignKey(Customer.id))
    customer: Mapped[Customer] = relationship(lazy="joined")


class Receipt(Base):
    __tablename__ = "receipts"
    id: Mapped[int] = mapped_column(primary_key=True)
    visits = column_property(sa.select(Customer.visits).scalar_subquery())


@pytest.mark.parametrize("model", [Visit, Receipt])
def test_rows_that_are_loaded_with_other_rows_are_not_shared(shop, worker, model):
    @shop.jobs.task("count")
    def count(row):
        note(row.customer.visits if model is Visit else row.visits)
        shop.session.get(Customer, 100).visits += 1
        shop.session.commit()

    Base.metadata.create_all(shop.engine)
    shop.jobs.model("row")(model)
    rows = [Visit(customer_id=100) if model is Visit else Receipt() for _ in range(3)]
    shop.session.add_all([Customer(id=100), *rows])
    shop.session.commit()
    shop.jobs.dispatch_many(map(count, rows))

    worker.run_all()

    assert shop.noted == [0, 1, 2]


@pytest.fixture(params=["psycopg", "psycopg2"])
def on_postgresql(request, databases, tmp_path):
    """An app whose orders are in PostgreSQL, behind a proxy, and whose jobs are in SQLite."""
    url = databases.url(POSTGRESQL)
    arguments = {"options": r"-c default_transaction_isolation=read\ committed"}
    arguments |= {"prepare_threshold": None} if request.param == "psycopg" else {}
    with ExitStack() as stack:
        proxy = stack.enter_context(proxy_to(url.port or 5432, is_redis=False))
        url = url.set(drivername=f"postgresql+{request.param}", host="127.0.0.1", port=proxy.port)
        shop = InProcessShop(
            "flask_sqlalchemy",
            tmp_path,
            url=url.render_as_string(hide_password=False),
            JOBS_CONNECTIONS={"database": {"url": f"sqlite:///{tmp_path / 'jobs.db'}"}},
            SQLALCHEMY_ENGINE_OPTIONS={"connect_args": arguments},
        )
        stack.callback(shop.close)
        stack.enter_context(shop.context())
        yield shop, proxy, stack.enter_context(prefetching_worker(shop.app))


@pytest.mark.parametrize(("jobs", "round_trips"), [(1, 4), (10, 31)])
def test_loading_rows_on_postgresql_takes_one_round_trip(on_postgresql, jobs, round_trips):
    shop, proxy, worker = on_postgresql

    @shop.jobs.task("pay")
    def pay(order):
        order.state = "paid"
        shop.session.commit()

    shop.jobs.dispatch_many(pay(shop.add_order()) for _ in range(jobs))
    shop.session.close()
    before = proxy.round_trips

    worker.run_all()

    assert proxy.round_trips - before == round_trips


def test_a_job_can_still_roll_back_after_its_rows_were_loaded_without_a_transaction(on_postgresql):
    shop, _, worker = on_postgresql

    @shop.jobs.task("undo")
    def undo(order):
        order.state = "paid"
        shop.session.flush()
        shop.session.rollback()
        note(order.state)

    shop.jobs.dispatch(undo(shop.add_order()))
    shop.session.close()

    worker.run_all()

    assert shop.noted == ["new"]


def test_the_statements_of_a_load_listener_run_in_a_transaction(on_postgresql):
    shop, _, worker = on_postgresql
    shop.jobs.dispatch(Ship(shop.add_order()))
    shop.session.close()

    def read_setting(row, context):
        context.session.execute(sa.text("SET LOCAL app.tenant = 'acme'"))
        note(context.session.scalar(sa.text("SELECT current_setting('app.tenant', true)")))

    sa.event.listen(Order, "load", read_setting)

    worker.run_all()

    sa.event.remove(Order, "load", read_setting)
    assert shop.noted == ["acme", "ship new"]


def dispatch_orders_whose_state_is_the_tenant(shop):
    shop.jobs.dispatch_many([Ship(shop.add_order()), Ship(shop.add_order())])
    # The view hides the table on the pool's only connection.
    view = "CREATE TEMP VIEW orders AS SELECT id, current_setting('app.tenant', true) AS state FROM orders"
    shop.session.execute(sa.text(view))
    shop.session.commit()


def test_a_setting_that_a_session_subclass_makes_for_the_transaction_applies_to_the_query(on_postgresql):
    shop, _, worker = on_postgresql
    dispatch_orders_whose_state_is_the_tenant(shop)

    def scalars(session, *arguments):
        session.execute(sa.text("SET LOCAL app.tenant = 'acme'"))
        return Session.scalars(session, *arguments)

    with mock.patch.object(type(shop.session()), "scalars", scalars):
        worker.run_all()

    assert shop.noted == ["ship acme"] * 2


@pytest.mark.parametrize(
    "event", ["after_begin", "do_orm_execute", "begin", "before_cursor_execute", "do_execute", "checkout"]
)
def test_a_setting_that_a_listener_makes_for_the_transaction_applies_to_the_query(on_postgresql, event):
    shop, _, worker = on_postgresql
    dispatch_orders_whose_state_is_the_tenant(shop)

    def set_tenant(raw):
        raw.cursor().execute("SET LOCAL app.tenant = 'acme'")

    target, listener = {
        "after_begin": (shop.session, lambda session, transaction, connection: set_tenant(connection.connection)),
        "do_orm_execute": (shop.session, lambda state: set_tenant(state.session.connection().connection)),
        "begin": (shop.engine, lambda connection: set_tenant(connection.connection)),
        "before_cursor_execute": (shop.engine, lambda connection, *rest: set_tenant(connection.connection)),
        "do_execute": (shop.engine, lambda cursor, *rest: set_tenant(cursor.connection)),
        "checkout": (shop.engine, lambda raw, entry, proxy: set_tenant(raw)),
    }[event]
    sa.event.listen(target, event, listener)

    worker.run_all()

    sa.event.remove(target, event, listener)
    assert shop.noted == ["ship acme"] * 2


HOLDERS = {
    "instance": (lambda order: order, lambda value: value),
    "list": (lambda order: [order], lambda value: value[0]),
    "object": (lambda order: SimpleNamespace(order=order), lambda value: value.order),
}


@pytest.mark.parametrize("holder", HOLDERS)
@pytest.mark.parametrize("is_argument", [False, True], ids=["unrelated row", "argument of another job"])
def test_a_job_can_change_an_instance_that_a_column_type_has_loaded(shop, worker, orders, holder, is_argument):
    wrap, unwrap = HOLDERS[holder]

    class OrderType(sa.TypeDecorator):
        impl = sa.Integer
        cache_ok = True

        def process_result_value(self, value, dialect):
            return wrap(shop.session.get(Order, value))

    @shop.jobs.model("receipt")
    class Receipt(sa.orm.declarative_base()):
        __tablename__ = "receipts"
        id = mapped_column(sa.Integer, primary_key=True)
        order = mapped_column(OrderType)

    @shop.jobs.task("pay")
    def pay(receipt, other_order):
        unwrap(receipt.order).state = "paid"
        shop.session.commit()

    Receipt.metadata.create_all(shop.engine)
    shop.session.add_all(receipts := [Receipt(order=order.id) for order in orders])
    shop.session.commit()
    shop.jobs.dispatch_many(map(pay, receipts, reversed(orders) if is_argument else [None] * 3))

    for result in worker.run_all():
        result.assert_done()

    assert shop.rows("SELECT state FROM orders") == [("paid",)] * 3
