"""A worker that lost its lease while frozen cannot settle a job that another worker now holds."""

from __future__ import annotations

import signal
import time

from flask_jobs.driver.stored import State
from tests.support.faults.app import Brief, Gated
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_a_worker_that_lost_its_lease_writes_nothing_warns_once_and_continues(site: Site) -> None:
    site.connection["retry_after"] = 2
    (job_id,) = site.dispatch(Gated("one"))
    frozen = site.work()
    wait_until(lambda: site.ledger("begin", attempt=1))
    frozen.send(signal.SIGSTOP)
    successor = site.work()
    wait_until(lambda: site.ledger("begin", attempt=2, pid=successor.pid))

    frozen.send(signal.SIGCONT)
    site.open_gate("one", 1)
    wait_until(lambda: site.ledger("end", attempt=1, pid=frozen.pid))
    wait_until(lambda: "settlement lost" in frozen.log)
    stored = site.stored(job_id)
    site.dispatch(Brief("next"))
    wait_until(lambda: site.ledger("end", label="next", pid=frozen.pid))
    site.open_gate("one", 2)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert stored is not None
    assert (stored.state, stored.counters.attempts) == (State.RESERVED, 2)
    assert stored.leased_until is not None
    assert stored.leased_until > time.time() - 2
    assert len(frozen.lines("WARNING")) == 1, frozen.log
    assert (frozen.lines("ERROR"), "Traceback" in frozen.log) == ([], False)
    assert f"[job:{job_id}]" not in "".join(line for line in frozen.log.splitlines() if ") succeeded" in line)
    assert [line for line in successor.log.splitlines() if f"[job:{job_id}]" in line and ") succeeded" in line]
    assert frozen.is_alive
