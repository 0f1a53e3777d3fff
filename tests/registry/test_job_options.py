"""Job options are validated at registration and never prevent a worker from starting."""

from __future__ import annotations

import datetime as dt
import functools
from typing import Any

import pytest
from flask import current_app, request
from werkzeug.local import LocalProxy

from flask_jobs import InvalidArgument, Job, Jobs, TaskOptions, WithoutOverlapping
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note, note

INVALID = {
    "max_attempts": "5",
    "max_exceptions": 0,
    "max_releases": -1,
    "max_interruptions": 1.5,
    "timeout": "10m",
    "fail_on_timeout": "yes",
    "prefetch": 2,
    "backoff": [],
    "retry_until": "tomorrow",
    "unique": "always",
    "unique_for": 0,
    "partition_stops": "yes",
    "delete_when_missing": "yes",
    "queue": ["mail"],
    "connection": ["redis"],
    "expires": "never",
    "keep_result": True,
    "atomic": "per row",
}
NEWER_OPTIONS = {"expires": 5, "keep_result": 5, "atomic": True}


class ClassProperty:
    def __get__(self, job: object, owner: type) -> object:
        return request.args["value"]


def job_with(**members: Any) -> type[Job]:
    return type("Export", (Job,), {"handle": lambda self: note("export"), **members})


def invoke(shop: InProcessShop, *args: str) -> Any:
    return shop.app.test_cli_runner().invoke(jobs_cli, args, catch_exceptions=False)


def assert_worker_runs_other_jobs(shop: InProcessShop) -> None:
    shop.jobs.dispatch(Note("other"))

    assert invoke(shop, "work", "--once").exit_code == 0
    assert shop.noted == ["other"]


@pytest.mark.parametrize(("option", "value"), INVALID.items())
def test_an_invalid_option_warns_at_registration_and_fails_only_its_own_dispatch(
    jobs_shop: InProcessShop, option: str, value: object
) -> None:
    with pytest.warns(UserWarning, match=rf"Job 'reports.export': export\.{option}\b") as warned:

        @jobs_shop.jobs.task("reports.export", **{option: value})
        def export() -> None: ...

    assert [each.filename for each in warned] == [__file__]
    with pytest.raises(InvalidArgument, match=rf"export\.{option}\b"):
        jobs_shop.jobs.dispatch(export())
    assert f"reports.export cannot be dispatched. export.{option}" in invoke(jobs_shop, "check").stdout
    assert_worker_runs_other_jobs(jobs_shop)


def test_invalid_option_only_warns_if_it_is_overridden_or_tolerated_at_dispatch(jobs_shop: InProcessShop) -> None:
    with pytest.warns(UserWarning, match="Export.(queue|after_commit)") as warned:
        export = jobs_shop.jobs.register("export")(job_with(queue="not valid", after_commit=1))

    assert jobs_shop.jobs.dispatch(export(), queue="default")
    assert len(warned) == 2


@pytest.mark.parametrize(
    "computed",
    [property(lambda self: 1), functools.cached_property(lambda self: 1)],
    ids=["property", "cached_property"],
)
def test_worker_starts_with_computed_options(jobs_shop: InProcessShop, computed: object) -> None:
    export = job_with()
    for option in INVALID:
        setattr(export, option, computed)
    jobs_shop.jobs.register("export")(export)

    assert invoke(jobs_shop, "check").exit_code == 0
    assert_worker_runs_other_jobs(jobs_shop)


def test_worker_starts_with_a_class_property_that_needs_a_request(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.register("export")(job_with(**dict.fromkeys(INVALID, ClassProperty())))

    assert invoke(jobs_shop, "check").exit_code == 0
    assert_worker_runs_other_jobs(jobs_shop)


def test_worker_starts_with_a_timedelta_timeout(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.register("export")(job_with(timeout=dt.timedelta(minutes=10)))

    assert_worker_runs_other_jobs(jobs_shop)


def test_worker_starts_if_a_constructor_argument_is_a_read_only_property(
    jobs_shop: InProcessShop,
) -> None:
    @jobs_shop.jobs.register("export")
    class Export(Job):
        timeout = property(lambda self: self.seconds)

        def __init__(self, timeout: float) -> None:
            self.seconds = timeout

        def middleware(self) -> list[Any]:
            return [WithoutOverlapping()]

    assert_worker_runs_other_jobs(jobs_shop)


def test_registration_does_not_evaluate_a_proxy() -> None:
    Jobs().register("export")(job_with(timeout=LocalProxy(lambda: current_app.config["SECONDS"])))


def test_task_options_type_matches_the_accepted_options() -> None:
    with pytest.raises(InvalidArgument) as raised:
        Jobs().task("export", unknown=1)

    assert set(str(raised.value).partition("The choices are ")[2].rstrip(".").split(", ")) == set(
        TaskOptions.__annotations__
    )


def assert_runs_as_a_plain_job(shop: InProcessShop, job: Job) -> None:
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch(job)
        queue.travel(60)
        queue.drain()

    assert shop.noted == ["export"]
    assert shop.state.records.options_of("export") is None


@pytest.mark.parametrize(("name", "value"), NEWER_OPTIONS.items())
def test_attribute_matching_a_constructor_argument_is_not_an_option(
    jobs_shop: InProcessShop, name: str, value: object
) -> None:
    constructors = {
        "expires": lambda self, expires=None: None,
        "keep_result": lambda self, keep_result=None: None,
        "atomic": lambda self, *, atomic=None: None,
    }
    base = job_with(__init__=constructors[name], **{name: value})
    export = type("Export", (base,), {"__init__": lambda self, **arguments: base.__init__(self, **arguments)})

    assert_runs_as_a_plain_job(jobs_shop, jobs_shop.jobs.register("export")(export)())
    assert invoke(jobs_shop, "check").stdout == "No problems found.\n"


@pytest.mark.parametrize("name", NEWER_OPTIONS)
def test_invalid_value_for_a_newer_option_is_ignored_with_a_warning(jobs_shop: InProcessShop, name: str) -> None:
    with pytest.warns(UserWarning, match=rf"Job 'export': Export\.{name} .* ignored"):
        export = jobs_shop.jobs.register("export")(job_with(**{name: INVALID[name]}))
    checked = invoke(jobs_shop, "check")

    assert_runs_as_a_plain_job(jobs_shop, export())
    assert (checked.exit_code, checked.stdout.startswith(f"Warning: Export.{name} ")) == (0, True)


def test_task_option_can_share_its_name_with_a_task_parameter(jobs_shop: InProcessShop) -> None:
    task = jobs_shop.jobs.task("export", keep_result=60)(lambda keep_result: keep_result)
    dispatched = jobs_shop.jobs.dispatch(task("value"))
    jobs_shop.jobs.work_one()

    assert jobs_shop.jobs.find_job(dispatched).value == "value"


@pytest.mark.parametrize("name", ["middleware", "failed", "tags", "unique_id", "partition_key"])
@pytest.mark.parametrize(
    "value", ["customer:7", ["billing"], property(lambda job: 7)], ids=["text", "list", "property"]
)
def test_method_defined_as_a_value_or_property_warns_at_registration(name: str, value: object) -> None:
    cls = type("Export", (Job,), {"handle": lambda job: None, name: value})

    with pytest.warns(UserWarning, match=f"Export.{name} must be a method"):
        Jobs().register("export")(cls)
