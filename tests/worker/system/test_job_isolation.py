from __future__ import annotations

import decimal
import threading
from collections.abc import Callable
from contextvars import ContextVar, copy_context

import pytest
from flask import g

from flask_jobs import Job, current_job
from tests.support.apps import InProcessShop, note

ROUNDS = 100
locale: ContextVar[str] = ContextVar("locale", default="none")
user: ContextVar[str] = ContextVar("user")


class Write(Job):
    """Pollutes `g`, context variables and the decimal context, then ends as `end` says."""

    max_attempts = 2
    backoff = 3_600

    def __init__(self, end: str) -> None:
        self.end = end
        if end == "hang":  # only these jobs, because on a busy machine any job may take this long
            self.timeout = 0.05

    def handle(self) -> None:
        g.user = "somebody"
        user.set("somebody")
        locale.set("de_CH")
        decimal.getcontext().prec = 3
        match self.end:
            case "raise":
                raise ValueError("left in the middle")
            case "release":
                current_job.release(3_600)
            case "fail":
                current_job.fail("on purpose")
            case "hang":
                threading.Event().wait(30)


class Read(Job):
    """Records whether it sees state left by another job."""

    def handle(self) -> None:
        found = [
            "user" in g,
            user.get(None) is not None,
            locale.get() != "none",
            decimal.getcontext().prec == 3,
        ]
        note("leak" if any(found) else "clean")


@pytest.fixture
def shop(jobs_shop: InProcessShop) -> InProcessShop:
    jobs_shop.jobs.register("write")(Write)
    jobs_shop.jobs.register("read")(Read)
    return jobs_shop


def outcomes() -> list[str]:
    """Return an outcome for each round. Timeouts are slow, so there are only a few."""
    return [["return", "raise", "release", "fail"][number % 4] if number % 50 else "hang" for number in range(ROUNDS)]


def test_no_state_leaks_between_jobs_in_a_worker(shop: InProcessShop) -> None:
    shop.jobs.dispatch_many(job for end in outcomes() for job in (Write(end), Read()))

    shop.work()

    assert shop.noted == ["clean"] * ROUNDS
    assert shop.driver().count_failed(name="write") == outcomes().count("fail")
    assert shop.driver().size("default").delayed == sum(outcomes().count(end) for end in ("raise", "release", "hang"))


def test_no_state_leaks_between_jobs_in_the_fake(shop: InProcessShop) -> None:
    with shop.jobs.fake() as queue:
        shop.jobs.dispatch_many(job for end in outcomes() for job in (Write(end), Read()))
        queue.drain(limit=2 * ROUNDS + 1)

    assert shop.noted == ["clean"] * ROUNDS


def test_a_sync_job_leaks_no_state_to_the_next_job_or_its_caller(shop: InProcessShop) -> None:
    for end in ("return", "raise", "release", "fail") * 25:
        try:
            shop.jobs.dispatch(Write(end), connection="sync")
        except Exception:  # the type of error is irrelevant here
            assert end in ("raise", "fail")
        shop.jobs.dispatch(Read(), connection="sync")

    assert shop.noted == ["clean"] * 100
    assert "user" not in g
    assert (user.get(None), locale.get()) == (None, "none")
    assert decimal.getcontext().prec != 3


@pytest.mark.parametrize("connection", ["sync", "database", "fake"])
def test_request_state_does_not_leak_into_the_job(open_shop: Callable[..., InProcessShop], connection: str) -> None:
    shop = open_shop()
    shop.jobs.register("read")(Read)

    @shop.app.post("/")
    def index() -> str:
        g.user = "the caller"
        user.set("the caller")
        locale.set("de_CH")
        if connection == "fake":
            with shop.jobs.fake() as queue:
                shop.jobs.dispatch(Read())
                queue.drain()
        else:
            shop.jobs.dispatch(Read(), connection=connection)
        assert g.user == user.get() == "the caller"
        return "ok"

    # The test client runs the app in the current context, which would leak into the next test.
    assert copy_context().run(shop.app.test_client().post, "/").text == "ok"
    shop.work()

    assert shop.noted == ["clean"]
