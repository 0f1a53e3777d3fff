"""Of a supervisor and its workers one stands still, stopped as by a debugger, and the other makes the best of it."""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest

from tests.faults.app import Brief, Gated
from tests.faults.hard_jobs import Hard
from tests.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, required_redis


def stop(pid: int) -> None:
    """Let the process stand still. The kernel takes it for stopped only when all its threads are."""
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_STOPPED)
    for thread in Path(f"/proc/{pid}/task").glob("*/stat"):
        wait_until(lambda: thread.read_text().rpartition(") ")[2].startswith("T"))  # noqa: B023  # it is called here


def is_gone(pid: int) -> bool:
    """Whether the process has ended, also if its parent has not read its exit code."""
    return not psutil.pid_exists(pid) or psutil.Process(pid).status() == psutil.STATUS_ZOMBIE


def test_a_stopped_worker_does_not_hold_up_the_end_of_the_command(site: Site) -> None:
    supervisor = site.supervise().started()
    (child,) = supervisor.children
    stop(child)

    supervisor.send(signal.SIGTERM)

    assert supervisor.ended(10) == 0, supervisor.log  # long before the grace is over
    assert is_gone(child)
    assert "is being killed" not in supervisor.log


@pytest.mark.slow
def test_a_worker_keeps_its_job_while_its_supervisor_stands_still(site: Site) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379) as proxy:
        site.name = "redis"
        site.connection.update(driver="redis", url=proxy.url, prefix=prefix, retry_after=5)
        supervisor = site.supervise().started()
        (child,) = supervisor.children
        (job_id,) = site.dispatch(Gated("one"))
        wait_until(lambda: site.ledger("begin"))
        beside = site.work().started()  # it takes what looks abandoned
        proxy.delay = 0.3  # so that what the supervisor renews at once when it goes on comes after its look at leases

        stop(supervisor.pid)
        over = time.monotonic() + 1.5 * 5
        wait_until(lambda: time.monotonic() > over)
        supervisor.process.send_signal(signal.SIGCONT)
        site.dispatch(Brief("next"))
        wait_until(lambda: site.ledger("end", label="next"))
        for attempt in (1, 2):
            site.open_gate("one", attempt)
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        assert [line["attempt"] for line in site.ledger("begin", job=job_id)] == [1]
        assert [line["pid"] for line in site.ledger("end", job=job_id)] == [child]
        assert supervisor.children == [child]
        assert supervisor.lines("WARNING") == beside.lines("WARNING") == []
        site.close()


@pytest.mark.slow
def test_a_job_that_arrives_when_its_lease_may_be_over_is_not_begun(site: Site) -> None:
    """Somebody else holds the file, and lets the worker wait for as long as the lease of what it asks for."""
    site.connection["retry_after"] = 2.5
    supervisor = site.supervise().started()
    supervisor.process.send_signal(signal.SIGUSR2)
    wait_until(lambda: "Workers paused until SIGCONT." in supervisor.log)
    site.dispatch(Hard("sleep", seconds=1))
    with site.driver() as driver, driver.engine.connect() as holder:
        holder.exec_driver_sql("BEGIN IMMEDIATE")

        supervisor.process.send_signal(signal.SIGCONT)
        wait_until(lambda: "Workers resumed." in supervisor.log)
        over = time.monotonic() + 1.4 * 2.5
        wait_until(lambda: time.monotonic() > over)
        holder.rollback()
    wait_until(lambda: site.ledger("end"))
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert [line["attempt"] for line in site.ledger("begin")] == [1]
    assert "is being killed" not in supervisor.log


def test_a_stopped_worker_outlives_the_death_of_its_supervisor_until_its_job_is_done(site: Site) -> None:
    """The kernel sends SIGHUP to a stopped process group whose parent has gone."""
    supervisor = site.supervise().started()
    (child,) = supervisor.children
    (job_id,) = site.dispatch(Gated("one"))
    wait_until(lambda: site.ledger("begin"))
    stop(child)

    supervisor.process.kill()
    supervisor.ended()
    wait_until(lambda: "The supervisor has exited" in supervisor.log or is_gone(child))
    site.open_gate("one", 1)
    wait_until(lambda: is_gone(child))

    assert [line["job"] for line in site.ledger("end")] == [job_id]
    assert site.sizes() == (0, 0, 0, 0)
