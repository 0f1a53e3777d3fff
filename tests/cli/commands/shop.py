"""The application used by the CLI tests, both in-process and in subprocesses."""

from __future__ import annotations

import datetime as dt
import inspect
import json
import logging
import logging.config
import os
import time
import uuid
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from flask_jobs import Job, Jobs, JobTimeout, Limit, Middleware, RateLimited, WithoutOverlapping, current_job

if TYPE_CHECKING:
    from elsewhere import Elsewhere


class Base(DeclarativeBase):
    """All models."""


db = SQLAlchemy(model_class=Base)
jobs = Jobs()


@jobs.model("order")
class Order(db.Model):  # type: ignore[name-defined,misc]
    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]


@jobs.model("line")
class Line(db.Model):  # type: ignore[name-defined,misc]
    order_id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True)


@jobs.model("voucher")
class Voucher(db.Model):  # type: ignore[name-defined,misc]
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True)


@jobs.register("shop.note")
class Note(Job):
    """Appends a line to a file in the instance folder, so that tests can see that it ran."""

    sensitive = ("token",)

    def __init__(self, text: str, token: str = "") -> None:
        if text == "":
            raise ValueError("a note needs a text")
        self.text = text
        self.token = token

    def handle(self) -> None:
        note(self.text)


@jobs.register("shop.invoice")
class Invoice(Job):
    def __init__(self, order: Order) -> None:
        self.order = order

    def handle(self) -> None:
        note(f"invoice for {self.order.customer}")


@jobs.register("shop.change")
class Change(Note):
    """A note that runs in order with the other changes of its customer."""

    def __init__(self, customer: str, text: str) -> None:
        super().__init__(text)
        self.customer = customer

    def partition_key(self) -> str:
        return f"customer:{self.customer}"


@jobs.register("shop.boom")
class Boom(Job):
    def __init__(self, text: str = "nothing but \x1b[31mred") -> None:
        self.text = text

    def handle(self) -> None:
        note("boom")
        raise ValueError(self.text)


@jobs.register("shop.sleep")
class Sleep(Job):
    def __init__(self, seconds: float) -> None:
        self.seconds = seconds

    def handle(self) -> None:
        note("asleep")
        time.sleep(self.seconds)


@jobs.register("shop.sleep-once")
class SleepOnce(Job):
    """Notes its attempt and its process. Its first run sleeps until it is killed."""

    def handle(self) -> None:
        marker = Path(current_app.instance_path) / "has-slept"
        is_first_run = not marker.exists()
        marker.touch()
        note(f"attempt {current_job.attempt} in process {os.getpid()}")
        if is_first_run:
            time.sleep(3_600)


@jobs.register("shop.import")
class Import(Job):
    """Imports for one customer never overlap, and are limited to one per hour."""

    def __init__(self, customer: str, seconds: float = 0.0) -> None:
        self.customer = customer
        self.seconds = seconds

    def middleware(self) -> list[Middleware]:
        return [WithoutOverlapping(f"customer {self.customer}"), RateLimited("imports")]

    def handle(self) -> None:
        note(f"importing {self.customer}")
        time.sleep(self.seconds)


jobs.limiter("imports", lambda job: Limit.per_hour(1).by("of customer", job.customer))


@jobs.register("shop.tidy")
class Tidy(Job):
    """Runs until it is interrupted, then cleans up."""

    timeout = 0

    def handle(self) -> None:
        note("at work")
        try:
            while True:
                time.sleep(0.02)
        except JobTimeout as error:
            note(f"tidied up: {type(error).__name__}")
            raise

    def failed(self, error: BaseException) -> None:
        note(f"failed: {error}")


@jobs.register("shop.slow")
class Slow(Job):
    timeout = 30


@jobs.register("shop.commit")
class Patient(Invoice):
    after_commit = True


class Size(Enum):
    SMALL = "s"
    LARGE = "large"


@jobs.task("shop.parcel")
def parcel(
    *,
    day: dt.date | None = None,
    at: dt.datetime | None = None,
    size: Size | None = None,
    postcode: str = "",
    price: Decimal = Decimal(0),
    count: int | None = 0,
    weight: float = 0.0,
    gift: bool = False,
    days: list[dt.date] | None = None,
    way: Literal["1", "post"] = "post",
    to: Elsewhere | None = None,
) -> None:
    passed = {name: value for name, value in locals().items() if value != PARCEL[name]}
    note(" ".join(f"{name}={value!r}" for name, value in passed.items()))


PARCEL = {name: each.default for name, each in inspect.signature(parcel.call).parameters.items()}


@jobs.task("shop.any")
def anything(value) -> None:  # type: ignore[no-untyped-def]  # deliberately unannotated
    note(repr(value))


@jobs.task("shop.write")
def write(text: str) -> None:
    note(text)


@jobs.task("shop.add")
def add(a: int, b: int = 2) -> None:
    note(str(a + b))


@jobs.task("shop.say")
def say(text: str) -> None:
    print(text, flush=True)


@jobs.task("shop.seen")
def seen(line: Line, voucher: Voucher | None = None) -> None:
    note(f"{line.order_id}/{line.number} {voucher and voucher.id}")


@jobs.task("shop.loggers")
def loggers() -> None:
    note(json.dumps(logging_tree()))


def note(text: str) -> None:
    with (Path(current_app.instance_path) / "notes").open("a") as notes:
        notes.write(f"{text}\n")


def logging_tree() -> dict[str, Any]:
    """Return the logging configuration, which a worker must not change."""
    names = ["", "app.x", "flask_jobs", "flask_jobs.lifecycle", "shop", "sqlalchemy"]
    by_name = {name: logging.getLogger(name) for name in names}
    return {
        name: [
            [type(handler).__name__ for handler in logger.handlers],
            [len(handler.filters) for handler in logger.handlers],
            logger.level,
            len(logger.filters),
            logger.disabled,
            logger.propagate,
        ]
        for name, logger in by_name.items()
    }


def create_app(instance: str | None = None, config: dict[str, Any] | None = None) -> Flask:
    app = Flask("shop", instance_path=instance or os.environ["SHOP_INSTANCE"])
    app.config.update(SECRET_KEY="not a secret", SQLALCHEMY_DATABASE_URI="sqlite:///shop.sqlite")
    app.config.update(json.loads(os.environ.get("SHOP_CONFIG", "{}")) if config is None else config)
    if "NOTE_EVERY" in app.config:
        jobs.schedule(every=app.config["NOTE_EVERY"], job=Note("scheduled"))
    db.init_app(app)
    jobs.init_app(app)
    if "SHOP_LOGGING" in os.environ:
        logging.config.dictConfig(json.loads(os.environ["SHOP_LOGGING"]))
        with app.app_context():
            note(json.dumps(logging_tree()))
    with app.app_context():
        db.create_all()
    return app


def create_bare() -> Flask:
    """Create an app that never calls `init_app`."""
    return Flask("bare")
