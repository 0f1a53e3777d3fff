"""Many workers and producers share a queue: each job finishes once, without deadlocks or leftover data."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.support.faults.many import FEW, Traffic, Workload, assert_each_finished_once
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site

SAMPLE = pytest.param(FEW, id="few")


def full(jobs: int) -> object:
    return pytest.param(Workload(jobs, 8, 600), id="full", marks=pytest.mark.volume)


@pytest.mark.parametrize("amount", [SAMPLE, full(20_000)])
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "mariadb", "redis"])
def test_each_job_from_several_producers_finishes_once_and_leaves_no_data(
    site: Site, tmp_path: Path, kind: str, amount: Workload
) -> None:
    with common_store(kind, tmp_path) as store:
        store.serve(site)
        traffic = Traffic(site, amount)

        traffic.wait_until_done()
        for worker in traffic.workers:
            worker.send(signal.SIGTERM)
        codes = [worker.wait() for worker in traffic.workers]

        assert codes == [0] * amount.workers
        assert_each_finished_once(site, amount)
        warnings = [
            line for line in traffic.log_lines("WARNING") if "ValueError: not yet" not in line
        ]  # raised on purpose
        assert warnings + traffic.log_lines("ERROR") == []
        assert site.sizes() == (0, 0, 0, 0)
        assert store.left_behind() == set()
        site.close()
