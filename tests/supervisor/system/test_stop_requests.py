"""A stop request outlives the worker, the attempt and the reservation that it was made for."""

from __future__ import annotations

import os
import signal

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Entry, Event, Release, Room
from flask_jobs.testing.contract.support import pop_one
from tests.support.faults.app import Brief, Gated, jobs
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def stop(site: Site, job_id: str) -> None:
    with site.app.app_context():
        assert jobs.stop(job_id)


def wait_for_poll(site: Site) -> None:
    """Wait until a supervisor has polled, which it shows by deleting the stop request for a finished job."""
    (job_id,) = site.dispatch(Brief(), queue="unserved")
    with site.driver() as driver:
        reservation = pop_one(driver, "unserved")
        stop(site, job_id)
        driver.settle([Ack(reservation)])
        wait_until(lambda: driver.find_note("orders", f"stop/{job_id}") is None)


@pytest.mark.release
def test_a_stopped_job_is_marked_as_failed_if_its_worker_dies(site_on_each_store: Site) -> None:
    site = site_on_each_store
    (job_id,) = site.dispatch(Misbehaving("sleep", seconds=600, limit=0, bad=1))
    site.supervise()
    (begun,) = wait_until(lambda: site.ledger("begin"))

    os.kill(begun["pid"], signal.SIGSTOP)  # so that it cannot react to the request
    stop(site, job_id)
    os.kill(begun["pid"], signal.SIGKILL)
    wait_until(lambda: site.ledger("hook") or site.ledger("end"))

    assert [hook["error"] for hook in site.ledger("hook")] == ["JobStopped"]
    assert (len(site.ledger("begin")), site.failed()[0].counters.attempts) == (1, 1)


@pytest.mark.release
def test_a_prefetched_job_that_is_stopped_and_then_requeued_does_not_start(site_on_each_store: Site) -> None:
    site, token = site_on_each_store, new_id()
    (job_id,) = site.dispatch(Misbehaving("sleep", bad=0))
    with site.driver() as driver:
        driver.pop(["default"], token, Room())
        stop(site, job_id)
        driver.pause("default")
        driver.recover(token)
    site.supervise().started()
    for _ in range(2):  # between two polls, the supervisor passes the requests on to its workers
        wait_for_poll(site)

    site.command("resume", "default")
    wait_until(lambda: site.ledger("hook") or site.ledger("end"))

    assert [hook["error"] for hook in site.ledger("hook")] == ["JobStopped"]
    assert not site.ledger("begin")


def test_a_job_stopped_just_before_it_is_released_fails_without_waiting_for_the_backoff(site: Site) -> None:
    (job_id,) = site.dispatch(Misbehaving("sleep", bad=0))
    with site.driver() as driver:
        reservation = pop_one(driver)
        stop(site, job_id)
        entry = Entry(Event.ERROR, reservation.now, 1)
        driver.settle([Release(reservation, After(86_400), reservation.counters, entry)])

    site.supervise()
    (hook,) = wait_until(lambda: site.ledger("hook"))

    assert hook["error"] == "JobStopped"
    assert not site.ledger("begin")


def test_a_cancellation_spares_other_threads_and_kills_a_stuck_job_once_it_is_alone(site: Site) -> None:
    ids = site.dispatch(Gated("cancelled"), Misbehaving("sleep in one", seconds=600, limit=0), Gated("other"))
    supervisor = site.supervise("--threads", "3", "--grace", "1")
    wait_until(lambda: len(site.ledger("begin")) == 3)

    with site.app.app_context():
        assert all(jobs.cancel(job_id, running=True) for job_id in ids[:2])
        wait_until(lambda: site.stored(ids[0]) is None)
        for _ in range(4):  # longer than a stopped job may take
            wait_for_poll(site)
        site.open_gate("other", 1)
        wait_until(lambda: not any(map(site.stored, ids)))

        assert [jobs.find_job(job_id).outcome for job_id in ids] == ["cancelled", "cancelled", "succeeded"]
    assert len(site.ledger("begin")) == 3
    assert (site.failed(), site.ledger("hook"), supervisor.lines("ERROR")) == ([], [], [])
