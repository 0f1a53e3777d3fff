from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs import Job, UnserializableJob
from tests.support.apps import InProcessShop, Order, note
from tests.support.values import REFUSED, VALUES, Echo, same

FACTORIES = dict(VALUES)
CONNECTIONS = ("database", "sync", "fake")


class Compare(Echo):
    """Records whether the value it received equals the original."""

    max_attempts = 1

    def __init__(self, label: str, value: Any) -> None:
        super().__init__(value)
        self.label = label

    def handle(self) -> None:
        note(f"{'same' if same(self.value, FACTORIES[self.label]()) else 'other'} {self.label}")


class Parcel(Job):
    """Has a list argument that mixes model instances with other values."""

    def __init__(self, contents: list[object]) -> None:
        self.contents = contents

    def handle(self) -> None:
        first, second, others = self.contents
        assert isinstance(first, Order)
        note(f"{first.state} {first is second} {others}")


@pytest.fixture
def shop(jobs_shop: InProcessShop) -> InProcessShop:
    for name, cls in {"compare": Compare, "parcel": Parcel, "echo": Echo}.items():
        jobs_shop.jobs.register(name)(cls)
    return jobs_shop


def run(shop: InProcessShop, connection: str, *jobs: Job) -> None:
    if connection != "fake":
        shop.jobs.dispatch_many(jobs, connection=connection)
        shop.work()
        return
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch_many(jobs)
        queue.drain()


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_arguments_round_trip_with_their_values_and_types(shop: InProcessShop, connection: str) -> None:
    # Type hints are read from the class that defines the constructor, so copy the parent's.
    Compare.__init__.__annotations__["value"] = Echo.__init__.__annotations__["value"]

    run(shop, connection, *(Compare(label, make()) for label, make in VALUES))

    assert shop.noted == [f"same {label}" for label, _ in VALUES]


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_models_in_a_list_are_loaded_and_keep_their_identity(shop: InProcessShop, connection: str) -> None:
    order = shop.add_order("paid")

    run(shop, connection, Parcel([order, order, {"of": 2}]))

    assert shop.noted == ["paid True {'of': 2}"]


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_dispatching_an_unsupported_value_raises_an_error_that_names_the_argument(
    shop: InProcessShop, connection: str
) -> None:
    for _, make in REFUSED:
        with pytest.raises(UnserializableJob, match=r"^echo cannot be stored: value"):
            run(shop, connection, Echo(make()))

    assert shop.stored() == []


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_changes_to_arguments_after_dispatch_do_not_reach_the_job(
    open_shop: Callable[..., InProcessShop], connection: str
) -> None:
    shop = open_shop()
    shop.jobs.register("parcel")(Parcel)
    with shop.context():
        order, others = shop.add_order("paid"), ["book"]
        job = Parcel([order, order, others])
        if connection == "fake":
            with shop.jobs.fake() as queue:
                shop.jobs.dispatch(job)
                others.append("pen")
                queue.drain()
        else:
            shop.session.add(Order())
            shop.jobs.dispatch(job, connection=connection)
            others.append("pen")
            shop.session.commit()
            shop.work()

    assert shop.noted == ["paid True ['book']"]
