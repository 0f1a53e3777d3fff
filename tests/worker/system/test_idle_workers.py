"""An idle worker wakes up promptly for a new job and uses almost no CPU. The bounds are generous."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from tests.support.faults.app import Brief
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def cpu_of(pid: int) -> float:
    """The seconds of CPU that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_an_idle_worker_is_woken_by_a_dispatch_from_another_process(site: Site) -> None:
    site.work("--sleep", "600").started()

    for number in range(15):
        site.dispatch(Brief(str(number)))
        wait_until(lambda number=number: site.ledger("begin", label=str(number)))  # type: ignore[misc]


@pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="the CPU time of another process is read from /proc")
def test_an_idle_worker_uses_almost_no_cpu(site: Site) -> None:
    worker = site.work("--sleep", "1").started()
    site.dispatch(Brief())  # once a job has run, startup no longer adds to the CPU time
    wait_until(lambda: site.ledger("end") and site.sizes() == (0, 0, 0, 0))
    before, began = cpu_of(worker.pid), time.monotonic()

    time.sleep(3)

    share = (cpu_of(worker.pid) - before) / (time.monotonic() - began)
    assert share < 0.05
    assert worker.is_alive
