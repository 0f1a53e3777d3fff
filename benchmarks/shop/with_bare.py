"""The same work without a queue: the worker is a loop over the orders."""

from __future__ import annotations

import signal

from .app import Order, app, commit, db, invoice_by_id


def prepare() -> None:
    """Do nothing."""


def commit_and_dispatch(order: Order) -> None:
    """Only commit."""
    commit(order)


BULK = {"invoice": lambda order_ids: None}


if __name__ == "__main__":
    with app.app_context():
        order_ids = db.session.scalars(db.select(Order.id).order_by(Order.id)).all()
    for order_id in order_ids:
        invoice_by_id(order_id)
    signal.pause()
