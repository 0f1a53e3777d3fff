"""When a job forks, the child must not continue as a second worker."""

from __future__ import annotations

import os
from collections.abc import Callable

import pytest

from flask_jobs.driver.stored import Sizes
from flask_jobs.job import Job
from tests.support.in_memory.worker_harness import WorkerHarness

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


def nothing() -> None:
    pass


def exiting(code: object) -> Callable[[], None]:
    def leave() -> None:
        raise SystemExit(code)

    return leave


def raising() -> None:
    raise ValueError("boom")


@pytest.mark.parametrize(
    ("last", "code"),
    [(nothing, 0), (exiting(None), 0), (exiting(7), 7), (exiting("a complaint"), 1), (raising, 1)],
)
def test_forked_child_exits_after_handle_and_the_parent_continues(
    harness: WorkerHarness, last: Callable[[], None], code: int
) -> None:
    exit_codes: list[int] = []

    def fork(self: Job) -> None:
        child = os.fork()
        if not child:
            last()
            return
        exit_codes.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

    harness.register("demo", fork)
    harness.store.add("demo")

    harness.work()

    assert exit_codes == [code]
    assert harness.store.size("default") == Sizes()
    assert harness.signals() == ["job-processing", "job-processed"]
