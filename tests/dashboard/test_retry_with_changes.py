"""A retry with changes preserves the types of values or is rejected, both on the command line and in the form."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest

from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop

from .conftest import Browser


@dataclass
class Price:
    amount: Any


def fail_with(shop: InProcessShop, old: object, annotation: object = Any) -> tuple[str, list[str]]:
    """Create a failed job with the value `old`. Return its id and a list that collects the values of later runs."""
    received: list[str] = []

    def refund(value: object) -> None:
        received.append(repr(value))
        raise ValueError

    refund.__annotations__["value"] = annotation
    job_id = shop.jobs.dispatch(shop.jobs.task("refund", max_attempts=1)(refund)(old)).id
    shop.work()
    received.clear()
    return job_id, received


@pytest.mark.parametrize(
    ("annotation", "old", "text", "new"),
    [
        (Any, True, "False", False),
        (Any, "10115", "10117", "10117"),
        (Any, "a", '"@b"', "@b"),
        (Any, Decimal("19.90"), "9.90", Decimal("9.90")),
        (Any, (1, dt.date(2030, 1, 1)), '[2, "2030-01-02"]', (2, dt.date(2030, 1, 2))),
        (Any, {"a": "x"}, '{"a": "x", "b": 1}', {"a": "x", "b": 1}),
        (dict, {7: Decimal(1)}, '{"7": 1, "8": "2.50"}', {7: Decimal(1), 8: Decimal("2.50")}),
        (list[Decimal], [], '["1.50"]', [Decimal("1.50")]),
        (Price, Price(Decimal(1)), '{"amount": "2.50"}', Price(Decimal("2.50"))),
        (int | str, "10115", "10117", "10117"),
        (int | None, 5, "null", None),
        (int, "7", "7", 7),
    ],
)
def test_a_changed_field_keeps_its_type(
    jobs_shop: InProcessShop, annotation: object, old: object, text: str, new: object
) -> None:
    job_id, received = fail_with(jobs_shop, old, annotation)

    jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["retry", job_id, "--field", f"value={text}"])
    jobs_shop.work()

    assert received == [repr(new)]


@pytest.mark.parametrize(
    ("old", "option"),
    [
        (5, "--field=value=many"),
        (5, "--field=value=true"),
        (b"a", "--field=value=b"),
        ({"a": 1}, "--field=value={'a': 2}"),
        ([Decimal(1), "a"], '--field=value=[1, "a", 2]'),
        (dt.datetime(2030, 1, 1, tzinfo=dt.UTC), "--field=value=2030-01-02T00:00"),
        ("10115", '--json-fields={"value": 10117}'),
    ],
)
def test_edited_value_of_an_incompatible_type_is_rejected(jobs_shop: InProcessShop, old: object, option: str) -> None:
    job_id, _ = fail_with(jobs_shop, old)

    result = jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["retry", job_id, option])

    assert "The field 'value' of refund takes" in result.stderr
    assert jobs_shop.driver().find_failed(job_id) is not None


def test_editing_one_entry_in_the_form_leaves_the_others_unchanged(ops: InProcessShop, browser: Browser) -> None:
    order = {"total": Decimal("19.90"), "items": {7: (2, 3)}, "currency": "EUX"}
    job_id, received = fail_with(ops, order)
    address, fields = browser.open(f"jobs/{job_id}").forms["jobs/change"]
    form = dict(fields)

    browser.open(address, method="POST", data={**form, "edited.value": form["edited.value"].replace("EUX", "EUR")})
    ops.work()

    assert received == [repr({**order, "currency": "EUR"})]


def test_edited_job_stays_first_in_its_blocked_partition(ops: InProcessShop, browser: Browser) -> None:
    posted: list[int] = []

    @ops.jobs.task("post", max_attempts=1, partition_stops=True, partition_key=lambda account, amount: account)
    def post(account: int, amount: int) -> None:
        assert amount > 0
        posted.append(amount)

    first, *_ = [ops.jobs.dispatch(post(7, amount)).id for amount in (-1, 2, 3)]
    ops.work()
    page = browser.open(f"jobs/{first}")
    address, fields = page.forms["jobs/change"]

    moved = browser.open(address, method="POST", data={**dict(fields), "edited.account": "8"})
    browser.open(address, method="POST", data={**dict(fields), "edited.amount": "1"})
    ops.work()

    assert "2 jobs in line behind this one" in page.text
    assert "a different partition key" in moved.text
    assert posted == [1, 2, 3]
