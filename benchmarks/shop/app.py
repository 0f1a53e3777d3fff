"""The Flask-SQLAlchemy application that every producer and worker loads."""

from __future__ import annotations

import os
import time

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from ..record import now, record

STORE, URL = os.environ["BENCH_STORE"], os.environ["BENCH_URL"]

HANG = float(os.environ.get("BENCH_HANG", "0"))
"""Seconds for which each job blocks at its end, so that its worker can be killed meanwhile."""


class Base(DeclarativeBase):
    """The base of the models."""


class Order(Base):
    """The row that a request inserts and its job updates."""

    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    invoices: Mapped[int] = mapped_column(default=0)


app = Flask("shop", instance_path=os.environ["BENCH_FOLDER"])
app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI=os.environ["BENCH_DATABASE"])
db = SQLAlchemy(app, metadata=Base.metadata)


def commit(order: Order) -> int:
    """Commit the session and return the order's id, without reloading the row."""
    order_id = order.id
    db.session.commit()
    return order_id


def invoice(order: Order) -> None:
    """The body of the job."""
    began = now()
    order.invoices += 1
    record(commit(order), began)
    if HANG:
        time.sleep(HANG)


def invoice_by_id(order_id: int) -> None:
    """The job, for libraries that provide neither an app context nor the row."""
    with app.app_context():
        invoice(db.session.get_one(Order, order_id))
