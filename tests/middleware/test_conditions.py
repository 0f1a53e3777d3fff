"""All middleware matches exceptions in the same way, and warns about a condition that cannot be false."""

import pytest

from flask_jobs import FailOnException, Skip, ThrottlesExceptions, WithoutOverlapping
from tests.support.apps import Order

CONDITIONS = [
    ConnectionError,
    (KeyError, ConnectionError),
    [KeyError, lambda error: isinstance(error, ConnectionError)],
    KeyError | ConnectionError,
    lambda error: isinstance(error, ConnectionError),
]


async def never(argument):
    return False


def raising(jobs, name, error, middleware):
    @jobs.task(name, middleware=[middleware])
    def task():
        raise error

    return task()


@pytest.mark.parametrize(("error", "matches"), [(ConnectionResetError, True), (ValueError, False)])
def test_only_matching_errors_open_the_circuit_or_fail_the_job(jobs, error, matches):
    for number, condition in enumerate(CONDITIONS):
        opened = []
        breaker = ThrottlesExceptions(max_exceptions=1, report=opened.append, when=condition)

        jobs.run(raising(jobs, f"keyword{number}", error, breaker))
        jobs.run(raising(jobs, f"method{number}", error, breaker.when(condition)))
        result = jobs.run(raising(jobs, f"fail{number}", error, FailOnException(condition)))

        assert (len(opened), result.delay is None) == (2 * matches, matches), condition


def test_a_condition_that_is_true_by_accident_warns(shop, jobs):
    mistakes = [never, lambda each: never(each), lambda _: KeyError, lambda _: "".isdigit, lambda _: (x for x in ())]
    mistakes += [lambda _: shop.session.query(Order), lambda _: Order.state]
    kinds = [Skip.when, Skip.unless, FailOnException, ThrottlesExceptions().when]
    for number, middleware in enumerate(kind(mistake) for kind in kinds for mistake in mistakes):
        with pytest.warns(RuntimeWarning, match="is always true"):
            jobs.run(raising(jobs, f"task{number}", ValueError, middleware))


def test_a_breaker_warns_about_a_value_that_is_no_condition():
    with pytest.warns(RuntimeWarning, match="counts no error"):
        ThrottlesExceptions(when="ConnectionError")


@pytest.mark.parametrize("middleware", [WithoutOverlapping, ThrottlesExceptions])
def test_a_function_as_a_key_warns(middleware):
    with pytest.warns(RuntimeWarning, match="does not call a function"):
        middleware(lambda job: job.order.id)
