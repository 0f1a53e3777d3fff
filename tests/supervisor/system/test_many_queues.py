"""A supervisor's heartbeat lists its queues, so it need not mark each of them as served."""

from __future__ import annotations

from flask_jobs.app_state import BoundConnection
from flask_jobs.operations.jobs.reports import report_on
from flask_jobs.operations.notes.heartbeats import read_heartbeats
from flask_jobs.operations.notes.queue_marks import served
from tests.support.faults.app import Gated
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_queues_count_as_served_without_a_mark_each(site: Site) -> None:
    queues = [f"tenant-{number}" for number in range(20)]
    site.dispatch(Gated("last"), queue=queues[-1])

    site.supervise("--queue", ",".join(queues))
    with site.driver() as driver:
        wait_until(lambda: site.ledger("begin") and read_heartbeats(driver) and served(driver.store, [queues[4]]))
        (job,) = driver.jobs(queues[-1])

        assert served(driver.store, queues) == set(queues[:5])
        state = site.app.extensions["flask_jobs"]
        assert report_on(BoundConnection(state, state.connections.settings(), driver), job).is_served
