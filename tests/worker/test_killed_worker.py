"""A job whose worker dies is neither lost nor stuck as running."""

from __future__ import annotations

import signal
import time

from tests.support.faults.app import Gated
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_the_job_of_a_killed_worker_runs_again_after_its_lease_expires(site: Site) -> None:
    site.connection["retry_after"] = 3
    site.open_gate("one", 2)
    (job_id,) = site.dispatch(Gated("one"))
    first = site.work()
    wait_until(lambda: site.ledger("begin"))
    first.send(signal.SIGKILL)
    first.wait()

    second = site.work().started()
    started = time.time()
    begun = wait_until(lambda: len(site.ledger("begin")) == 2 and site.ledger("begin"))
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert [(line["job"], line["attempt"], line["pid"]) for line in begun] == [
        (job_id, 1, first.pid),
        (job_id, 2, second.pid),
    ]
    assert begun[1]["at"] - started < 3 + 10
    assert [line["attempt"] for line in site.ledger("end")] == [2]
    assert [line for line in second.lines("WARNING") if "reclaimed" in line and job_id in line]
