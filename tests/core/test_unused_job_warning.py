"""Calling a task as a bare statement triggers a warning. Any other use does not."""

from __future__ import annotations

import warnings
from collections.abc import Callable

import pytest

from flask_jobs import Job, Jobs

jobs = Jobs()
found: list[Job] = []


@jobs.task("remind")
def remind(name: str) -> None: ...


def call() -> None:
    remind("Ada")


def call_by_name() -> None:
    remind(name="Ada")


def call_in_a_loop() -> None:
    for name in ("Ada", "Bo"):
        remind(name)


def keep() -> None:
    job = remind("Ada")
    found.append(job)


def pass_as_argument() -> None:
    str(remind("Ada"))


def keep_all() -> None:
    found.extend(map(remind, ("Ada", "Bo")))


def return_job() -> Job:
    return remind("Ada")


@pytest.mark.parametrize(("calls", "times"), [(call, 1), (call_by_name, 1), (call_in_a_loop, 2)])
def test_discarding_the_result_of_a_task_call_warns(calls: Callable[[], object], times: int) -> None:
    with pytest.warns(RuntimeWarning, match=r"Write jobs\.dispatch\(remind\(\.\.\.\)\)") as caught:
        calls()

    assert [warning.filename for warning in caught] == [__file__] * times


@pytest.mark.parametrize("calls", [keep, pass_as_argument, keep_all, return_job])
def test_using_the_result_of_a_task_call_does_not_warn(calls: Callable[[], object]) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        calls()
        found.clear()

    assert caught == []
