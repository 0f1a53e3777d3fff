"""Features for code ported from Celery or RQ: task hooks, app-wide middleware, nested contexts and hints."""

from collections.abc import Callable
from typing import Any

import pytest
from flask import url_for

from flask_jobs import ConfigurationError, InvalidArgument, Jobs, JobsError, RateLimited, Skip
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note, note


class Layer:
    def __init__(self, name: str) -> None:
        self.name = name

    def handle(self, job: object, call_next: Callable[[], None]) -> None:
        note(self.name)
        call_next()


@pytest.mark.parametrize("middleware", [[Layer("own")], lambda word, layer: [Layer(layer)]])
def test_app_middleware_wraps_every_job_and_runs_before_job_middleware(
    open_shop: Callable[..., InProcessShop], middleware: object
) -> None:
    shop = open_shop(JOBS_MIDDLEWARE=[Layer("app")])
    task = shop.jobs.task("task", middleware=middleware)(lambda word, layer="own": note(word))
    with shop.context():
        shop.jobs.dispatch_many([task("task"), Note("class")])
    shop.work()

    assert shop.noted == ["app", "own", "task", "app", "class"]


def test_app_middleware_is_validated(open_shop: Callable[..., InProcessShop]) -> None:
    shop = open_shop(JOBS_MIDDLEWARE=[RateLimited("missing")])
    with shop.context(), pytest.raises(JobsError, match="missing"):
        shop.jobs.dispatch(Note("a"))
    with pytest.raises(ConfigurationError, match="JOBS_MIDDLEWARE must be a list of instances"):
        open_shop(JOBS_MIDDLEWARE=[Layer])


def test_the_failure_hook_of_a_task_runs_once_with_all_arguments(jobs_shop: InProcessShop) -> None:
    async def hook(error: BaseException, number: int, *, unit: str) -> None:
        note(f"{type(error).__name__} {number} {unit}")

    task = jobs_shop.jobs.task("task", failed=hook, backoff=0, tags=["math"])(lambda number, *, unit="kg": number / 0)
    job_id = jobs_shop.jobs.dispatch(task(7)).id
    jobs_shop.work()

    assert jobs_shop.noted == ["ZeroDivisionError 7 kg"]
    assert "math" in jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["show", job_id]).output


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"failed": lambda error: None}, r"takes \(error, order\)"),
        ({"middleware": Skip.when(True)}, "must be a list"),
        ({"tags": "billing"}, "must be a list"),
        ({"max_retries": 3}, "Use max_attempts"),
        ({"job_timeout": 3}, "Use timeout"),
        ({"bind": True}, "Use current_job"),
    ],
)
def test_an_invalid_option_is_rejected_with_advice(options: dict[str, Any], advice: str) -> None:
    with pytest.raises(InvalidArgument, match=advice):
        Jobs().task("task", **options)(lambda order: None)


def test_celery_names_produce_hints_on_classes_tasks_and_dispatches(jobs_shop: InProcessShop) -> None:
    with pytest.warns(UserWarning, match="Use max_attempts"):
        jobs_shop.jobs.register("ported")(type("Ported", (Note,), {"max_retries": 0}))
    with pytest.raises(AttributeError, match=r"jobs\.dispatch\(note\("):
        jobs_shop.jobs.task("task")(note).delay("a")
    with pytest.raises(TypeError, match="delay="):
        jobs_shop.jobs.dispatch(Note("a"), countdown=5)


def test_base_url_applies_only_inside_jobs_including_nested_app_contexts(
    open_shop: Callable[..., InProcessShop],
) -> None:
    shop = open_shop(JOBS_BASE_URL="https://shop.example/eu", SERVER_NAME="internal")
    shop.app.add_url_rule("/cart", "cart")

    def link(error: object = None) -> None:
        with shop.app.app_context():
            note(url_for("cart"))

    task = shop.jobs.task("link", max_attempts=1, failed=link)(lambda: link() or 1 / 0)
    with shop.context():
        shop.jobs.run(task())
    link()

    assert shop.noted == ["https://shop.example/eu/cart"] * 2 + ["http://internal/cart"]
