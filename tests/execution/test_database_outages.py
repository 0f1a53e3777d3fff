"""A job that cannot start because the app's database is unavailable keeps its attempts."""

import json
import sqlite3
import time
from contextlib import ExitStack, contextmanager

import pytest
import sqlalchemy as sa

from flask_jobs import (
    ConnectionLost,
    FailOnException,
    Limit,
    RateLimited,
    Skip,
    ThrottlesExceptions,
    WithoutOverlapping,
    current_job,
)
from flask_jobs.events import job_processing
from tests.support.apps import Note, Order, note
from tests.support.processes import free_port
from tests.support.stores import DAY, STORES, command, drain, on, warnings_in


@pytest.fixture
def shop(open_store):
    return open_store(separate={})


@contextmanager
def outage(shop, message="connection refused"):
    def refuse(*_):
        raise sqlite3.OperationalError(message)

    shop.session.close()
    shop.engine.dispose()
    sa.event.listen(shop.engine, "do_connect", refuse)
    try:
        yield
    finally:
        sa.event.remove(shop.engine, "do_connect", refuse)


def dispatch(shop, name="invoice", **options):
    task = shop.jobs.task(name, **{"max_attempts": 1, **options})(lambda order: note(f"attempt {current_job.attempt}"))
    return shop.jobs.dispatch(task(shop.add_order()))


def work_for(seconds, jobs, travel):
    """Run the jobs whenever they are due, until none is left or the time is up. Return the results."""
    results, ends = [], time.time() + seconds
    while time.time() < ends and (due := drain(jobs)):
        results += due
        travel(max(result.delay or 0 for result in due) + 0.01)
    return results


@on(*STORES)
@pytest.mark.parametrize("options", [{}, {"keep_result": 60}, {"max_releases": 1}, {"unique": True}], ids=str)
def test_a_job_waits_with_a_growing_delay_and_then_has_its_first_attempt(shop, jobs, travel, options):
    dispatch(shop, **options)

    with outage(shop):
        delays = [result.delay for result in work_for(600, jobs, travel)]
    drain(jobs)

    assert delays[0] <= 2 < 60 <= delays[-1] <= 120
    assert shop.noted == ["attempt 1"]


@on(*STORES)
def test_attempts_count_again_after_an_hour(shop, jobs, travel):
    sent, began = dispatch(shop, max_attempts=3), time.time()

    with outage(shop):
        results = work_for(DAY, jobs, travel)

    assert [result.error is not None for result in results[-4:]] == [False, True, True, True]
    assert jobs.find_job(sent).state == "failed"
    assert 3_600 < time.time() - began < 3_900


def test_a_second_outage_gets_its_own_hour(shop, jobs, travel):
    task = jobs.task("flaky", max_attempts=2, backoff=DAY)(lambda order: 1 / (current_job.attempt - 1))
    jobs.dispatch(task(shop.add_order()))

    for _ in range(2):
        with outage(shop):
            work_for(3_000, jobs, travel)
        (result,) = drain(jobs)
        travel(DAY + 1)

    result.assert_done()


@pytest.mark.parametrize(("option", "state"), [("retry_until", "failed"), ("expires", "expired")])
def test_deadlines_apply_during_an_outage(shop, jobs, travel, option, state):
    sent = dispatch(shop, **{option: 60})

    with outage(shop):
        work_for(200, jobs, travel)

    assert jobs.find_job(sent).outcome == state


def test_an_outage_under_a_lock_frees_it_and_is_no_error_for_outer_middleware(shop, jobs, travel):
    with ExitStack() as stack:
        outages = [outage(shop)]
        begin_outage = Skip.when(lambda job: bool(outages and stack.enter_context(outages.pop())))
        guards = [FailOnException(Exception), ThrottlesExceptions(max_exceptions=1)]
        dispatch(shop, middleware=[*guards, begin_outage, WithoutOverlapping()])
        jobs.work_one().assert_released()
    travel(3)
    drain(jobs)

    assert shop.noted == ["attempt 1"]


class TenantUnknown(Exception):
    pass


class LoadTenant:
    """Middleware of the app's that queries its database."""

    def __init__(self, shop):
        self.shop = shop

    def handle(self, job, call_next):
        self.shop.session.get(Order, 1)
        call_next()


class Translate:
    def handle(self, job, call_next):
        try:
            call_next()
        except Exception as error:
            raise TenantUnknown from error


class Swallow:
    def handle(self, job, call_next):
        try:
            call_next()
        except sa.exc.OperationalError:
            note("handled")


APP_LAYERS = {
    "middleware": lambda shop: [LoadTenant(shop)],
    "condition": lambda shop: [Skip.when(lambda job: shop.session.get(Order, 1) is not None)],
    "under a lock": lambda shop: [WithoutOverlapping(), LoadTenant(shop)],
    "translated": lambda shop: [Translate(), LoadTenant(shop)],
    "translated twice": lambda shop: [Translate(), Translate(), LoadTenant(shop)],
}


def dispatch_guarded(jobs, *layers):
    return jobs.dispatch(jobs.task("guarded", max_attempts=1, middleware=layers)(lambda: note("ran"))())


@pytest.mark.parametrize("layers", APP_LAYERS)
def test_an_unhandled_outage_in_the_apps_middleware_uses_no_attempt_and_opens_no_circuit(shop, jobs, travel, layers):
    dispatch_guarded(jobs, FailOnException(KeyError), ThrottlesExceptions(max_exceptions=1), *APP_LAYERS[layers](shop))

    with outage(shop):
        drain(jobs)
    travel(3)
    drain(jobs)

    assert shop.noted == ["ran"]


