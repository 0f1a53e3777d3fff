"""Killing `flask jobs retry` at any point neither loses nor duplicates a failed job."""

from __future__ import annotations

import random
import signal
import time
from typing import Any

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Counters, ErrorRecord, Fail, Room
from tests.support.faults.app import Brief, Broken
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def fail(site: Site, amount: int) -> list[str]:
    """Create `amount` failed jobs that would succeed if retried."""
    ids = site.dispatch(*[Brief("again")] * amount)
    room = Room(limit=1_000, box=1_000.0, means={"faults.brief": 0.0})
    with site.driver() as driver:
        while popped := driver.pop(["default"], new_id(), room).reservations:
            driver.settle([Fail(each, ErrorRecord("E", "m"), Counters(attempts=1, errors=1)) for each in popped])
    return ids


def failed_and_queued(site: Site) -> tuple[list[str], list[Any]]:
    """Return the ids of the failed jobs, and the `retried_from` of the queued ones."""
    with site.driver() as driver, driver.engine.connect() as connection:
        failed = connection.exec_driver_sql("SELECT id FROM flask_jobs_failed").scalars().all()
        queued = connection.exec_driver_sql("SELECT retried_from FROM flask_jobs").scalars().all()
        return list(failed), list(queued)


@pytest.mark.release
@pytest.mark.alone
def test_a_killed_retry_all_loses_no_job_and_can_be_run_again(site: Site) -> None:
    ids = fail(site, 8_000)
    seen = []
    for _ in range(4):
        left = len(failed_and_queued(site)[0])
        if left == 0:  # on a busy machine the command may finish before it is killed
            break
        retry = site.flask("jobs", "retry", "all")
        wait_until(lambda left=left: len(failed_and_queued(site)[0]) < left)
        time.sleep(random.random() * 0.02)
        retry.send(signal.SIGKILL)
        retry.wait()
        failed, queued = failed_and_queued(site)
        seen.append(sorted(failed + queued) == sorted(ids))

    first, second = (site.flask("jobs", "retry", "all") for _ in range(2))
    codes = [first.wait(), second.wait()]

    assert seen
    assert all(seen)
    assert codes == [0, 0]
    failed, queued = failed_and_queued(site)
    assert (failed, sorted(queued)) == ([], sorted(ids))


@pytest.mark.release
def test_a_killed_retry_of_one_job_neither_loses_nor_duplicates_it(site: Site) -> None:
    (job_id,) = fail(site, 1)
    seen = []
    for _ in range(4):
        retry = site.flask("jobs", "retry", job_id)
        time.sleep(0.3 + random.random() * 0.5)  # roughly the command's run time
        retry.send(signal.SIGKILL)
        retry.wait()
        seen.append(sorted([*failed_and_queued(site)[0], *failed_and_queued(site)[1]]))

    assert seen == [[job_id]] * 4


def test_retrying_a_job_that_keeps_failing_creates_no_duplicates(site: Site) -> None:
    site.dispatch(Broken())
    site.drain()
    for _ in range(3):
        (failed,) = site.failed()
        site.command("retry", failed.envelope.id)
        site.drain()
    listed = site.failed()

    outputs = [site.command("retry", "all") for _ in range(2)]

    assert len(listed) == 1
    assert [text.splitlines()[-1] for text in outputs] == ["1 retried.", "No failed job matches."]
    site.drain()
    assert len(site.ledger("begin", label="broken")) == 5
    assert len({line["job"] for line in site.ledger("begin")}) == 5
    assert site.sizes() == (0, 0, 0, 1)
