"""Processes started by a job handle signals as they would outside a worker."""

from __future__ import annotations

import signal

import pytest

from tests.support.faults.hard_jobs import TerminatesForks, TerminatesSubprocess
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.mark.parametrize("threads", ["1", "2"])
def test_a_process_forked_by_a_job_can_be_terminated_immediately(site: Site, threads: str) -> None:
    site.dispatch(TerminatesForks())

    worker = site.supervise("--stop-when-empty", "--threads", threads, "--tries", "1")

    assert worker.wait() == 0
    assert len(site.ledger("end")) == 1, worker.log


@pytest.mark.parametrize("threads", ["1", "2"])
def test_a_subprocess_of_a_job_can_be_terminated(site: Site, threads: str) -> None:
    site.supervise("--threads", threads, "--tries", "1").started()

    site.dispatch(TerminatesSubprocess())
    wait_until(lambda: site.sizes()[:3] == (0, 0, 0))

    assert [line["code"] for line in site.ledger("program")] == [-signal.SIGTERM]