@pytest.mark.parametrize("layers", APP_LAYERS)
def test_an_outage_in_the_apps_middleware_reaches_fail_on_exception(shop, jobs, layers):
    expected = TenantUnknown if "translated" in layers else sa.exc.OperationalError
    dispatch_guarded(jobs, FailOnException(expected), *APP_LAYERS[layers](shop))

    with outage(shop):
        jobs.work_one().assert_failed_with(expected)


def test_outer_middleware_can_handle_an_outage_in_the_apps_middleware(shop, jobs):
    dispatch_guarded(jobs, Swallow(), LoadTenant(shop))

    with outage(shop):
        jobs.work_one().assert_skipped()

    assert shop.noted == ["handled"]


@pytest.mark.parametrize("layers", APP_LAYERS)
def test_drain_raises_an_outage_in_the_apps_middleware_and_keeps_the_job(shop, jobs, layers):
    with jobs.fake() as fake:
        dispatch_guarded(jobs, *APP_LAYERS[layers](shop))
        with outage(shop), pytest.raises((TenantUnknown, sa.exc.OperationalError)):
            fake.drain(raise_errors=True)
        fake.drain(travel=True, raise_errors=True)

    assert shop.noted == ["ran"]


def test_drain_does_not_raise_an_outage_while_rows_are_loaded(shop, jobs):
    with jobs.fake() as fake:
        dispatch(shop)
        with outage(shop):
            (result,) = fake.drain(raise_errors=True)

    result.assert_released()


def test_drain_does_not_raise_an_outage_while_rows_are_reloaded_for_a_unique_job(shop, jobs):
    with jobs.fake() as fake, ExitStack() as stack:
        dispatch(shop, unique="until_processing")
        stack.enter_context(job_processing.connected_to(lambda *_, **__: stack.enter_context(outage(shop))))
        (result,) = fake.drain(raise_errors=True)

    result.assert_released()


class LockPerTenant:
    """Middleware of the app's that delegates to a lock."""

    def handle(self, job, call_next):
        WithoutOverlapping("tenant").handle(job, call_next)


class OptionalLock(WithoutOverlapping):
    def handle(self, job, call_next):
        try:
            super().handle(job, call_next)
        except ConnectionLost:
            call_next()


@pytest.fixture
def shop_without_locks(open_store):
    """A shop whose lock backend is unreachable."""
    locks = {"driver": "redis", "url": f"redis://127.0.0.1:{free_port()}"}
    shop = open_store(separate={}, JOBS_CONNECTIONS={"locks": locks}, JOBS_STORE="locks")
    shop.jobs.limiter("api")(lambda job: Limit.per_minute(1))
    return shop


@pytest.mark.parametrize(
    "layer",
    [WithoutOverlapping(), RateLimited("api"), ThrottlesExceptions(), LockPerTenant()],
    ids=lambda layer: type(layer).__name__,
)
def test_an_outage_of_the_lock_backend_is_no_error_for_outer_middleware(shop_without_locks, layer):
    jobs = shop_without_locks.jobs
    dispatch_guarded(jobs, FailOnException(Exception), layer)

    result = jobs.work_one()

    result.assert_released()
    assert result.settlement.counters.attempts == 0


def test_a_subclass_of_a_lock_can_handle_an_outage_of_the_lock_backend(shop_without_locks):
    dispatch_guarded(shop_without_locks.jobs, OptionalLock())

    shop_without_locks.jobs.work_one().assert_done()

    assert shop_without_locks.noted == ["ran"]


def test_an_outage_while_a_carried_value_is_restored_uses_no_attempt(shop, jobs):
    jobs.carry("tenant", read=lambda: 1, restore=lambda key: shop.session.get(Order, key))
    dispatch(shop)

    with outage(shop):
        result = jobs.work_one()

    assert (result.error, result.settlement.counters.attempts) == (None, 0)


def test_an_outage_in_the_jobs_own_query_uses_an_attempt(shop, jobs):
    jobs.dispatch(jobs.task("by-id", max_attempts=1)(lambda key: shop.session.get(Order, key))(1))

    with outage(shop):
        jobs.work_one().assert_failed_with(sa.exc.OperationalError)


def test_a_worker_slows_down_warns_once_and_runs_the_jobs_that_need_no_rows(shop, jobs, caplog):
    for number in range(6):
        dispatch(shop, f"invoice-{number}")
    jobs.dispatch(Note("no rows"))

    with outage(shop):
        began = time.monotonic()
        shop.work()

    (warning,) = warnings_in(caplog)
    assert "the app's database is unreachable" in warning
    assert time.monotonic() - began >= 6 * 0.05
    assert shop.noted == ["no rows"]


@pytest.mark.parametrize(
    ("message", "problem"), [("connection refused", "unreachable"), ("sorry, too many clients", "out of connections")]
)
def test_one_finding_covers_all_queues_and_names_until_the_database_is_back(shop, jobs, travel, message, problem):
    def work_and_read_findings():
        while jobs.work_one("a", "b"):
            pass
        return [finding["title"] for finding in json.loads(command(shop, "status", "--json"))["findings"]]

    for queue in "ab":
        dispatch(shop, f"invoice-{queue}", queue=queue)
    seen = []
    with outage(shop, message):
        for _ in range(25):
            seen.append(work_and_read_findings())
            travel(121)

    assert seen == [[], *[[f"The app's database is {problem}"]] * 24]
    assert work_and_read_findings() == []
