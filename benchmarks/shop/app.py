"""The Flask-SQLAlchemy application that every producer and worker loads."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from decimal import Decimal
from pathlib import Path

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Dialect, Integer, TypeDecorator, event
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from ..record import now, perform, record

STORE, URL = os.environ["BENCH_STORE"], os.environ["BENCH_URL"]

THREADS, VARIANT = int(os.environ["BENCH_THREADS"]), os.environ["BENCH_VARIANT"]

IS_TYPICAL = VARIANT.startswith("typical")
"""Whether the app has a session listener, a custom column type, a log file and read-only requests."""

QUEUE = os.environ.get("BENCH_QUEUE", "default")
"""The name of the queue, on a store that has no separate databases."""

HANG = float(os.environ.get("BENCH_HANG", "0"))
"""Seconds for which each job blocks at its end, so that its worker can be killed meanwhile."""


class Base(DeclarativeBase):
    """The base of the models."""


class Money(TypeDecorator[Decimal]):
    """An amount that is stored in cents."""

    impl = Integer
    cache_ok = True

    def process_bind_param(self, value: Decimal | None, dialect: Dialect) -> int | None:
        return None if value is None else int(value * 100)

    def process_result_value(self, value: int | None, dialect: Dialect) -> Decimal | None:
        return None if value is None else Decimal(value) / 100


class Order(Base):
    """The row that a request inserts and its job updates."""

    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    invoices: Mapped[int] = mapped_column(default=0)
    if IS_TYPICAL:
        total: Mapped[Decimal] = mapped_column(Money, default=Decimal("19.90"))


app = Flask("shop", instance_path=os.environ["BENCH_FOLDER"])
app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI=os.environ["BENCH_DATABASE"])
db = SQLAlchemy(app, metadata=Base.metadata)


def log_changes(session: Session, *_: object) -> None:
    """Write an audit line for each flush."""
    app.logger.info("%d new and %d changed rows", len(session.new), len(session.dirty))


if IS_TYPICAL:
    event.listen(db.session, "before_flush", log_changes)
    app.logger.handlers = [logging.FileHandler(Path(app.instance_path, "shop.log"))]
    app.logger.propagate = False
    app.logger.setLevel(logging.INFO)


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
