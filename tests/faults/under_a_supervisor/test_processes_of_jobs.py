"""What a job starts hears signals as it would without a worker around."""

from __future__ import annotations

import signal

import pytest

from tests.support.processes import wait_until

from ..hard_jobs import EndsItsForks, EndsItsProgram
from ..workers import Site


@pytest.mark.parametrize("threads", ["1", "2"])
def test_a_process_that_a_job_forks_ends_when_it_is_asked_to_at_once(site: Site, threads: str) -> None:
    site.dispatch(EndsItsForks())

    worker = site.supervise("--stop-when-empty", "--threads", threads, "--tries", "1")

    assert worker.ended() == 0
    assert len(site.ledger("end")) == 1, worker.log


@pytest.mark.parametrize("threads", ["1", "2"])
def test_a_program_that_a_job_starts_ends_when_it_is_asked_to(site: Site, threads: str) -> None:
    site.supervise("--threads", threads, "--tries", "1").started()

    site.dispatch(EndsItsProgram())
    wait_until(lambda: site.sizes()[:3] == (0, 0, 0))

    assert [line["code"] for line in site.ledger("program")] == [-signal.SIGTERM]
