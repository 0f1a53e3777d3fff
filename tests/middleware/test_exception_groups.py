"""Control flow and errors have their usual effect when `asyncio.TaskGroup` wraps them in a group."""

import asyncio
from itertools import permutations

import pytest

from flask_jobs import DiscardJob, FailJob, FailOnException, ReleaseJob, ThrottlesExceptions, current_job
from tests.support.stores import drain


async def raise_in_tasks(errors):
    async def raise_(error):
        raise error

    async with asyncio.TaskGroup() as group:
        for error in errors:
            group.create_task(raise_(error))


def fan_out(jobs, errors, *middleware):
    return jobs.task("fan-out", backoff=7, middleware=middleware)(lambda: asyncio.run(raise_in_tasks(errors)))


BY_SEVERITY = [
    (lambda: FailJob("no"), lambda result: result.assert_failed()),
    (OSError, lambda result: result.assert_released(7)),
    (lambda: ReleaseJob(600), lambda result: result.assert_released(600)),
    (lambda: ReleaseJob(30), lambda result: result.assert_released(30)),
    (DiscardJob, lambda result: result.assert_skipped()),
]


@pytest.mark.parametrize("is_in_step", [False, True])
@pytest.mark.parametrize("ranks", [*permutations(range(5), 2), *((rank, rank) for rank in range(5))], ids=str)
def test_the_most_severe_member_decides(jobs, ranks, is_in_step):
    first, second = (BY_SEVERITY[rank][0]() for rank in ranks)
    errors = [first, BaseExceptionGroup("nested", [second])]

    @jobs.task("fan-out", backoff=7)
    async def run():
        await (current_job.step("page", raise_in_tasks, errors) if is_in_step else raise_in_tasks(errors))

    BY_SEVERITY[min(ranks)][1](jobs.run(run()))


each_condition = pytest.mark.parametrize(
    ("condition", "matches"),
    [
        (PermissionError, True),
        (lambda error: error.errno == 13, True),
        (ExceptionGroup, True),
        (lambda group: len(group.exceptions) == 2, True),
        (KeyError, False),
        (lambda error: error.errno == 2, False),
        (lambda group: len(group.exceptions) == 9, False),
    ],
)


@each_condition
def test_fail_on_exception_matches_the_group_or_any_member(jobs, condition, matches):
    errors = [ValueError(), PermissionError(13, "revoked"), ReleaseJob(1)]

    result = jobs.run(fan_out(jobs, errors, FailOnException(condition))())

    assert (result.delay is None, type(result.error)) == (matches, ExceptionGroup)


@each_condition
def test_a_circuit_counts_a_group_that_matches(jobs, condition, matches):
    errors = [ValueError(), PermissionError(13, "revoked")]
    task = fan_out(jobs, errors, ThrottlesExceptions(max_exceptions=1, when=condition))
    jobs.dispatch_many([task(), task()])

    drain(jobs)[1].assert_released(60 if matches else 7)


@pytest.mark.parametrize(("other", "delay", "attempts"), [(OSError(5), 600, 0), (ValueError(), 7, 1)])
def test_the_longest_pause_opens_the_circuit_and_an_ordinary_error_still_counts(jobs, other, delay, attempts):
    circuit = ThrottlesExceptions(when=OSError, retry_after=lambda error: error.args[0])
    task = fan_out(jobs, [other, OSError(600)], circuit)
    jobs.dispatch_many([task(), task()])

    refused, blocked = drain(jobs)

    assert (refused.delay, refused.settlement.counters.attempts) == (delay, attempts)
    blocked.assert_released(600)
