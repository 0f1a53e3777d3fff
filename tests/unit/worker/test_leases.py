from __future__ import annotations

import logging
import threading
import time
from collections.abc import Sequence

import pytest

from flask_jobs import clock
from flask_jobs.driver.envelope import Reservation, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost, StoreRefused
from flask_jobs.execution.runner import HeldJob
from flask_jobs.job import Job
from flask_jobs.worker.leases import LeaseRenewer
from tests.support.processes import wait_until
from tests.unit.support.worker_harness import Bench, lost

from ..support.values import NOW, envelope, reservation


class Losing(MemoryDriver):
    """Says of every lease that it is lost, but lets the test do something first."""

    def __init__(self) -> None:
        super().__init__(retry_after=0.06)
        self.asked = threading.Event()
        self.may_answer = threading.Event()

    def renew(self, reservations: Sequence[Reservation]) -> list[Reservation]:
        self.asked.set()
        assert self.may_answer.wait(5)
        return list(reservations)


def test_a_lease_that_ended_by_being_settled_is_not_called_lost(caplog: pytest.LogCaptureFixture):
    caplog.set_level(logging.INFO, "flask_jobs")
    driver = Losing()
    with LeaseRenewer(driver, is_wanted=True, retry_after=90) as renewal:
        lease = renewal.hold([reservation()], sent=clock.monotonic())[0]
        assert driver.asked.wait(5)
        lease.is_held = False
        driver.may_answer.set()

    assert caplog.records == []


def test_a_lease_that_is_lost_is_called_so_with_its_job_and_without_a_warning(caplog: pytest.LogCaptureFixture):
    caplog.set_level(logging.INFO, "flask_jobs")
    driver = Losing()
    driver.may_answer.set()
    with LeaseRenewer(driver, is_wanted=True, retry_after=90) as renewal:
        renewal.hold([reservation()], sent=clock.monotonic())[0]
        assert driver.asked.wait(5)

    (record,) = [record for record in caplog.records if "lost its lease" in record.getMessage()]
    assert record.levelno == logging.INFO
    assert record.__dict__.items() >= {"job_name": "demo", "queue": "default", "attempt": 1}.items()
    assert record.__dict__["job_id"] in record.getMessage()


def test_a_lease_is_counted_from_before_the_store_was_asked():
    driver = MemoryDriver(retry_after=50)
    lease = LeaseRenewer(driver, is_wanted=False, retry_after=90).hold([reservation()], sent=clock.monotonic() - 51)[0]

    assert lease.has_expired
    assert not HeldJob(reservation(), clock.monotonic() + 1).has_expired


def test_a_renewed_lease_lasts_longer():
    driver = MemoryDriver(retry_after=0.3, now=lambda: NOW)
    driver.push([Push(envelope())])
    (held,) = driver.pop(["default"], "token", Room()).reservations
    with LeaseRenewer(driver, is_wanted=True, retry_after=90) as renewal:
        lease = renewal.hold([held], sent=clock.monotonic())[0]
        ends = lease.lease_ends

        wait_until(lambda: clock.monotonic() > ends and not lease.has_expired)


class Away(MemoryDriver):
    """Does not answer the first time that it is asked to renew."""

    is_away = True

    def renew(self, reservations: Sequence[Reservation]) -> list[Reservation]:
        if self.is_away:
            self.is_away = False
            raise ConnectionLost("The store did not answer.")
        return super().renew(reservations)


def test_leases_are_renewed_though_the_apps_logging_raises_when_that_failed_once():
    def cannot(record: logging.LogRecord) -> bool:
        raise KeyError("a bug of the application")

    driver = Away(retry_after=0.3, now=lambda: NOW)
    driver.push([Push(envelope())])
    (held,) = driver.pop(["default"], "token", Room()).reservations
    logger = logging.getLogger("flask_jobs._internal.threads")
    logger.addFilter(cannot)
    try:
        with LeaseRenewer(driver, is_wanted=True, retry_after=90) as renewal:
            lease = renewal.hold([held], sent=clock.monotonic())[0]
            ends = lease.lease_ends

            wait_until(lambda: lease.lease_ends > ends)
    finally:
        logger.removeFilter(cannot)


def test_the_lease_of_a_long_job_is_renewed(bench: Bench) -> None:
    found: list[object] = []
    store = bench.store
    store.retry_after = 0.3

    def handle(self: Job) -> None:
        for _ in range(3):
            store.time += 0.2
            wait_until(lambda: store.find(job_id).leased_until > store.time + 0.2)
            found.extend(store.pop(["default"], "another", Room()).reservations)

    bench.knows("demo", handle)
    job_id = store.add("demo")

    bench.work()

    assert found == []
    assert bench.signals() == ["job-processing", "job-processed"]


def test_without_renewal_the_lease_of_a_long_job_runs_out(live: Bench) -> None:
    live.knows(
        "demo", lambda self: wait_until(lambda: bool(live.store.pop(["default"], "another", Room()).reservations))
    )
    live.store.add("demo")

    live.work(renew=False)

    assert "renew" not in live.store.calls
    assert live.signals() == ["job-processing", "settlement-lost"]


def test_a_renewal_that_fails_is_tried_again(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    bench.store.retry_after = 0.3
    bench.store.before["renew"] = [lost(), StoreRefused("locked"), KeyError("a bug")]
    bench.knows("demo", lambda self: wait_until(lambda: bench.store.calls.count("renew") > 3))
    bench.store.add("demo")

    bench.work()

    assert bench.signals() == ["job-processing", "job-processed"]
    levels = [record.levelno for record in caplog.records if "could not be renewed" in record.getMessage()]
    assert levels == [logging.WARNING, logging.ERROR]


@pytest.mark.alone
def test_failed_renewals_are_retried_before_the_lease_expires(live: Bench) -> None:
    remaining: list[float] = []

    def handle(self: Job) -> None:
        expires = live.store.find(job_id).leased_until
        wait_until(lambda: live.store.calls.count("renew") > 3)
        remaining.append(expires - clock.now())

    live.store.before["renew"] = [lost()] * 3
    live.knows("demo", handle)
    job_id = live.store.add("demo")

    live.work()

    assert remaining[0] > 0


def test_a_lost_lease_is_logged_once(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "flask_jobs")
    bench.store.retry_after = 0.09

    def handle(self: Job) -> None:
        bench.store.time += 100
        assert bench.store.pop(["default"], "successor", Room()).reservations
        wait_until(lambda: "lost its lease" in caplog.text)
        time.sleep(0.1)

    bench.knows("demo", handle)
    bench.store.add("demo")

    bench.work(max_jobs=1)

    assert caplog.text.count("lost its lease") == 1
