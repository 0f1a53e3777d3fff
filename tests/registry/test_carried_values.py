"""`jobs.carry()` propagates context values from the dispatching code to every kind of job."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

import pytest
from flask import g

from flask_jobs import ConfigurationError, InvalidArgument, Job, UnserializableJob
from flask_jobs.app_state import BoundConnection
from flask_jobs.operations.jobs.edit import retry_edited
from tests.support.apps import InProcessShop, Order

tenant: ContextVar[str | None] = ContextVar("tenant", default=None)


@pytest.fixture
def carrying(jobs_shop: InProcessShop) -> InProcessShop:
    jobs_shop.jobs.carry("tenant", tenant.get, tenant.set)
    jobs_shop.jobs.carry("request", lambda: g.get("request"), lambda value: setattr(g, "request", value))
    return jobs_shop


def test_values_propagate_to_jobs_and_to_the_tasks_they_dispatch(carrying: InProcessShop) -> None:
    seen: list[Any] = []
    jobs = carrying.jobs
    second = jobs.task("second")(lambda: seen.append(("second", tenant.get(), g.request)))

    class First(Job):
        def handle(self) -> None:
            seen.append(("first", tenant.get(), g.request))
            jobs.dispatch(second())

    jobs.register("first")(First)
    token = tenant.set("acme")
    g.request = 7
    jobs.dispatch(First())
    tenant.reset(token)
    del g.request

    carrying.work()

    assert seen == [("first", "acme", 7), ("second", "acme", 7)]
    assert (tenant.get(), g.get("request")) == (None, None)


def test_failed_hook_sees_only_the_values_of_its_own_job(carrying: InProcessShop) -> None:
    seen: list[Any] = []

    class Broken(Job):
        max_attempts = 1

        def handle(self) -> None:
            raise ValueError("broken")

        def failed(self, error: BaseException) -> None:
            seen.append(tenant.get())

    carrying.jobs.register("broken")(Broken)
    token = tenant.set("acme")
    carrying.jobs.dispatch(Broken())
    tenant.reset(token)
    carrying.jobs.dispatch(Broken())

    carrying.work()

    assert seen == ["acme", None]


def test_values_are_restored_before_rows_are_loaded(carrying: InProcessShop, monkeypatch: Any) -> None:
    loaded_for: list[Any] = []
    serializer = carrying.state.serializer
    load = serializer.references.load
    monkeypatch.setattr(
        serializer.references, "load", lambda references: (loaded_for.append(tenant.get()), load(references))[1]
    )
    ship = carrying.jobs.task("ship-task")(lambda order: None)
    order = carrying.add_order()
    assert isinstance(order, Order)
    token = tenant.set("acme")

    carrying.jobs.run(ship(order)).assert_done()
    tenant.reset(token)

    assert loaded_for == ["acme"]


def test_edited_retry_keeps_carried_values_and_leaves_the_operators_context_unchanged(
    carrying: InProcessShop,
) -> None:
    seen: list[Any] = []

    class Divide(Job):
        max_attempts = 1

        def __init__(self, by: int) -> None:
            self.by = by

        def handle(self) -> None:
            seen.append((tenant.get(), g.get("request"), 1 / self.by))

    carrying.jobs.register("divide")(Divide)
    token = tenant.set("acme")
    carrying.jobs.dispatch(Divide(0))
    carrying.work()
    tenant.set("operator")
    g.request = 7
    (failed,) = carrying.driver().failed()

    retry_edited(
        BoundConnection(carrying.state, carrying.state.connections.settings("database"), carrying.driver()),
        failed,
        {"by": 2},
    )
    current = tenant.get()
    tenant.reset(token)
    carrying.work()

    assert current == "operator"
    assert seen == [("acme", None, 0.5)]


def test_error_while_restoring_a_value_fails_the_attempt(jobs_shop: InProcessShop) -> None:
    def restore(value: Any) -> None:
        raise LookupError(f"no tenant {value}")

    jobs_shop.jobs.carry("tenant", lambda: "acme", restore)

    jobs_shop.jobs.run(jobs_shop.jobs.task("task")(lambda: None)()).assert_released()


def test_invalid_carried_values_and_registrations_are_rejected(jobs_shop: InProcessShop) -> None:
    jobs = jobs_shop.jobs
    task = jobs.task("task")(lambda: None)
    jobs.carry("tenant", lambda: ["acme"], tenant.set)  # type: ignore[arg-type, return-value]

    with pytest.raises(UnserializableJob, match="the value 'tenant' that jobs carry is of type list"):
        jobs.dispatch(task())
    with pytest.raises(ConfigurationError, match="'tenant' is already carried"):
        jobs.carry("tenant", tenant.get, lambda value: None)
    with pytest.raises(InvalidArgument, match="two functions"):
        jobs.carry("locale", "de", tenant.set)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="not a valid name"):
        jobs.carry("", tenant.get, tenant.set)


def test_log_records_have_the_values_of_their_own_job(
    carrying: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    task = carrying.jobs.task("divide", max_attempts=1, failed=lambda error: 1 / 0)(lambda: 1 / 0)
    g.request = 7
    carrying.jobs.dispatch(task())
    del g.request
    carrying.jobs.dispatch(task())

    carrying.work()

    carried = [getattr(record, "carried", None) for record in caplog.records if record.levelname == "ERROR"]
    assert carried == [{"request": 7}, {"request": 7}, None, None]
