"""An application whose jobs are stored in every released format.

It uses only the public API, so that every release can run it.
"""

from __future__ import annotations

import enum
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import ConcurrencyLimit, Job, Jobs, Limit, RateLimited, WithoutOverlapping, current_job

db, jobs = SQLAlchemy(), Jobs()


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


class Order(db.Model):  # type: ignore[name-defined,misc]
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.String(50))


jobs.model("order")(Order)
jobs.codec(Size, "size", lambda size: size.value, Size)

VALUES: dict[str, Any] = {
    "text": "Grüße 🎉\n\x00",
    "day": date(2026, 2, 28),
    "instant": datetime(2026, 3, 29, 1, 30, tzinfo=UTC),
    "pause": timedelta(days=1, microseconds=7),
    "price": Decimal("19.90"),
    "id": UUID("00000000-0000-4000-8000-000000000001"),
    "raw": b"\x00\xff",
    "pair": (1, 2.5),
    "set": {1, 2},
    "size": Size.LARGE,
    "nested": {"list": [None, True, {"deep": Decimal(1)}]},
}


def write(word: str) -> None:
    """Append the word to the ledger."""
    with Path(current_app.config["LEDGER"]).open("a", encoding="utf-8") as ledger:
        ledger.write(f"{word}\n")


@jobs.task("stored.write")
def note(word: str) -> None:
    """Writes its word."""
    write(word)


@jobs.task("stored.later", queue="later")
def note_later(word: str) -> None:
    """Writes its word, on a separate queue."""
    write(word)


jobs.limiter("stored", lambda job: Limit.per_hour(2))


@jobs.task("stored.paced", middleware=[RateLimited("stored")])
def note_paced(word: str) -> None:
    """Writes its word. Two of these jobs start in an hour."""
    write(word)


@jobs.task("stored.limited", middleware=lambda word: [ConcurrencyLimit("account", 2)])
def note_limited(word: str) -> None:
    """Writes its word. At most two of these jobs run concurrently."""
    write(word)


@jobs.task("stored.exclusive", middleware=lambda word: [WithoutOverlapping("account")])
def note_exclusive(word: str) -> None:
    """Writes its word. These jobs never overlap."""
    write(word)


@jobs.task("stored.values")
def compare(values: dict[str, Any], order: Order) -> None:
    """Writes whether all values survived the round trip."""
    write(f"values {values == VALUES} {order.name}")


@jobs.task("stored.double", queue="later")
def double(number: int) -> int:
    """Returns a result, which is stored only if the dispatch asks for it."""
    return 2 * number


@jobs.task("stored.waits")
def fulfil() -> None:
    """Waits between two steps until IS_PAID is set, or until the time in DEADLINE."""
    config = current_app.config

    def invoice() -> int:
        write("invoiced")
        current_job.update_meta(stage="invoiced")
        return 7

    number = current_job.step("invoice", invoice)
    if current_job.wait_until("paid", lambda: config.get("IS_PAID"), timeout=config.get("DEADLINE", 0)):
        current_job.step("ship", write, f"shipped to {current_job.meta['owner']} after invoice {number}")


@jobs.task("stored.export", max_attempts=1, keep_result=timedelta(days=36_500))
def export() -> None:
    """Waits for an approval after a loop with a cursor."""
    config, cursor = current_app.config, current_job.cursor("pages", start=0)
    for page in range(cursor.value, config.get("PAGES", 2)):
        db.session.add(Order(name=f"page {page}"))
        cursor.commit(page + 1)
    if current_job.wait_until("approved", lambda: config.get("IS_APPROVED"), timeout=config.get("DEADLINE", 0)):
        current_job.step("publish", write, f"published {cursor.value} pages")


@jobs.task("stored.remind", max_attempts=1, keep_result=timedelta(days=36_500))
def remind() -> None:
    """Sleeps between two steps."""
    current_job.step("welcome", write, "welcomed")
    pause = getattr(current_job, current_app.config.get("PAUSE_METHOD", "sleep"))
    pause("trial", current_app.config.get("DEADLINE", 0))
    current_job.step("remind", write, "reminded")


@jobs.task("stored.ship", max_attempts=1, keep_result=timedelta(days=36_500))
def ship(order: Order) -> None:
    """Falls back to a second carrier, and waits without a timeout until IS_COLLECTED is set."""

    def book_first_carrier() -> None:
        write("first carrier")
        raise ConnectionError("no capacity")

    try:
        current_job.step("first", book_first_carrier)
    except ConnectionError as error:
        current_job.step("second", write, "second carrier")
        current_job.wait_until("collected", lambda: current_app.config.get("IS_COLLECTED"), timeout=None)
        current_job.step("report", write, f"shipped {order.name} after {error}")


@jobs.task("stored.notify")
def notify(order: Order) -> None:
    """Is refused by an HTTP service, waits, and calls the step again under the same name."""
    import requests

    def post() -> None:
        write("posted")
        if not current_app.config.get("IS_ACCEPTED"):
            response = requests.Response()
            response.status_code, response.headers["Retry-After"] = 429, "7"
            response.raise_for_status()

    for _ in range(2):
        try:
            return current_job.step("post", post)
        except requests.HTTPError as error:
            current_job.wait("back off", 1)
            current_job.step("report", write, f"{error.response.status_code} {error.response.headers['Retry-After']}")
    return None


@jobs.register("stored.fails")
class Fails(Job):
    """Fails until the ledger contains "mended"."""

    max_attempts = 2
    backoff = 0

    def __init__(self, word: str) -> None:
        self.word = word

    def handle(self) -> None:
        if "mended" not in Path(current_app.config["LEDGER"]).read_text(encoding="utf-8"):
            raise ValueError(f"the {self.word} is broken")
        write(f"{self.word} at attempt {current_job.attempt}")


@jobs.register("stored.unique")
class Unique(Job):
    """Only one instance can be queued at a time."""

    unique = True

    def __init__(self, word: str) -> None:
        self.word = word

    def handle(self) -> None:
        write(self.word)


def create_app(url: str, ledger: Path, **config: Any) -> Flask:
    """Create the application with the given database URL."""
    app = Flask("stored")
    app.config.update(SECRET_KEY="a secret of long ago", SQLALCHEMY_DATABASE_URI=url, LEDGER=str(ledger), **config)
    db.init_app(app)
    jobs.init_app(app)
    return app
