"""The result and effect of `jobs.stop()`. tests/browser/test_export.py stops a job in a real worker."""

from __future__ import annotations

import uuid

import pytest

from flask_jobs import InvalidArgument, StoreRefused, current_job
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, Note, Order


def test_stopping_a_running_job_stores_a_request(jobs_shop: InProcessShop) -> None:
    @jobs_shop.jobs.task("long", keep_result=60)
    def long() -> str:
        assert jobs_shop.jobs.stop(job) is True
        return jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["explain", current_job.id]).output

    job = jobs_shop.jobs.dispatch(long())
    jobs_shop.work()

    assert "stop by the application" in jobs_shop.jobs.find_job(job).value


@pytest.mark.parametrize("connection", ["database", "sync", "fake"])
def test_a_job_that_is_not_running_is_not_stopped(jobs_shop: InProcessShop, connection: str) -> None:
    job = jobs_shop.jobs.dispatch(Note("ran"), connection=connection)

    assert jobs_shop.jobs.stop(job) is False
    assert jobs_shop.jobs.stop(uuid.uuid4(), connection=connection) is False


def test_malformed_id_is_rejected(jobs_shop: InProcessShop) -> None:
    with pytest.raises(InvalidArgument):
        jobs_shop.jobs.stop("17")


def test_stop_does_not_wait_for_the_callers_own_sqlite_lock(jobs_shop: InProcessShop) -> None:
    job = jobs_shop.jobs.dispatch(Note("ran"))
    jobs_shop.session.add(Order())
    jobs_shop.session.flush()

    with pytest.raises(StoreRefused, match="commit it first"):
        jobs_shop.jobs.stop(job)
