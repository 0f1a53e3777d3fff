"""A supervisor or a worker is suspended, as by a debugger, and the other one copes."""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest

from tests.support.faults.app import Brief, Gated
from tests.support.faults.hard_jobs import Misbehaving
from tests.support.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, required_redis


def suspend(pid: int) -> None:
    """Suspend the process. The kernel treats it as stopped only once all its threads are."""
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_STOPPED)
    for thread in Path(f"/proc/{pid}/task").glob("*/stat"):
        wait_until(lambda: thread.read_text().rpartition(") ")[2].startswith("T"))  # noqa: B023  # called within this iteration


def is_gone(pid: int) -> bool:
    """Return whether the process has exited, even if it has not been reaped."""
    return not psutil.pid_exists(pid) or psutil.Process(pid).status() == psutil.STATUS_ZOMBIE


def test_a_suspended_worker_does_not_delay_shutdown(site: Site) -> None:
    supervisor = site.supervise().started()
    (child,) = supervisor.children
    suspend(child)

    supervisor.send(signal.SIGTERM)

    assert supervisor.wait(10) == 0, supervisor.log  # long before the grace period expires
    assert is_gone(child)
    assert "is being killed" not in supervisor.log


@pytest.mark.release
def test_a_worker_keeps_its_job_while_its_supervisor_is_suspended(site: Site) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=5)
        supervisor = site.supervise().started()
        (child,) = supervisor.children
        (job_id,) = site.dispatch(Gated("one"))
        wait_until(lambda: site.ledger("begin"))
        other_worker = site.work().started()  # would reclaim the job if its lease expired
        proxy.delay = 0.3  # so that the resumed supervisor checks the leases before its first renewal completes

        suspend(supervisor.pid)
        deadline = time.monotonic() + 1.5 * 5
        wait_until(lambda: time.monotonic() > deadline)
        supervisor.process.send_signal(signal.SIGCONT)
        site.dispatch(Brief("next"))
        wait_until(lambda: site.ledger("end", label="next"))
        for attempt in (1, 2):
            site.open_gate("one", attempt)
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [line["attempt"] for line in site.ledger("begin", job=job_id)] == [1]
        assert [line["pid"] for line in site.ledger("end", job=job_id)] == [child]
        assert supervisor.children == [child]
        assert supervisor.lines("WARNING") == other_worker.lines("WARNING") == []
        site.close()


@pytest.mark.release
def test_a_job_is_not_started_if_its_lease_may_have_expired_during_the_pop(site: Site) -> None:
    """Another connection locks the file, so the worker's pop waits for longer than the lease."""
    site.connection["retry_after"] = 2.5
    supervisor = site.supervise().started()
    supervisor.process.send_signal(signal.SIGUSR2)
    wait_until(lambda: "Workers paused until SIGCONT." in supervisor.log)
    site.dispatch(Misbehaving("sleep", seconds=1))
    with site.driver() as driver, driver.engine.connect() as holder:
        holder.exec_driver_sql("BEGIN IMMEDIATE")

        supervisor.process.send_signal(signal.SIGCONT)
        wait_until(lambda: "Workers resumed." in supervisor.log)
        deadline = time.monotonic() + 1.4 * 2.5
        wait_until(lambda: time.monotonic() > deadline)
        holder.rollback()
    wait_until(lambda: site.ledger("end"))
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert [line["attempt"] for line in site.ledger("begin")] == [1]
    assert "is being killed" not in supervisor.log


def test_a_suspended_worker_finishes_its_job_after_its_supervisor_dies(site: Site) -> None:
    """The kernel sends SIGHUP to a stopped process group whose parent has gone."""
    supervisor = site.supervise().started()
    (child,) = supervisor.children
    (job_id,) = site.dispatch(Gated("one"))
    wait_until(lambda: site.ledger("begin"))
    suspend(child)

    supervisor.process.kill()
    supervisor.wait()
    wait_until(lambda: "The supervisor has exited" in supervisor.log or is_gone(child))
    site.open_gate("one", 1)
    wait_until(lambda: is_gone(child))

    assert [line["job"] for line in site.ledger("end")] == [job_id]
    assert site.sizes() == (0, 0, 0, 0)
