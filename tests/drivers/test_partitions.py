"""Jobs with the same partition key run one at a time, in dispatch order."""

from __future__ import annotations

from typing import Any

import pytest
from flask import Flask

from flask_jobs import Job, clock
from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import Driver
from flask_jobs.errors import CapabilityMissing, InvalidArgument
from flask_jobs.operations.jobs.bulk import forget_selected
from flask_jobs.operations.jobs.explain import explain
from flask_jobs.operations.jobs.selection import select_failed
from tests.support.apps import InProcessShop, Note, note


class Change(Note):
    """Records a word and optionally dispatches another change. Partitioned by customer."""

    def __init__(self, word: str, customer: Any = 7, *, then: str | None = None, connection: str | None = None) -> None:
        super().__init__(word)
        self.customer = customer
        self.then = then
        self.to = connection

    def partition_key(self) -> Any:
        return self.customer

    def handle(self) -> None:
        if self.then is not None:
            shops[0].jobs.dispatch(Change(self.then, self.customer), connection=self.to)
        note(self.word)


class Refund(Change):
    """Fails until its word is in `allowed`, which blocks the customer's other jobs."""

    max_attempts = 1
    partition_stops = True

    def handle(self) -> None:
        if self.word not in allowed:
            raise ValueError(self.word)
        note(self.word)


class PlainFactory:
    """A factory for a stub driver with no capabilities. It must never receive a job."""

    keys: frozenset[str] = frozenset()

    def __call__(self, *_: object) -> Any:
        return type("PlainDriver", (Driver,), dict.fromkeys(Driver.__abstractmethods__))()


shops: list[InProcessShop] = []
allowed: set[str] = set()


@pytest.fixture
def shop(jobs_shop: InProcessShop) -> Any:
    jobs_shop.jobs.register("change")(Change)
    jobs_shop.jobs.register("refund")(Refund)
    shops[:] = [jobs_shop]
    allowed.clear()
    return jobs_shop


@pytest.mark.parametrize("options", [{"delay": 5}, {"front": True}])
def test_delay_and_front_are_rejected_for_partitioned_jobs(shop: InProcessShop, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match="run in dispatch order"):
        shop.jobs.dispatch(Change("x"), **options)


@pytest.mark.parametrize("key", ["", True, 1.5, ["7"]])
def test_invalid_partition_key_is_rejected(shop: InProcessShop, key: Any) -> None:
    with pytest.raises(InvalidArgument, match=r"Change.partition_key\(\) must return"):
        shop.jobs.dispatch(Change("x", key))


def test_a_job_without_a_key_can_be_delayed(shop: InProcessShop) -> None:
    assert shop.jobs.dispatch(Change("x", None), delay=5)


def test_existing_field_named_partition_key_is_not_a_key(shop: InProcessShop) -> None:
    class Row(Job):
        def __init__(self) -> None:
            self.partition_key = "2026-12"  # type: ignore[assignment,method-assign]

        def handle(self) -> None:
            note(str(self.partition_key))

    shop.jobs.register("row")(Row)
    shop.jobs.dispatch(Row(), delay=0.0)
    shop.work()

    assert shop.noted == ["2026-12"]


def test_blocked_partition_resumes_with_the_retried_job(shop: InProcessShop) -> None:
    failed = shop.jobs.dispatch(Refund("refund"))
    later = shop.jobs.dispatch(Refund("later"))
    shop.jobs.dispatch(Change("another customer", 8))
    shop.work()
    before = list(shop.noted)
    explained = explain(shop.driver().find(later.id), now=clock.now()).sentence
    allowed.update(["refund", "later"])

    shop.driver().retry(failed.id, "01890000-0000-7000-8000-000000000001")
    shop.work()

    assert before == ["another customer"]
    assert f"second in line behind the failed job {failed.id} of 7, until that one is retried" in explained
    assert shop.noted == ["another customer", "refund", "later"]


@pytest.fixture
def stopped(shop: InProcessShop) -> InProcessShop:
    shop.jobs.dispatch_many([Refund("deposit"), Change("withdraw"), Refund("without a partition", None)])
    shop.work()
    return shop


@pytest.mark.parametrize(
    ("command", "kept"),
    [("prune --hours 0", 1), ("flush --older-than 0", 1), ("flush", 0), ("flush --queue default", 0)],
)
def test_deleting_failed_jobs_unblocks_a_partition_only_without_an_age_filter(
    stopped: InProcessShop, command: str, kept: int
) -> None:
    stopped.app.test_cli_runner().invoke(jobs_cli, f"{command} --force")
    stopped.work()

    assert stopped.driver().count_failed() == kept
    assert stopped.noted == ([] if kept else ["withdraw"])


@pytest.mark.parametrize(("search", "kept"), [("until:2999-01-01", 1), ("refund", 0)])
def test_deleting_search_results_unblocks_a_partition_only_without_an_age_filter(
    stopped: InProcessShop, search: str, kept: int
) -> None:
    driver = stopped.driver()

    forget_selected(
        BoundConnection(stopped.state, stopped.state.connections.settings("database"), driver),
        select_failed(driver, text=search),
    )

    assert driver.count_failed() == kept


def test_nested_sync_job_in_the_same_partition_runs_after_its_parent(shop: InProcessShop) -> None:
    shop.jobs.dispatch(Change("first", then="second", connection="sync"), connection="sync")

    assert shop.noted == ["first", "second"]


def test_sync_dispatch_many_runs_jobs_in_order(shop: InProcessShop) -> None:
    shop.jobs.dispatch_many([Change("a"), Change("b"), Change("c", 8)], connection="sync")

    assert shop.noted == ["a", "b", "c"]


def test_fake_runs_partitioned_jobs_in_order(shop: InProcessShop) -> None:
    with shop.jobs.fake() as queue:
        for word in "abc":
            shop.jobs.dispatch(Change(word))
        queue.drain()

    assert shop.noted == ["a", "b", "c"]


def test_driver_without_partitions_rejects_the_job(shop: InProcessShop) -> None:
    shop.jobs.extend("plain", PlainFactory())
    app = Flask("plain")
    app.config.update(SECRET_KEY="x", JOBS_CONNECTIONS={"plain": {"driver": "plain"}}, JOBS_DEFAULT="plain")
    shop.jobs.init_app(app)

    with app.app_context(), pytest.raises(CapabilityMissing, match="'plain' does not support partitions"):
        shop.jobs.dispatch(Change("x"))
