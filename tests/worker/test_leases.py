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
from flask_jobs.execution.processor import HeldJob
from flask_jobs.job import Job
from flask_jobs.worker.leases import LeaseRenewer
from tests.support.in_memory.values import NOW, envelope, reservation
from tests.support.in_memory.worker_harness import WorkerHarness, connection_lost
from tests.support.processes import wait_until


class LosesLeases(MemoryDriver):
    """Reports every lease as lost, once the test allows it to reply."""

    def __init__(self) -> None:
        super().__init__(retry_after=0.06)
        self.renew_called = threading.Event()
        self.may_reply = threading.Event()

    def renew(self, reservations: Sequence[Reservation]) -> list[Reservation]:
        self.renew_called.set()
        assert self.may_reply.wait(5)
        return list(reservations)


def test_settled_lease_is_not_reported_as_lost(caplog: pytest.LogCaptureFixture):
    caplog.set_level(logging.INFO, "flask_jobs")
    driver = LosesLeases()
    with LeaseRenewer(driver, is_enabled=True, retry_after=90) as renewal:
        lease = renewal.hold([reservation()], sent=clock.monotonic())[0]
        assert driver.renew_called.wait(5)
        lease.is_held = False
        driver.may_reply.set()

    assert caplog.records == []


def test_lost_lease_is_logged_at_info_level_with_its_job(caplog: pytest.LogCaptureFixture):
    caplog.set_level(logging.INFO, "flask_jobs")
    driver = LosesLeases()
    driver.may_reply.set()
    with LeaseRenewer(driver, is_enabled=True, retry_after=90) as renewal:
        renewal.hold([reservation()], sent=clock.monotonic())[0]
        assert driver.renew_called.wait(5)

    (record,) = [record for record in caplog.records if "lost its lease" in record.getMessage()]
    assert record.levelno == logging.INFO
    assert record.__dict__.items() >= {"job_name": "demo", "queue": "default", "attempt": 1}.items()
    assert record.__dict__["job_id"] in record.getMessage()


def test_lease_is_measured_from_when_the_request_was_sent():
    driver = MemoryDriver(retry_after=50)
    lease = LeaseRenewer(driver, is_enabled=False, retry_after=90).hold([reservation()], sent=clock.monotonic() - 51)[0]

    assert lease.has_expired
    assert not HeldJob(reservation(), clock.monotonic() + 1).has_expired


def test_renewal_extends_the_lease():
    driver = MemoryDriver(retry_after=0.3, now=lambda: NOW)
    driver.push([Push(envelope())])
    (held,) = driver.pop(["default"], "token", Room()).reservations
    with LeaseRenewer(driver, is_enabled=True, retry_after=90) as renewal:
        lease = renewal.hold([held], sent=clock.monotonic())[0]
        first_expiry = lease.lease_ends

        wait_until(lambda: clock.monotonic() > first_expiry and not lease.has_expired)


class FailsFirstRenewal(MemoryDriver):
    """Loses the connection on the first renewal."""

    is_unavailable = True

    def renew(self, reservations: Sequence[Reservation]) -> list[Reservation]:
        if self.is_unavailable:
            self.is_unavailable = False
            raise ConnectionLost("The store did not answer.")
        return super().renew(reservations)


def test_renewal_continues_when_logging_a_failed_renewal_raises():
    def broken_filter(record: logging.LogRecord) -> bool:
        raise KeyError("a bug of the application")

    driver = FailsFirstRenewal(retry_after=0.3, now=lambda: NOW)
    driver.push([Push(envelope())])
    (held,) = driver.pop(["default"], "token", Room()).reservations
    logger = logging.getLogger("flask_jobs._internal.threads")
    logger.addFilter(broken_filter)
    try:
        with LeaseRenewer(driver, is_enabled=True, retry_after=90) as renewal:
            lease = renewal.hold([held], sent=clock.monotonic())[0]
            first_expiry = lease.lease_ends

            wait_until(lambda: lease.lease_ends > first_expiry)
    finally:
        logger.removeFilter(broken_filter)


def test_the_lease_of_a_long_job_is_renewed(harness: WorkerHarness) -> None:
    found: list[object] = []
    store = harness.store
    store.retry_after = 0.3

    def handle(self: Job) -> None:
        for _ in range(3):
            store.time += 0.2
            wait_until(lambda: store.find(job_id).leased_until > store.time + 0.2)
            found.extend(store.pop(["default"], "another", Room()).reservations)

    harness.register("demo", handle)
    job_id = store.add("demo")

    harness.work()

    assert found == []
    assert harness.signals() == ["job-processing", "job-processed"]


def test_lease_of_a_long_job_expires_without_renewal(realtime: WorkerHarness) -> None:
    realtime.register(
        "demo", lambda self: wait_until(lambda: bool(realtime.store.pop(["default"], "another", Room()).reservations))
    )
    realtime.store.add("demo")

    realtime.work(renew=False)

    assert "renew" not in realtime.store.calls
    assert realtime.signals() == ["job-processing", "settlement-lost"]


def test_failed_renewal_is_retried(harness: WorkerHarness, caplog: pytest.LogCaptureFixture) -> None:
    harness.store.retry_after = 0.3
    harness.store.before["renew"] = [connection_lost(), StoreRefused("locked"), KeyError("a bug")]
    harness.register("demo", lambda self: wait_until(lambda: harness.store.calls.count("renew") > 3))
    harness.store.add("demo")

    harness.work()

    assert harness.signals() == ["job-processing", "job-processed"]
    levels = [record.levelno for record in caplog.records if "could not be renewed" in record.getMessage()]
    assert levels == [logging.WARNING, logging.ERROR]


@pytest.mark.alone
def test_failed_renewals_are_retried_before_the_lease_expires(realtime: WorkerHarness) -> None:
    remaining: list[float] = []

    def handle(self: Job) -> None:
        expires = realtime.store.find(job_id).leased_until
        wait_until(lambda: realtime.store.calls.count("renew") > 3)
        remaining.append(expires - clock.now())

    realtime.store.before["renew"] = [connection_lost()] * 3
    realtime.register("demo", handle)
    job_id = realtime.store.add("demo")

    realtime.work()

    assert remaining[0] > 0


def test_a_lost_lease_is_logged_once(harness: WorkerHarness, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "flask_jobs")
    harness.store.retry_after = 0.09

    def handle(self: Job) -> None:
        harness.store.time += 100
        assert harness.store.pop(["default"], "successor", Room()).reservations
        wait_until(lambda: "lost its lease" in caplog.text)
        time.sleep(0.1)

    harness.register("demo", handle)
    harness.store.add("demo")

    harness.work(max_jobs=1)

    assert caplog.text.count("lost its lease") == 1
