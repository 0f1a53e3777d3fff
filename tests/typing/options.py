"""Task options and durations, for the type checkers. Exactly the lines with an ignore comment have to be reported."""

from __future__ import annotations

import datetime as dt
from typing import Any, assert_type

from blinker import Signal

from flask_jobs import FakeQueue, Job, Jobs, Limit, Message, ReleaseJob, TaskOptions, WithoutOverlapping, current_job
from flask_jobs.driver import Driver

jobs = Jobs()
MINUTE = dt.timedelta(minutes=1)
SHARED: TaskOptions = {"queue": "mail", "max_attempts": 5}
UNTYPED: dict[str, Any] = {"queue": "mail", "max_attempts": 5}

jobs.task("shared", **SHARED)
jobs.task("untyped", **UNTYPED)
jobs.task("seconds", timeout=1.5, backoff=[1, 2], retry_until=60, unique_for=1, keep_result=1, expires=1)
jobs.task("timedeltas", timeout=MINUTE, backoff=[MINUTE, 2], retry_until=MINUTE, keep_result=MINUTE, expires=MINUTE)
jobs.task("unset", timeout=None, queue=None, max_interruptions=None, middleware=None, failed=None, tags=None)
jobs.task("lists", sensitive=["token"], tags=["mail"], middleware=[WithoutOverlapping()], unique="until_processing")
jobs.task("functions", unique_id=lambda order: order.id, middleware=lambda order: [WithoutOverlapping(order.id)])
jobs.task("hooks", failed=lambda error, order: None, tags=lambda order: {"mail"}, display_name=lambda order: "mail")
jobs.consumer("orders", connection="broker", timeout=MINUTE)

jobs.task("wrong", max_atempts=1)  # type: ignore[call-arg]
jobs.task("wrong", max_retries=1)  # type: ignore[call-arg]
jobs.task("wrong", max_attempts="1")  # type: ignore[arg-type]
jobs.task("wrong", timeout="10m")  # type: ignore[arg-type]
jobs.task("wrong", unique=60)  # type: ignore[arg-type]
jobs.task("wrong", display_name="Report")  # type: ignore[arg-type]
jobs.task("wrong", middleware=[WithoutOverlapping])  # type: ignore[list-item]
jobs.listen(Signal(), "wrong", time_limit=1)  # type: ignore[call-arg]
jobs.consumer("wrong", time_limit=1)  # type: ignore[call-arg]


@jobs.task("greet", timeout=MINUTE)
def greet(name: str) -> None:
    jobs.dispatch(greet(name), timeout=MINUTE, backoff=[MINUTE, 5])
    Limit(5, MINUTE)
    ReleaseJob(MINUTE)
    current_job.release(MINUTE)


@jobs.consumer("orders", max_attempts=1)
def receive(message: Message) -> None:
    pass


class Export(Job):
    timeout = MINUTE
    backoff = (MINUTE, 5)
    retry_until = 3600


class Fetch(Job):
    timeout = 60

    def handle(self) -> float:
        return self.timeout or 0


def inspect_jobs(queue: FakeQueue, job_id: str) -> tuple[Job, Driver]:
    greet("Ada").arguments["name"].upper()
    pushed = queue.pushed(greet)[0].job
    pushed.arguments["name"].upper()
    if (stored := jobs.driver().find(job_id)) is not None:
        assert_type(stored.envelope.body, str)
    for failed in jobs.driver().failed():
        jobs.driver().retry(failed.envelope.id, job_id)
    jobs.driver().flush()
    jobs.driver().fnid(job_id)  # type: ignore[attr-defined]
    return pushed, jobs.driver()


def use_celery_names() -> None:
    jobs.enqueue(greet, "Ada")  # type: ignore[attr-defined]
    greet.delay("Ada")  # type: ignore[attr-defined]
    jobs.dispatch(greet("Ada")).ready()  # type: ignore[attr-defined]
