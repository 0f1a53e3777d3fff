"""Common mistakes in settings, schedules and middleware produce specific messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs import ConfigurationError, Jobs
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note

URL = "redis://:secret@127.0.0.1:6379/0"


def check(shop: InProcessShop) -> Any:
    return shop.app.test_cli_runner().invoke(jobs_cli, ["check", "--no-store"])


@pytest.mark.parametrize(
    ("key", "value", "advice"),
    [
        ("JOBS_REDIS_URL", URL, "JOBS_CONNECTIONS['redis']['url']"),
        ("JOBS_BROKER_URL", URL, "JOBS_CONNECTIONS"),
        ("JOBS_DATABASE_URL", "sqlite://", "JOBS_CONNECTIONS['database']['url']"),
        ("JOBS_TIMEOUT", 600, "work --timeout"),
        ("JOBS_DEFAULT_TIMEOUT", 600, "work --timeout"),
        ("JOBS_MAX_RETRIES", 5, "max_attempts"),
        ("JOBS_ALWAYS_EAGER", True, "JOBS_DEFAULT = 'sync'"),
        ("JOBS_DEFAULT_QUEUE", "mail", "JOBS_CONNECTIONS['database']['queue']"),
        ("JOBS_KEEP_FAILED", 600, "JOBS_CONNECTIONS['database']['keep_failed']"),
    ],
)
def test_check_warns_about_an_unknown_setting_and_suggests_the_real_one(
    open_shop: Callable[..., InProcessShop], key: str, value: object, advice: str
) -> None:
    result = check(open_shop(JOBS_CONNECTIONS={"database": {"renew": True, "retry_after": 600}}, **{key: value}))

    assert result.exit_code == 0
    assert result.stdout.startswith(f"Warning: {key} is not a setting")
    assert advice in result.output
    assert "secret" not in result.output


@pytest.mark.parametrize(
    "config",
    [
        {"JOBS_PER_PAGE": 20, "JOBS_URL": "https://example.com/careers", "JOBS_WORK_TIMEOUT": 5},
        {"JOBS_REDIS_URL": URL, "JOBS_CONNECTIONS": {"redis": {"url": URL}}},
        {"JOBS_QUEUE": "mail", "JOBS_CONNECTIONS": {"database": {"queue": "mail"}}},
        {"JOBS_REDIS_URL": None},
    ],
)
def test_check_ignores_the_apps_own_config_keys(
    open_shop: Callable[..., InProcessShop], config: dict[str, object]
) -> None:
    assert check(open_shop(**config)).stdout == "No problems found.\n"


def test_check_only_warns_about_a_timeout_above_the_default_grace(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.task("billing.send-invoice", timeout=60)(lambda: None)

    result = check(jobs_shop)

    assert result.exit_code == 0
    assert result.stdout.startswith("Warning: billing.send-invoice may run for 60 s")


def test_a_schedule_declared_in_a_view_warns(open_shop: Callable[..., InProcessShop]) -> None:
    shop = open_shop()
    shop.app.get("/")(lambda: shop.jobs.schedule(every=60, job=Note("digest")) or "")

    with pytest.warns(RuntimeWarning, match="in a view or a job") as warned:
        shop.app.test_client().get("/")

    assert warned[0].filename == __file__


def test_a_schedule_declared_in_a_job_warns(jobs_shop: InProcessShop) -> None:
    digest = jobs_shop.jobs.task("digest")(lambda: None)
    subscribe = jobs_shop.jobs.task("subscribe")(lambda: jobs_shop.jobs.schedule(every=60)(digest))

    with pytest.warns(RuntimeWarning, match="in a view or a job"):
        jobs_shop.jobs.run(subscribe()).assert_done()


def test_an_app_factory_may_repeat_its_schedules_in_a_request(jobs_shop: InProcessShop) -> None:
    jobs_shop.jobs.schedule(every=60, job=Note("digest"))

    with jobs_shop.app.test_request_context():
        jobs_shop.jobs.schedule(every=60, job=Note("digest"))


class Timing:
    async def handle(self, job: object, call_next: Callable[[], None]) -> None:
        call_next()


def test_async_middleware_is_rejected_by_init_app(open_shop: Callable[..., InProcessShop]) -> None:
    with pytest.raises(ConfigurationError, match=r"JOBS_MIDDLEWARE: Timing.handle\(\) is async"):
        open_shop(JOBS_MIDDLEWARE=[Timing()])


def test_async_middleware_of_a_task_warns_at_registration() -> None:
    with pytest.warns(UserWarning, match=r"Job 'export': Timing.handle\(\) is async"):
        Jobs().task("export", middleware=[Timing()])(lambda: None)
