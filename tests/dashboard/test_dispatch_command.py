"""The command on a job's page reproduces the job exactly, or is not offered."""

from __future__ import annotations

import datetime as dt
import enum
import html
import re
import shlex
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

from flask_jobs import Job
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note, Ship

from .conftest import Browser


class Format(enum.Enum):
    PDF = "pdf"


class Charge(Note):
    def __init__(self, amount: int) -> None:
        self.amount = amount * 100


def untyped(value: Any) -> None: ...


def typed(amount: Decimal, kind: Format, wait: dt.timedelta, at: dt.datetime) -> None: ...


def offered(shop: InProcessShop, browser: Browser, job: Job, **options: Any) -> tuple[str, list[str] | None]:
    job_id = shop.jobs.dispatch(job, **options).id
    page = browser.open(f"jobs/{job_id}")
    assert page.status == 200
    found = re.search(r'data-copy="flask jobs (dispatch[^"]*)"', page.html)
    return job_id, found and shlex.split(html.unescape(found[1]))


def test_the_command_dispatches_an_identical_job(ops: InProcessShop, browser: Browser) -> None:
    plain, annotated = ops.jobs.task("untyped")(untyped), ops.jobs.task("typed")(typed)
    jobs = [*map(plain, ["a\r\nb", "10\xa0EUR", "12", "@home", None, ["a", 1.0]]), Note("it's"), Ship(ops.add_order())]
    at = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
    jobs.append(annotated(Decimal("1.123456789012345678"), Format.PDF, dt.timedelta(minutes=5), at))

    for job in jobs:
        job_id, command = offered(ops, browser, job)
        assert command is not None, job
        copy_id = ops.app.test_cli_runner().invoke(jobs_cli, command).stdout.split()[0]
        assert ops.driver().find(copy_id).envelope.body == ops.driver().find(job_id).envelope.body


def test_no_command_is_offered_if_it_would_change_the_job(ops: InProcessShop, browser: Browser) -> None:
    plain, annotated = ops.jobs.task("untyped")(untyped), ops.jobs.task("typed")(typed)
    secret = ops.jobs.task("secret", sensitive=["card"])(lambda card: None)
    ops.jobs.register("charge")(Charge)
    jobs = [*map(plain, [Decimal("19.90"), {"day": dt.date(2030, 1, 2)}, (1, 2), b"x"]), Charge(5), secret("4111")]
    jobs.append(annotated(Decimal(1), Format.PDF, dt.timedelta(0), dt.datetime(2030, 1, 1, tzinfo=ZoneInfo("CET"))))

    assert [offered(ops, browser, job)[1] for job in jobs] == [None] * len(jobs)
    assert offered(ops, browser, plain(1), max_attempts=1)[1] is None
