"""Row arguments belong to the job's session and do not keep a transaction open while the job runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from flask import Flask, appcontext_pushed

from flask_jobs import Job, Middleware
from tests.support.apps import Draft, InProcessShop, Order, note


class Pack(Job):
    """Reads its rows, records whether a transaction is open, and saves one row."""

    def __init__(self, order: Order, others: Sequence[Order]) -> None:
        self.order = order
        self.others = list(others)

    def middleware(self) -> Sequence[Middleware]:
        return [Reading()]

    def handle(self) -> None:
        states = [order.state for order in (self.order, *self.others)]
        note(f"{' '.join(states)}, {'in' if is_in_transaction(self.order) else 'no'} transaction")
        self.order.state = "packed"
        session_of(self.order).commit()

    def failed(self, error: BaseException) -> None:
        note(f"failed, {'in' if is_in_transaction(self.order) else 'no'} transaction")


class Reading:
    """A middleware that reads a row."""

    def handle(self, job: Pack, call_next: Callable[[], None]) -> None:
        if job.order.state == "lost":
            raise ValueError("lost")
        call_next()


def session_of(row: Order) -> sa.orm.Session:
    session = sa.orm.object_session(row)
    assert session is not None
    return session


def is_in_transaction(row: Order) -> bool:
    return session_of(row).in_transaction()


@pytest.fixture
def shop(each_shop: InProcessShop) -> InProcessShop:
    each_shop.jobs.register("pack")(Pack)
    return each_shop


def test_job_gets_its_rows_outside_a_transaction_and_can_save_them(shop: InProcessShop) -> None:
    orders = [shop.add_order(state) for state in ("new", "old", "paid")]
    shop.jobs.dispatch(Pack(orders[0], orders[1:]))

    shop.work()

    assert shop.noted == ["new old paid, no transaction"]
    assert shop.rows("SELECT state FROM orders ORDER BY id") == [("packed",), ("old",), ("paid",)]


def test_jobs_reuse_one_row_query_that_accepts_loader_criteria(shop: InProcessShop) -> None:
    for state in ("new", "hidden", "paid"):
        shop.jobs.dispatch(Pack(shop.add_order(state), []))
    statements = []

    def hide(execution: sa.orm.ORMExecuteState) -> None:
        statements.append(execution.statement)
        execution.statement = execution.statement.options(sa.orm.with_loader_criteria(Order, Order.state != "hidden"))

    sa.event.listen(sa.orm.Session, "do_orm_execute", hide)
    try:
        shop.work()
    finally:
        sa.event.remove(sa.orm.Session, "do_orm_execute", hide)

    assert shop.noted == ["new, no transaction", "paid, no transaction"]
    assert len(set(statements)) == 1


def test_failed_hook_gets_its_rows_outside_a_transaction(shop: InProcessShop) -> None:
    job = Pack(shop.add_order("lost"), [])
    job.max_attempts = 1
    shop.jobs.dispatch(job)

    shop.work()

    assert shop.noted == ["failed, no transaction"]


def test_changes_made_before_the_job_starts_are_committed_with_the_job(shop: InProcessShop) -> None:
    shop.jobs.dispatch(Pack(shop.add_order(), []))

    with on_context_push(shop.app, lambda: shop.session.add(Draft(id=7))):
        shop.work(once=True)

    assert shop.noted == ["new, in transaction"]
    assert shop.rows("SELECT id FROM drafts") == [(7,)]


def test_changes_made_while_loading_rows_are_committed_with_the_job(shop: InProcessShop) -> None:
    shop.jobs.dispatch(Pack(shop.add_order(), []))

    with on_row_load(lambda order: session_of(order).add(Draft(id=7))):
        shop.work(once=True)

    assert shop.noted == ["new, in transaction"]
    assert shop.rows("SELECT id FROM drafts") == [(7,)]


@contextmanager
def on_context_push(app: Flask, call: Callable[[], None]) -> Iterator[None]:
    def begin(sender: Flask, **_: object) -> None:
        call()

    with appcontext_pushed.connected_to(begin, app):
        yield


@contextmanager
def on_row_load(call: Callable[[Order], None]) -> Iterator[None]:
    def loaded(order: Order, *_: object) -> None:
        call(order)

    sa.event.listen(Order, "load", loaded)
    try:
        yield
    finally:
        sa.event.remove(Order, "load", loaded)
