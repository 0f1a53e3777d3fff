"""The Flask-SQLAlchemy application that every producer and worker loads."""

from __future__ import annotations

import asyncio
import os
import time

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from ..record import now, perform, record

STORE, URL = os.environ["BENCH_STORE"], os.environ["BENCH_URL"]

THREADS, VARIANT = int(os.environ["BENCH_THREADS"]), os.environ["BENCH_VARIANT"]

QUEUE = os.environ.get("BENCH_QUEUE", "default")
"""The name of the queue, on a store that has no separate databases."""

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


def wait(number: int, seconds: float) -> None:
    """The I/O-bound job, for libraries that provide no app context."""
    with app.app_context():
        perform(number, seconds)


async def sleep(number: int, seconds: float) -> None:
    """The body of the I/O-bound job as a coroutine."""
    began = now()
    await asyncio.sleep(seconds)
    record(number, began)
