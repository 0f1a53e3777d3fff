"""Workers die at random while they run jobs in partitions; see `partitions.py` for other sizes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.faults.partitions import KINDS, Load, run
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site

FEW = pytest.param(Load(100, 4, 2, deaths=3, limit=60), id="few")
ALL = pytest.param(Load(10_000, 10, 8, deaths=100), id="all", marks=[pytest.mark.volume, pytest.mark.timeout(3_600)])


@pytest.mark.parametrize("load", [FEW, ALL])
@pytest.mark.parametrize("kind", KINDS)
def test_the_jobs_of_a_partition_run_one_at_a_time_and_in_order(
    site: Site, tmp_path: Path, kind: str, load: Load
) -> None:
    with common_store(kind, tmp_path) as store:
        store.serve(site)

        run(site, load)
        site.close()

        assert [name for name in store.left_behind() if name.endswith("_partitions") or "waiting:" in name] == []
