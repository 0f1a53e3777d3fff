"""No job is lost or duplicated when the server restarts or crashes under load.

After a crash, a job may run again because its lease expired, which is logged. On PostgreSQL it may also run again
because its whole first run fell just before the crash and was never flushed.
"""

from __future__ import annotations

import re
import signal
import time
from collections import Counter

import pytest

from tests.support.faults.many import FEW, Traffic, Workload, assert_each_finished_once
from tests.support.faults.stores import Store
from tests.support.faults.workers import Site

# PostgreSQL flushes asynchronous commits within 3 x 0.2 s. The rest allows for a busy machine.
FLUSH_WINDOW = 2.0

AMOUNTS = [
    pytest.param(FEW, id="few"),
    pytest.param(Workload(20_000, 8, 600), id="full", marks=pytest.mark.volume),
]


@pytest.mark.release
@pytest.mark.parametrize("amount", AMOUNTS)
def test_no_job_is_lost_or_duplicated_by_a_restart_under_load(site: Site, store: Store, amount: Workload) -> None:
    traffic = Traffic(site, amount, retry_after=120)

    for worker in traffic.workers:
        worker.started()
    traffic.until(0.3)
    store.server.stop()
    store.server.start()
    traffic.wait_until_done()
    for worker in traffic.workers:
        worker.send(signal.SIGTERM)

    assert [worker.wait() for worker in traffic.workers] == [0] * amount.workers
    assert_each_finished_once(site, amount)
    assert site.sizes() == (0, 0, 0, 0)
    assert store.left_behind() == set()


@pytest.mark.parametrize("amount", AMOUNTS)
def test_a_server_crash_under_load_loses_no_job(site: Site, store: Store, kind: str, amount: Workload) -> None:
    traffic = Traffic(site, amount, retry_after=5)

    for worker in traffic.workers:
        worker.started()
    traffic.until(0.3)
    died = time.time()
    store.server.kill()
    store.server.start()
    traffic.wait_until_done()
    for worker in traffic.workers:
        worker.send(signal.SIGTERM)

    assert [worker.wait() for worker in traffic.workers] == [0] * amount.workers
    ends = Counter(line["job"] for line in site.ledger("end"))
    assert ends.keys() == {line["job"] for line in site.ledger("made")}
    explained = reclaimed(traffic) | (maybe_unflushed(site, died) if kind == "postgresql" else set())
    assert {job for job, times in ends.items() if times > 1} <= explained
    assert site.sizes() == (0, 0, 0, 0)
    assert store.left_behind() == set()


def reclaimed(traffic: Traffic) -> set[str]:
    """Return the jobs that workers logged as reclaimed after their lease expired."""
    lines = [line for line in traffic.log_lines("WARNING") if "reclaimed: its lease expired" in line]
    return {re.search(r"\[job:(.+?)\]", line)[1] for line in lines}


def maybe_unflushed(site: Site, died: float) -> set[str]:
    """Return the jobs that finished around the crash, whose reservation may never have been flushed."""
    return {line["job"] for line in site.ledger("end") if died - FLUSH_WINDOW <= line["at"] <= died + FLUSH_WINDOW}
