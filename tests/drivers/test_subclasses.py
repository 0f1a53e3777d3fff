"""A subclass of a built-in driver that overrides a method for one job still sees every job."""

from __future__ import annotations

from contextlib import ExitStack, closing
from functools import partial

import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.testing import contract
from flask_jobs.testing.contract.support import push
from tests.support.servers import own_prefix, required_redis
from tests.support.tiers import first_then


@pytest.fixture(params=first_then(pytest.mark.ci, ["sqlite", "redis"]))
def kind(request):
    return request.param


@pytest.fixture
def open_with(kind, tmp_path):
    """Opens a driver whose class puts a mixin before the built-in driver."""

    def open_with(mixin):
        if kind == "redis":
            url = required_redis()
            prefix = stack.enter_context(own_prefix(url))
            create = partial(type("Custom", (mixin, RedisDriver), {}), url, prefix=prefix, connection="redis")
        else:
            create = partial(type("Custom", (mixin, DatabaseDriver), {}), open_engine(f"sqlite:///{tmp_path}/jobs.db"))
        driver = stack.enter_context(closing(create(retry_after=60.0)))
        driver.prepare()
        return driver

    with ExitStack() as stack:
        yield open_with


def test_cancel_many_calls_an_overridden_cancel(open_with):
    seen = []

    class Audited:
        def cancel(self, job_id):
            seen.append(job_id)
            return super().cancel(job_id)

    driver = open_with(Audited)
    job_ids = push(driver, 3)

    assert driver.cancel_many(job_ids[:2]) == [True, True]
    assert driver.cancel(job_ids[2])
    assert seen == job_ids
    assert driver.size("default") == Sizes()


def test_cancel_many_calls_a_patched_cancel(open_with, monkeypatch):
    driver = open_with(type("Plain", (), {}))
    monkeypatch.setattr(driver, "cancel", lambda job_id: False)

    assert driver.cancel_many(push(driver, 2)) == [False, False]


def test_a_subclass_that_overrides_both_methods_keeps_the_bulk_removal(open_with):
    seen = []

    class Audited:
        def cancel(self, job_id):
            return self.cancel_many([job_id])[0]

        def cancel_many(self, job_ids):
            seen.append(job_ids)
            return super().cancel_many(job_ids)

    driver = open_with(Audited)
    job_ids = push(driver, 3)

    assert driver.cancel_many(job_ids) == [True] * 3
    assert seen == [job_ids]


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["redis"])
def test_an_overridden_cancel_may_call_cancel_many(open_with):
    class Delegating:
        def cancel(self, job_id):
            return self.cancel_many([job_id])[0]

    driver = open_with(Delegating)

    assert driver.cancel_many(push(driver, 2)) == [True, True]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_an_overridden_cancellation_committed_is_called_for_each_job(open_with):
    seen = []

    class Audited:
        def cancellation_committed(self, job):
            seen.append(job)
            super().cancellation_committed(job)

    driver = open_with(Audited)
    removed = [driver.find(job_id) for job_id in push(driver, 2)]

    driver.cancellations_committed(removed)

    assert seen == removed


@pytest.mark.parametrize("kind", ["sqlite"])
def test_the_contract_lets_cancel_within_repeat_the_result_of_a_repeated_id(open_with):
    class AnswersById:
        def cancel_within(self, connection, job_ids):
            distinct = list(dict.fromkeys(job_ids))
            results = dict(zip(distinct, super().cancel_within(connection, distinct), strict=True))
            return [results[job_id] for job_id in job_ids]

    driver = open_with(AnswersById)
    suite = contract.CancelsWithinContract()

    suite.test_partitions_advance_after_many_jobs_are_cancelled_in_a_transaction(driver, driver.engine)


@pytest.mark.parametrize("kind", ["sqlite"])
def test_the_built_in_cancel_within_counts_a_repeated_id_once(open_with):
    driver = open_with(type("Plain", (), {}))
    job_ids = push(driver, 2)

    with driver.engine.begin() as connection:
        assert driver.cancel_within(connection, [*job_ids, job_ids[0]]) == [True, True, False]


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["redis"])
def test_on_redis_cancel_calls_an_overridden_cancel_many(open_with):
    seen = []

    class Audited:
        def cancel_many(self, job_ids):
            seen.extend(job_ids)
            return super().cancel_many(job_ids)

    driver = open_with(Audited)
    (job_id,) = push(driver, 1)

    assert driver.cancel(job_id)
    assert seen == [job_id]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_cancelling_one_job_calls_cancel_although_cancel_many_is_overridden_too(open_with):
    class WithoutBulk:
        def cancel(self, job_id):
            return super().cancel(job_id)

        def cancel_many(self, job_ids):
            raise PermissionError("Bulk cancellations are not allowed.")

    def create_driver(*args, **kwargs):
        return open_with(WithoutBulk)

    create_driver.keys = frozenset()
    app = Flask("shop")
    app.config.update(SECRET_KEY="invented", JOBS_DEFAULT="own", JOBS_CONNECTIONS={"own": {"driver": "own"}})
    jobs = Jobs()
    jobs.extend("own", create_driver)
    jobs.init_app(app)
    greet = jobs.task("greet")(lambda: None)

    with app.app_context():
        assert jobs.cancel(jobs.dispatch(greet()).id)
