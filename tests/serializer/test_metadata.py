"""Metadata stored with a job at dispatch: per-dispatch options and the display name."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from blinker import Signal

from flask_jobs import InvalidArgument, Job, Jobs, ModelNotFound, UnserializableJob
from flask_jobs.cli import jobs_cli
from flask_jobs.control import JobTimeout
from tests.support.apps import Draft, InProcessShop, Order, Ship, Tidy


class Plain(Job):
    def handle(self) -> None:
        raise ValueError("broken")


@dataclass(frozen=True, slots=True)
class Frozen(Job):
    word: str

    def handle(self) -> None:
        raise ValueError(self.word)


def broken(sender: object) -> None:
    raise ValueError(f"broken by {sender}")


KINDS: dict[str, Callable[[Jobs], Job]] = {
    "class": lambda jobs: jobs.register("plain")(Plain)(),
    "dataclass with slots": lambda jobs: jobs.register("frozen")(Frozen)("x"),
    "task": lambda jobs: jobs.task("task")(broken)("x"),
    "listener": lambda jobs: jobs.listen(Signal(), "listener")(broken)("x"),
}


@pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)
def test_dispatch_can_override_options_for_any_kind_of_job(
    jobs_shop: InProcessShop, make: Callable[[Jobs], Job]
) -> None:
    job = make(jobs_shop.jobs)
    with jobs_shop.jobs.fake() as queue:
        jobs_shop.jobs.dispatch(job, max_attempts=2, backoff=[7, 8])
        jobs_shop.jobs.dispatch_many([job], max_attempts=1)
        results = queue.drain(travel=True)

    first, once, second = results
    once.assert_failed()
    first.assert_released(7)
    second.assert_failed()


def test_dispatch_timeout_overrides_the_job_timeout(jobs_shop: InProcessShop) -> None:
    def wait() -> None:
        time.sleep(5)

    with jobs_shop.jobs.fake() as queue:
        jobs_shop.jobs.dispatch(jobs_shop.jobs.task("wait", max_attempts=1)(wait)(), timeout=0.05)
        [result] = queue.drain()

    result.assert_failed_with(JobTimeout)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"max_attempts": -1}, "max_attempts must be a whole number"),
        ({"timeout": "soon"}, "timeout must be a number of seconds"),
        ({"backoff": []}, "backoff is an empty list"),
        ({"backoff": lambda attempt: attempt}, "a function cannot be stored"),
    ],
)
def test_invalid_dispatch_options_are_rejected(jobs_shop: InProcessShop, options: Any, message: str) -> None:
    jobs_shop.jobs.register("plain")(Plain)

    with pytest.raises(InvalidArgument, match=message):
        jobs_shop.jobs.dispatch(Plain(), **options)


class Invoice(Plain):
    max_attempts = 1

    def __init__(self, number: Any) -> None:
        self.number = number

    def display_name(self) -> str:
        return f"invoice\n{self.number}" if isinstance(self.number, int) else self.number


def test_display_name_is_shown_next_to_the_registered_name(
    jobs_shop: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    jobs_shop.jobs.register("bill")(Invoice)
    remind = jobs_shop.jobs.task("remind", display_name=lambda number: f"reminder {number}")(lambda number: None)
    with caplog.at_level("DEBUG", "flask_jobs.lifecycle"):
        dispatched = jobs_shop.jobs.dispatch(Invoice(17))
        jobs_shop.jobs.dispatch(remind(18), delay=60)

    def output(*arguments: str) -> str:
        return str(jobs_shop.app.test_cli_runner(env={"COLUMNS": "120"}).invoke(jobs_cli, arguments).output)

    assert f'[job:{dispatched.id}] bill "invoice 17" (queue default) dispatched' in caplog.text
    assert 'bill "invoice 17"' in output("list")
    assert 'remind "reminder 18"' in output("list")
    assert 'bill "invoice 17"' in output("show", dispatched.id)
    assert '"display_name": "invoice 17"' in output("show", dispatched.id, "--json")
    jobs_shop.work()
    assert 'bill "invoice 17"' in output("failed")


def test_field_or_property_named_display_name_is_ignored(jobs_shop: InProcessShop) -> None:
    class Welcome(Plain):
        def __init__(self) -> None:
            self.display_name = "Ada"  # type: ignore[method-assign, assignment]

    @dataclass
    class Greet(Plain):
        display_name: str = "Ada"  # type: ignore[assignment]

    class Meet(Plain):
        display_name = property(lambda self: "Ada")  # type: ignore[assignment]

    for cls in (Welcome, Greet, Meet):
        jobs_shop.jobs.register(cls.__name__)(cls)
        dispatched = jobs_shop.jobs.dispatch(cls())
        assert jobs_shop.driver().find(dispatched.id).envelope.body.partition('"meta":')[2].startswith("{}")


def test_invalid_display_name_is_rejected(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.register("bill")(Invoice)

    with pytest.raises(UnserializableJob, match=r"display_name\(\) returned float"):
        jobs_shop.jobs.dispatch(Invoice(1.5))
    with pytest.raises(InvalidArgument, match="display_name of a task must be a function"):
        jobs_shop.jobs.task("remind", display_name="reminder")(broken)


# Missing rows


class ShipQuietly(Ship):
    delete_when_missing = True


class TidyOrFail(Tidy):
    delete_when_missing = False


def test_job_can_override_delete_when_missing(jobs_shop: InProcessShop) -> None:
    chosen = Ship(jobs_shop.add_order())
    chosen.delete_when_missing = True
    draft = Draft()
    jobs_shop.session.add(draft)
    jobs_shop.session.commit()
    rows = [chosen.order, draft]
    task = jobs_shop.jobs.task("ship-task", delete_when_missing=True)(lambda order: None)
    jobs = [Ship(chosen.order), ShipQuietly(chosen.order), chosen, task(chosen.order), Tidy(draft), TidyOrFail(draft)]
    for cls in (ShipQuietly, TidyOrFail):
        jobs_shop.jobs.register(cls.__name__)(cls)

    with jobs_shop.jobs.fake() as queue:
        jobs_shop.jobs.dispatch_many(jobs)
        for row in rows:
            jobs_shop.session.delete(row)
        jobs_shop.session.commit()
        failing, *quiet, overridden = queue.drain()

    for result in (failing, overridden):
        result.assert_failed_with(ModelNotFound)
    for result in quiet:
        result.assert_skipped()


def test_non_boolean_delete_when_missing_is_rejected(jobs_shop: InProcessShop) -> None:
    job = Ship(Order())
    job.delete_when_missing = "yes"  # type: ignore[assignment]

    with pytest.raises(InvalidArgument, match=r"Ship\.delete_when_missing must be True or False"):
        jobs_shop.jobs.dispatch(job)
