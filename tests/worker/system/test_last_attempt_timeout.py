"""A job that times out in its last attempt fails immediately."""

from __future__ import annotations

import pytest

from tests.support.faults.app import Nap
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.mark.parametrize("tries", [1, 2])
def test_a_timeout_in_the_last_attempt_is_recorded_immediately(site: Site, tries: int) -> None:
    site.connection["retry_after"] = 60
    site.work().started()

    (job_id,) = site.dispatch(Nap(30, tries=tries, limit=1))
    wait_until(lambda: site.ledger("hook"))
    wait_until(lambda: site.sizes() == (0, 0, 0, 1))

    (failed,) = site.failed()
    starts = site.ledger("begin")
    assert failed.envelope.id == job_id
    assert failed.error.type.endswith("JobTimeout")
    assert "1 s" in failed.error.message
    assert [line["attempt"] for line in starts] == list(range(1, tries + 1))
    assert [line["error"] for line in site.ledger("hook")] == ["JobTimeout"]
    assert failed.failed_at - starts[-1]["at"] < 25  # before the job would have finished or its lease expired
    assert site.ledger("end") == []
