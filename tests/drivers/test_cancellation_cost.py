"""Cancelling a backlog takes a few statements per thousand jobs."""

from __future__ import annotations

from unittest import mock

import pytest

from flask_jobs import CancelStatus, ConcurrencyLimit, Job
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database.compiler import Statement
from tests.support.stores import add, on

FULL_SIZE = pytest.param(30_000, marks=[pytest.mark.volume, pytest.mark.timeout(600)])


class Plain(Job):
    def tags(self):
        return ["customer:7"]

    def handle(self):
        pass


class InPartition(Plain):
    def partition_key(self):
        return 7


class InLine(Plain):
    def middleware(self):
        return [ConcurrencyLimit("customer:7", 2)]


@on("sqlite", "postgresql")
@pytest.mark.ci
@pytest.mark.parametrize("amount", [2_000, FULL_SIZE])
@pytest.mark.parametrize("is_in_transaction", [False, True], ids=["immediately", "on commit"])
@pytest.mark.parametrize("cls", [Plain, InPartition, InLine])
def test_cancel_many_takes_at_most_30_statements_per_thousand_jobs(shop, cls, is_in_transaction, amount):
    shop.jobs.register("backlog")(cls)
    shop.jobs.dispatch_many(cls() for _ in range(amount))
    found = list(shop.jobs.find_jobs(tag="customer:7", state="waiting"))
    if is_in_transaction:
        add(shop, "deleted")
        shop.session.flush()

    # Most of the driver's statements bypass SQLAlchemy's events, but each has its parameters bound.
    with (
        mock.patch.object(Statement, "bind", autospec=True, side_effect=Statement.bind) as single,
        mock.patch.object(Statement, "bind_all", autospec=True, side_effect=Statement.bind_all) as repeated,
    ):
        results = shop.jobs.cancel_many(found)
        shop.session.commit()

    statements = single.call_count + sum(len(call.args[1]) for call in repeated.call_args_list)
    assert [result.status for result in results] == [CancelStatus.CANCELLED] * amount
    assert shop.driver().size("default") == Sizes()
    assert 0 < statements <= 30 * amount / 1_000
