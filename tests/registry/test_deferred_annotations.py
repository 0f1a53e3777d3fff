"""On Python 3.14, unquoted annotations may use names that are imported only for type checkers."""

# ruff: noqa: TC004
# `from __future__ import annotations` would turn off the feature under test.
import datetime as dt
import enum
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest
from blinker import Signal
from flask import Flask, current_app

from flask_jobs import Job, Jobs, Message
from flask_jobs.cli import jobs_cli

if TYPE_CHECKING:
    from collections.abc import Sequence
    from decimal import Decimal

pytestmark = pytest.mark.skipif(sys.version_info < (3, 14), reason="needs Python 3.14")


class Currency(enum.Enum):
    EUR = "eur"


@pytest.fixture
def jobs() -> Iterator[Jobs]:
    def is_closed() -> Decimal | bool:
        return False

    app = Flask(__name__)
    app.config.update(SECRET_KEY="secret", TESTING=True, JOBS_DEFAULT="sync", JOBS_MAINTENANCE=is_closed)
    jobs = Jobs(app)
    with app.app_context():
        yield jobs


def flask(*arguments: str) -> str:
    return current_app.test_cli_runner().invoke(jobs_cli, arguments, catch_exceptions=False).output


def test_resolvable_task_annotations_still_convert_arguments(jobs: Jobs) -> None:
    received = []

    @jobs.task("pay")
    def pay(amount: Decimal | int, currency: Currency, day: dt.date) -> Decimal:
        received.append((amount, currency, day))

    output = flask("dispatch", "pay", "--field=amount=3", "--field=currency=eur", "--field=day=2031-05-06")

    assert received == [(3, Currency.EUR, dt.date(2031, 5, 6))], output


def test_job_class_with_unresolvable_annotations_can_be_checked_and_scheduled(jobs: Jobs) -> None:
    @jobs.register("pay")
    class Pay(Job):
        def __init__(self, amount: Decimal | int = 1) -> None: ...

        def middleware(self) -> Sequence[object]:
            return []

        def handle(self) -> Decimal:
            return self.amount

    assert "No problems found" in flask("check", "--no-store")
    assert "Its fields are: amount" in flask("dispatch", "pay", "--field=total=3")
    assert isinstance(jobs.run(Pay()).error, AttributeError)
    assert jobs.schedule("@daily")(Pay) is Pay


def test_dataclass_with_unresolvable_annotations_restores_its_enum_fields(jobs: Jobs) -> None:
    @dataclass
    class Price:
        amount: Decimal | int
        currency: Currency | Decimal

    @jobs.register("pay")
    @dataclass
    class Pay(Job):
        price: Price
        tip: Decimal | None = None

        def handle(self) -> None:
            assert self.price == Price(3, Currency.EUR)

    jobs.run(Pay(Price(3, Currency.EUR))).assert_done()
    assert "Its fields are: price, tip" in flask("dispatch", "pay")


def test_listener_with_unresolvable_annotations_runs(jobs: Jobs) -> None:
    paid, received = Signal(), []

    @jobs.listen(paid, "record")
    def record(sender: None, amount: Decimal | int) -> None:
        received.append(amount)

    paid.send(None, amount=3)

    assert received == [3]


def test_a_consumer_receives_its_message(jobs: Jobs) -> None:
    @jobs.consumer("payments")
    def receive(message: Message) -> Decimal:
        assert message.id == "1"

    jobs.run(receive(Message("paid", {}, "1"))).assert_done()
