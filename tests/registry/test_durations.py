"""Every duration in the public API is a number of seconds or a timedelta, with the same effect."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from typing import Any

import pytest
from flask import Flask

from flask_jobs import (
    ConcurrencyLimit,
    Job,
    Jobs,
    JobsError,
    Limit,
    RateLimited,
    ReleaseJob,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
)
from flask_jobs.registry.options import WorkerDefaults, resolve, resolve_retries
from flask_jobs.serializer.metadata import options_of
from flask_jobs.worker.settings import job_timeouts

Use = Callable[[Jobs, Any], object]
"""Passes a duration to an API and returns a value that reflects its effect."""


def register(jobs: Jobs, **members: object) -> type[Job]:
    return jobs.register("job")(type("Export", (Job,), {"handle": lambda self: 1 / 0, **members}))


def new_jobs(**config: object) -> tuple[Flask, Jobs]:
    app = Flask("durations")
    app.config.update(SECRET_KEY="secret", JOBS_DEFAULT="fake", **config)
    return app, Jobs(app)


def stored(jobs: Jobs) -> object:
    """Return the time-related values of the first recorded push."""
    pushed = jobs.fake_queue().pushed("job")[0]
    options, ties = dict(options_of(pushed.push.envelope)), pushed.push.envelope.ties
    expires_in = round(options.pop("expires_at", pushed.pushed_at) - pushed.pushed_at, -2)
    return pushed.delay, pushed.push.retry_until, options, expires_in, ties and ties.key


def job_option(name: str, wrap: Callable[[Any], object] = lambda value: value, **others: object) -> Use:
    def use(jobs: Jobs, value: Any) -> object:
        job = register(jobs, **{name: wrap(value)}, **others)()
        jobs.dispatch(job)
        options = resolve(job, WorkerDefaults()).with_backoff_for(1)
        return stored(jobs), options, job_timeouts(jobs.registry), jobs.state.records.options_of("job")

    return use


def instance_option(name: str) -> Use:
    def use(jobs: Jobs, value: Any) -> object:
        job = register(jobs)()
        setattr(job, name, value)
        jobs.dispatch(job)
        return resolve(jobs.fake_queue().pushed("job")[0].job, WorkerDefaults())

    return use


def backoff_of_a_job_that_cannot_be_rebuilt(jobs: Jobs, value: Any) -> object:
    job = register(jobs)()
    job.backoff = (value,)
    jobs.dispatch(job)
    declared = jobs.state.serializer.retry_options(jobs.fake_queue().pushed("job")[0].push.envelope)
    return resolve_retries(declared, WorkerDefaults())


def argument(method: str, name: str, wrap: Callable[[Any], object] = lambda value: value) -> Use:
    def use(jobs: Jobs, value: Any) -> object:
        job = register(jobs)()
        getattr(jobs, method)(job if method == "dispatch" else [job], **{name: wrap(value)})
        return stored(jobs)

    return use


def schedule(name: str) -> Use:
    def use(jobs: Jobs, value: Any) -> object:
        jobs.schedule(job=register(jobs), **{"every": 60, name: value})
        return jobs.registry.schedules.by_name["job"]

    return use


def release(jobs: Jobs, value: Any) -> object:
    result = jobs.run(register(jobs, handle=lambda self: current_job.release(value))())
    if result.error is not None:
        raise result.error
    return result.delay


def assert_pushed_in(jobs: Jobs, seconds: Any, delta: Any) -> None:
    jobs.dispatch(register(jobs)(), delay=1000)
    jobs.fake_queue().assert_pushed_in("job", seconds, delta)


def travel(jobs: Jobs, value: Any) -> object:
    jobs.dispatch(register(jobs, handle=lambda self: None)(), delay=500)
    jobs.fake_queue().travel(value)
    return len(jobs.fake_queue().drain())


def connection_setting(name: str) -> Use:
    return lambda jobs, value: new_jobs(JOBS_CONNECTIONS={"fake": {name: value}})[0].extensions["flask_jobs"].config


DURATIONS: dict[str, Use] = {
    **{f"Job.{name}": job_option(name) for name in ("timeout", "backoff", "retry_until", "keep_result", "expires")},
    "Job.unique_for": job_option("unique_for", unique=True),
    "Job.backoff list": job_option("backoff", lambda value: [value, 1]),
    "Job.retry_until()": job_option("retry_until", lambda value: lambda self: value),
    "Job.timeout property": job_option("timeout", lambda value: property(lambda self: value)),
    **{f"self.{name}": instance_option(name) for name in ("timeout", "backoff")},
    "self.backoff without a job": backoff_of_a_job_that_cannot_be_rebuilt,
    **{
        f"{method}({name})": argument(method, name)
        for method in ("dispatch", "dispatch_many")
        for name in ("delay", "timeout", "backoff", "expires")
    },
    "dispatch(backoff list)": argument("dispatch", "backoff", lambda value: [value, 1]),
    **{f"{method}(delay)": argument(method, "delay") for method in ("chain", "batch")},
    **{f"schedule({name})": schedule(name) for name in ("every", "grace")},
    "find_job(wait)": lambda jobs, value: jobs.find_job(jobs.dispatch(register(jobs)()), wait=value).state,
    "current_job.release": release,
    "ReleaseJob": lambda jobs, value: ReleaseJob(value).delay,
    "Limit": lambda jobs, value: Limit(5, value).rolling().quota("mail"),
    "Limit.every": lambda jobs, value: Limit.every(value).quota("mail"),
    "Limit.per_second": lambda jobs, value: Limit.per_second(5, seconds=value).quota("mail"),
    "RateLimited": lambda jobs, value: vars(RateLimited("mail", release_after=value)),
    "release_after()": lambda jobs, value: vars(RateLimited("mail").release_after(value)),
    "expire_after()": lambda jobs, value: vars(WithoutOverlapping().expire_after(value)),
    "WithoutOverlapping": lambda jobs, value: vars(WithoutOverlapping(release_after=value, expire_after=value)),
    "ConcurrencyLimit": lambda jobs, value: vars(ConcurrencyLimit("a", 2, release_after=value, expire_after=value)),
    "ThrottlesExceptions": lambda jobs, value: vars(ThrottlesExceptions(decay=value, retry_after=value)),
    "ThrottlesExceptions.backoff()": lambda jobs, value: vars(ThrottlesExceptions().backoff(value)),
    "assert_pushed_in(seconds)": lambda jobs, value: assert_pushed_in(jobs, value, 1),
    "assert_pushed_in(delta)": lambda jobs, value: assert_pushed_in(jobs, 100, value),
    "assert_released(delta)": lambda jobs, value: jobs.run(register(jobs, backoff=1)()).assert_released(9, delta=value),
    "travel": travel,
    "JOBS_LATE_AFTER": lambda jobs, value: new_jobs(JOBS_LATE_AFTER=value)[0].extensions["flask_jobs"].config,
    "JOBS_LATE_AFTER by queue": lambda jobs, value: (
        new_jobs(JOBS_LATE_AFTER={"mail": value})[0].extensions["flask_jobs"].config
    ),
    **{name: connection_setting(name) for name in ("retry_after", "remember_ids", "keep_failed", "keep_finished")},
}


def effect_of(use: Use, value: object) -> object:
    app, jobs = new_jobs()
    with app.app_context():
        return use(jobs, value)


@pytest.mark.filterwarnings("ignore:Job 'job'")
@pytest.mark.parametrize("name", DURATIONS)
def test_a_duration_is_seconds_or_a_timedelta(name: str) -> None:
    assert effect_of(DURATIONS[name], dt.timedelta(seconds=1000)) == effect_of(DURATIONS[name], 1000.0)
    if name not in ("Job.expires", "Job.keep_result"):  # an invalid value is treated as an app attribute
        with pytest.raises(JobsError, match="0 or more"):
            effect_of(DURATIONS[name], dt.timedelta(seconds=-1))


def test_a_backoff_method_may_return_a_timedelta() -> None:
    use = job_option("backoff", lambda value: lambda self, attempt: value)

    assert effect_of(use, dt.timedelta(seconds=1000)) == effect_of(use, 1000)
