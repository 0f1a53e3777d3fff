"""Ticks fire on time, even with busy workers and several hosts."""

from __future__ import annotations

from pathlib import Path
from uuid import UUID

import pytest

from tests.support.faults.app import Nap
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


@pytest.mark.alone
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "mariadb", "redis"])
def test_ticks_are_fired_within_a_second_while_all_workers_are_busy(site: Site, tmp_path: Path, kind: str) -> None:
    with common_store(kind, tmp_path) as store:
        store.serve(site)
        hosts = [site.supervise("--queue", "long", FAULTS_SCHEDULES="50").started() for _ in range(3)]
        site.dispatch(*[Nap(60) for _ in hosts], queue="long")

        wait_until(lambda: sum(site.sizes()) >= 1_000)

        with site.driver() as driver:
            stored = driver.jobs("default", limit=1_000)
        site.close()
    late = [job.pushed_at - tick_of(job.envelope.id) for job in stored]
    assert len(late) == 1_000
    assert 0 <= min(late) <= max(late) < 1


def tick_of(job_id: str) -> float:
    """Return the tick's timestamp, which is the prefix of the job id."""
    return (UUID(job_id).int >> 80) / 1_000
