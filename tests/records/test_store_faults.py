"""When the store fails, a job with a result or steps runs no more often than a plain job."""

import time
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from flask_jobs import ConnectionLost, JobTimeout, StoreError, StoreRefused, current_job
from flask_jobs.records import claim
from flask_jobs.records.writer import RecordWriter
from tests.support.apps import Order, note
from tests.support.stores import SERVERS, STORES, drain, on

RECORD_WRITES = ("claim_record", "write_record")


@pytest.fixture
def outage(jobs, monkeypatch):
    """Makes driver methods raise for a number of seconds. Each failed call takes one second on the worker's clock."""
    driver, skipped = jobs.driver(), []
    monkeypatch.setattr(claim, "clock", SimpleNamespace(monotonic=lambda: len(skipped)))
    monkeypatch.setattr(time, "sleep", lambda seconds: None)
    for method in (RecordWriter.write, claim.Claim._retry):  # their default `sleep` was bound on import
        monkeypatch.setattr(method, "__defaults__", (time.sleep,))

    def begin(seconds, methods=(*RECORD_WRITES, "renew"), error=ConnectionLost):
        def break_method(name, call):
            def broken(*arguments, **options):
                if len(skipped) >= seconds:
                    return call(*arguments, **options)
                skipped.append(None)
                raise error("no reply")

            monkeypatch.setattr(driver, name, broken)

        for name in methods:
            break_method(name, getattr(driver, name))

    return begin


def with_result(send):
    send()


def in_step(send):
    current_job.step("send", send)
    current_job.step("after", int)


def before_step(send):
    send()
    current_job.step("after", int)


def after_step(send):
    current_job.step("before", int)
    send()


def dispatch(jobs, shape, fault, **options):
    keep_result = 60 if shape is with_result else None
    task = jobs.task("mail", keep_result=keep_result, backoff=0, **options)(
        lambda: shape(lambda: note("sent") or fault())
    )
    return jobs.dispatch(task())


@on(*STORES)
@pytest.mark.parametrize("shape", [with_result, in_step, before_step, after_step])
@pytest.mark.parametrize("error", [ConnectionLost, StoreRefused])
@pytest.mark.ci
def test_an_outage_shorter_than_the_lease_does_not_rerun_the_job(shop, jobs, outage, shape, error):
    dispatch(jobs, shape, lambda: outage(30, error=error))

    assert ([str(result) for result in drain(jobs)], shop.noted) == (["done"], ["sent"])


@on(*STORES)
@pytest.mark.parametrize("shape", [with_result, in_step, before_step])
@pytest.mark.ci
def test_an_outage_longer_than_the_lease_counts_as_an_attempt(shop, jobs, outage, shape):
    sent = dispatch(jobs, shape, lambda: outage(150), max_attempts=1)
    drain(jobs)

    assert (jobs.find_job(sent).state, shop.noted) == ("failed", ["sent"])


@on(*STORES)
@pytest.mark.parametrize("shape", [with_result, in_step, before_step])
@pytest.mark.parametrize("error", [ConnectionLost, StoreRefused])
def test_job_fails_without_a_retry_if_the_store_rejects_its_record(shop, jobs, outage, shape, error):
    dispatch(jobs, shape, lambda: outage(10**6, RECORD_WRITES, error))
    (result,) = drain(jobs)

    result.assert_failed_with(StoreError, "rejects the job's record")
    assert shop.noted == ["sent"]


@on(*STORES)
def test_a_step_is_stored_even_if_a_timeout_interrupts_the_write(shop, jobs, outage):
    dispatch(jobs, in_step, lambda: outage(1, ["write_record"], JobTimeout), max_attempts=1)

    drain(jobs)[-1].assert_done()
    assert shop.noted == ["sent"]


@on(*SERVERS)
@pytest.mark.parametrize("shape", [with_result, in_step, before_step, after_step])
def test_losing_a_connection_with_no_writes_does_not_rerun_the_job(shop, jobs, shape):
    def read_and_disconnect():
        shop.session.scalars(sa.select(Order)).all()
        shop.session.connection().connection.dbapi_connection.close()

    dispatch(jobs, shape, read_and_disconnect)

    assert ([str(result) for result in drain(jobs)], shop.noted) == (["done"], ["sent"])
