"""A supervisor requeues a dead worker's jobs without waiting for their leases, and renews those of running jobs."""

from __future__ import annotations

import os
import signal

import psutil
import pytest

from flask_jobs.driver.stored import State
from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_the_job_of_a_killed_worker_runs_again_without_waiting_for_its_lease(site: Site) -> None:
    site.connection["retry_after"] = 600
    worker = site.supervise("--processes", "2").started()
    (job_id,) = site.dispatch(Misbehaving("sleep", bad=1))
    (first,) = wait_until(lambda: site.ledger("begin"))

    os.kill(first["pid"], signal.SIGKILL)
    wait_until(lambda: site.ledger("end"), within=10)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert [(line["job"], line["attempt"]) for line in site.ledger("begin")] == [(job_id, 1), (job_id, 2)]
    assert site.ledger("begin", attempt=2)[0]["pid"] != first["pid"]
    died, released = worker.lines("WARNING")
    assert died.endswith(f"was ended by signal 9 (SIGKILL); it was running [job:{job_id}] faults.hard.")
    assert f"WARNING supervisor [job:{job_id}] faults.hard (queue default, attempt 1) released" in released
    wait_until(lambda: len(worker.children) == 2)


@pytest.mark.release
def test_a_job_that_holds_the_gil_for_three_lease_periods_keeps_its_lease(site: Site) -> None:
    site.connection["retry_after"] = 2
    (job_id,) = site.dispatch(Misbehaving("hold", seconds=6.5))

    worker = site.supervise("--processes", "2")  # the second worker would reclaim the job if its lease expired
    wait_until(lambda: site.ledger("end"), within=60)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    (begun,), (ended,) = site.ledger("begin"), site.ledger("end")
    assert (begun["job"], begun["attempt"]) == (job_id, 1)
    assert ended["at"] - begun["at"] > 2 * 2
    assert worker.lines("WARNING") == []


@pytest.mark.release
def test_a_worker_suspended_past_its_lease_is_killed_before_the_job_runs_again(site: Site) -> None:
    site.connection["retry_after"] = 2
    (job_id,) = site.dispatch(Gated("one"))
    worker = site.supervise()
    (frozen,) = wait_until(lambda: site.ledger("begin"))

    os.kill(frozen["pid"], signal.SIGSTOP)
    wait_until(lambda: len(site.ledger("begin")) == 2)
    is_gone = not psutil.pid_exists(frozen["pid"])
    stored = site.stored(job_id)
    site.open_gate("one", 1)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert is_gone
    assert [line["attempt"] for line in site.ledger("begin")] == [1, 1]
    assert stored is not None
    assert (stored.counters.interruptions, stored.counters.attempts) == (1, 1)
    assert len(site.ledger("end")) == 1
    assert [line for line in worker.lines("WARNING") if "could not be renewed in time" in line]


@pytest.mark.release
def test_a_supervisor_suspended_past_its_lease_discards_the_result_warns_once_and_continues(site: Site) -> None:
    site.connection["retry_after"] = 2
    (job_id,) = site.dispatch(Gated("one"))
    frozen = site.supervise()
    wait_until(lambda: site.ledger("begin"))
    frozen.send_all(signal.SIGSTOP)
    successor = site.supervise()
    wait_until(lambda: site.ledger("begin", attempt=2))

    site.open_gate("one", 1)
    frozen.send_all(signal.SIGCONT)
    wait_until(lambda: "settlement lost" in frozen.log)
    stored = site.stored(job_id)
    site.open_gate("one", 2)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))
    successor.send(signal.SIGTERM)
    code = successor.wait()
    site.dispatch(Brief("next"))
    wait_until(lambda: site.ledger("end", label="next"))

    assert stored is not None
    assert (stored.state, stored.counters.attempts) == (State.RESERVED, 2)
    assert frozen.log.count("settlement lost") == 1
    assert "Traceback" not in frozen.log
    assert len(site.ledger("end", attempt=2)) == 1
    assert (frozen.is_alive, code) == (True, 0)
