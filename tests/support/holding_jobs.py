"""Jobs that hold memory on `self` and in a local variable, and then end in each possible way."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar

from flask import g

from flask_jobs import ConnectionLost, Job, Jobs, JobTimeout, Limit, current_job
from flask_jobs.middleware import FailOnException, RateLimited, Skip, ThrottlesExceptions, WithoutOverlapping


class Ballast:
    """Memory that can be watched through a weak reference."""

    def __init__(self, size: int) -> None:
        self.data = b"x" * size


class Holding(Job):
    """Succeeds. Tests replace `hold`, to choose the size of the ballast or to watch it."""

    hold: ClassVar[Callable[[Job], Ballast]]
    backoff: Any = 3600

    def __init__(self, key: str) -> None:
        self.key = key

    def handle(self) -> object:
        self.ballast = Holding.hold(self)
        ballast = Holding.hold(self)
        return self.end(ballast)

    def end(self, ballast: Ballast) -> object:
        return None


@dataclass(frozen=True)
class Scenario:
    """A job, and the signal that reports its attempt."""

    job: type[Holding]
    signal: str


SCENARIOS: dict[str, Scenario] = {}

# These end the process of a supervised worker, or need a test that interferes.
INTERRUPTED: dict[str, Scenario] = {}


def register(jobs: Jobs) -> None:
    jobs.limiter("wide", lambda job: Limit.per_second(100_000))
    jobs.limiter("narrow", lambda job: Limit.per_hour(1).by(job.key))
    for name, scenario in (SCENARIOS | INTERRUPTED).items():
        jobs.register(name)(scenario.job)


def add(name: str, signal: str, *, to: dict[str, Scenario] = SCENARIOS, **members: object) -> None:
    to[name] = Scenario(type(name.title().replace("-", ""), (Holding,), members), signal)


def upload(*ballast: object) -> None:
    try:
        raise OSError("no route")
    except OSError as error:
        raise RuntimeError("the API is down") from error


def raise_error(job: Holding, ballast: Ballast) -> None:
    upload(ballast)


def fail_with_error(job: Holding, ballast: Ballast) -> None:
    try:
        upload(ballast)
    except RuntimeError as error:
        current_job.fail(error)


def raise_group(job: Holding, ballast: Ballast) -> None:
    raise ExceptionGroup("uploads", [ValueError(1), KeyError(2)])


def use_step(job: Holding, ballast: Ballast) -> None:
    current_job.step("measure", lambda held: len(held.data), ballast)


def keep_cursor(job: Any, ballast: Ballast) -> None:
    job.cursor = current_job.cursor("page", start=0)
    job.cursor.commit(1)
    current_job.step("measure", lambda held: 1, job)


def catch_step_error(job: Holding, ballast: Ballast) -> None:
    cursor = current_job.cursor("page", start=0)
    with suppress(RuntimeError):
        current_job.step("upload", upload, ballast)
    cursor.commit(1)


def raise_in_step(job: Holding, ballast: Ballast) -> None:
    cursor = current_job.cursor("page", start=0)
    cursor.commit(1)
    current_job.step("upload", upload, ballast)


def wait(job: Holding, ballast: Ballast) -> None:
    cursor = current_job.cursor("page", start=0)
    current_job.wait("cool off", 3600)
    cursor.commit(1)


def call_once(job: Any, ballast: Ballast) -> None:
    job.limit = current_job.rate_limit("wide")
    with job.limit:
        pass


def call_too_often(job: Holding, ballast: Ballast) -> None:
    limit = current_job.rate_limit("narrow")
    for _ in range(2):
        with limit:
            pass


def block(job: Job, ballast: object = None) -> None:
    while True:
        time.sleep(0.01)


def swallow_timeout(job: Holding, ballast: Ballast) -> None:
    with suppress(JobTimeout):
        block(job)


def hide_timeout(job: Holding, ballast: Ballast) -> None:
    try:
        block(job)
    except JobTimeout:
        upload(ballast)


def stop_itself(job: Any, ballast: Ballast) -> None:
    job.stop()
    block(job)


def pass_checkpoint_while_stopping(job: Any, ballast: Ballast) -> None:
    cursor = current_job.cursor("page", start=0)
    job.stop_worker()
    cursor.commit(1)


def hold_in_hook(job: Holding, error: BaseException) -> None:
    job.ballast = Holding.hold(job)


def raise_in_hook(job: Holding, error: BaseException) -> None:
    upload(Holding.hold(job))


async def raise_in_async_hook(job: Holding, error: BaseException) -> None:
    upload(Holding.hold(job))


async def pause(job: Holding, ballast: Ballast) -> None:
    await asyncio.sleep(0)


async def raise_async(job: Holding, ballast: Ballast) -> None:
    await asyncio.sleep(0)
    upload(ballast)


async def raise_in_async_step(job: Holding, ballast: Ballast) -> None:
    await current_job.step("upload", raise_async, job, ballast)


async def release_in_task_group(job: Holding, ballast: Ballast) -> None:
    async def release(held: Ballast) -> None:
        current_job.release(3600)

    async with asyncio.TaskGroup() as group:
        group.create_task(release(ballast))


async def block_async(job: Holding, ballast: Ballast) -> None:
    await asyncio.sleep(60)


async def handle_async(job: Any) -> None:
    job.ballast = Holding.hold(job)
    await job.end(Holding.hold(job))


class Middleware:
    """Holds memory, and calls `before` ahead of the job."""

    def __init__(self, before: Callable[[], object]) -> None:
        self.before = before

    def handle(self, job: Holding, call_next: Callable[[], None]) -> None:
        self.ballast = Holding.hold(job)
        self.before()
        call_next()


class Swallowing:
    def handle(self, job: Holding, call_next: Callable[[], None]) -> None:
        with suppress(RuntimeError):
            call_next()


def lose_connection() -> None:
    raise ConnectionLost("the store is down")


def lock(job: Holding) -> list[object]:
    return [WithoutOverlapping(job.key)]


def skip(job: Holding) -> list[object]:
    return [Middleware(lambda: None), Skip.when(True)]


def throttle(job: Holding) -> list[object]:
    return [ThrottlesExceptions(job.key, retry_after=lambda error: 3600)]


def raise_in_option(job: Holding) -> float:
    if "is_dispatching" not in g:
        upload(Holding.hold(job))
    return 60


add("success", "processed")
add("lock", "processed", middleware=lock)
add("rate-limit", "processed", middleware=lambda job: [RateLimited("wide")])
add("call-limit", "processed", end=call_once)
add("step", "processed", end=use_step)
add("cursor-on-self", "processed", end=keep_cursor, backoff=lambda job: 3600)
add("caught-step-error", "processed", end=catch_step_error)
add("result", "processed", keep_result=60, end=lambda job, ballast: 1)
add("atomic", "processed", atomic=True, end=use_step)
add("async", "processed", handle=handle_async, end=pause)
add("progress", "processed", end=lambda job, ballast: current_job.progress(1, 2))
add("swallowed-error", "processed", end=raise_error, middleware=lambda job: [Swallowing()])
add("delete", "processed", end=lambda job, ballast: current_job.delete())
add("skip", "processed", middleware=skip)
add("retry", "released", end=raise_error)
add("retry-with-lock", "released", end=raise_error, middleware=lock)
add("retry-with-backoff-method", "released", end=raise_error, backoff=lambda job: 3600)
add("retry-in-step", "released", end=raise_in_step)
add("retry-atomic", "released", atomic=True, end=raise_in_step)
add("retry-async", "released", handle=handle_async, end=raise_async)
add("retry-in-async-step", "released", handle=handle_async, end=raise_in_async_step)
add("retry-group", "released", end=raise_group)
add("retry-sensitive", "released", end=raise_error, sensitive=("key",))
add("release", "released", end=lambda job, ballast: current_job.release(3600))
add("free-release", "released", end=lambda job, ballast: current_job.release(3600, spend_attempt=False))
add("release-in-group", "released", handle=handle_async, end=release_in_task_group)
add("refused-call", "released", end=call_too_often)
add("throttled", "released", end=raise_error, middleware=throttle)
add("wait", "released", end=wait)
add("middleware-error", "released", middleware=lambda job: [Middleware(upload)])
add("rebuilding-error", "released", timeout=property(raise_in_option))
add("outage", "released", middleware=lambda job: [Middleware(lose_connection)])
add("failure", "failed", max_attempts=1, end=raise_error)
add("failure-sensitive", "failed", max_attempts=1, end=raise_error, sensitive=("key",))
add("failure-with-hook", "failed", max_attempts=1, end=raise_error, failed=hold_in_hook)
add("failure-in-hook", "failed", max_attempts=1, end=raise_error, failed=raise_in_hook)
add("failure-in-async-hook", "failed", max_attempts=1, end=raise_error, failed=raise_in_async_hook)
add("fail-with-text", "failed", end=lambda job, ballast: current_job.fail("no"))
add("fail-with-error", "failed", end=fail_with_error)
add("fail-on-exception", "failed", end=raise_error, middleware=lambda job: [FailOnException([RuntimeError])])
add("timeout", "released", to=INTERRUPTED, timeout=0.05, end=block)
add("timeout-async", "released", to=INTERRUPTED, timeout=0.05, handle=handle_async, end=block_async)
add("swallowed-timeout", "processed", to=INTERRUPTED, timeout=0.05, end=swallow_timeout)
add("hidden-timeout", "released", to=INTERRUPTED, timeout=0.05, end=hide_timeout)
add("stop", "failed", to=INTERRUPTED, end=stop_itself)
add("yield", "released", to=INTERRUPTED, end=pass_checkpoint_while_stopping)
