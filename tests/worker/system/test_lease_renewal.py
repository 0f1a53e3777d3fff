"""A job that takes longer than its lease is not started a second time while it runs."""

from __future__ import annotations

import pytest

from tests.support.faults.app import Blocking, Nap
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.mark.release
def test_a_lease_is_renewed_while_its_job_sleeps_or_blocks(site: Site) -> None:
    site.connection["retry_after"] = 2
    ids = site.dispatch(Nap(9), Blocking(9))

    workers = [site.work() for _ in range(3)]  # a spare worker, to reclaim any job whose lease expires
    wait_until(lambda: len(site.ledger("end")) == 2, within=60)
    wait_until(lambda: site.sizes() == (0, 0, 0, 0))

    assert sorted(line["job"] for line in site.ledger("begin")) == sorted(ids)
    for job_id in ids:
        (begun,), (ended,) = site.ledger("begin", job=job_id), site.ledger("end", job=job_id)
        # On a busy CPU the blocking job misjudges its duration.
        assert ended["at"] - begun["at"] > 2
    assert [line for worker in workers for line in worker.lines("WARNING")] == []


def test_without_renewal_a_timeout_longer_than_the_lease_is_rejected_at_startup(site: Site) -> None:
    site.connection.update(retry_after=5, renew=False)
    site.dispatch(Nap(0))

    worker = site.work("--timeout", "10", "--once")

    assert worker.wait() == 1
    assert "--timeout allows a run time of 10 s" in worker.log
    assert "retry_after is 5 s" in worker.log
    assert "renew is off" in worker.log
    assert site.ledger() == []
