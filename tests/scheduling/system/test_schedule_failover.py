"""Hosts die at random and the store is restarted; each tick of each schedule still gets one job."""

from __future__ import annotations

import random
import re
import signal
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.faults.stores import common_store, own_server, store_on
from tests.support.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.tiers import first_then


@dataclass(frozen=True)
class Size:
    """The size of a run: `schedules` tick once a second, until a total of `ticks` jobs have run."""

    schedules: int
    ticks: int
    supervisors: int
    deaths_every: float
    restarts_every: float


SIZES = [
    pytest.param(Size(20, 200, 3, 2, 4), id="few"),
    pytest.param(Size(100, 10_000, 5, 5, 25), id="full", marks=pytest.mark.volume),
]


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("kind", first_then(pytest.mark.release, ["sqlite", "postgresql", "mariadb", "redis"]))
def test_each_tick_gets_one_job_while_hosts_die_and_the_store_restarts(
    site: Site, tmp_path: Path, kind: str, size: Size
) -> None:
    with ExitStack() as stack:
        if kind == "sqlite":
            store = stack.enter_context(common_store(kind, tmp_path))
        else:
            store = store_on(stack.enter_context(own_server(kind)))
        site.connection["retry_after"] = 5  # so that the jobs of dead hosts are reclaimed quickly
        store.serve(site)

        hosts = [site.supervise(FAULTS_SCHEDULES=str(size.schedules)) for _ in range(size.supervisors)]
        restarted = time.monotonic()
        while len(site.ledger("tick")) < size.ticks:
            time.sleep(random.uniform(0, 2 * size.deaths_every))
            dying = random.choice(hosts)
            dying.end()
            hosts[hosts.index(dying)] = site.supervise(FAULTS_SCHEDULES=str(size.schedules))
            if store.server is not None and time.monotonic() - restarted > size.restarts_every:
                store.server.stop()
                store.server.start()
                restarted = time.monotonic()
        for host in hosts:
            host.started().send(signal.SIGTERM)
        assert [host.wait() for host in hosts] == [0] * size.supervisors
        site.work()  # has no schedules, and drains the remaining jobs
        wait_until(lambda: site.sizes() == (0, 0, 0, 0), within=300)

        assert_each_tick_has_one_job(site, size)
        site.close()


def assert_each_tick_has_one_job(site: Site, size: Size) -> None:
    """Assert that no tick is missing or has two jobs, and that only reclaimed jobs ran twice."""
    runs: dict[int, dict[float, list[str]]] = defaultdict(lambda: defaultdict(list))
    for line in site.ledger("tick"):
        runs[line["schedule"]][line["tick"]].append(line["job"])
    reclaimed = Counter(
        re.search(r"\[job:(.+?)\]", line)[1]
        for host in site.workers
        for line in host.lines("WARNING")
        if "reclaimed: its lease expired" in line
    )

    assert len(runs) == size.schedules
    assert sum(len(ticks) for ticks in runs.values()) >= size.ticks
    for ticks in runs.values():
        assert sorted(ticks) == [min(ticks) + number for number in range(len(ticks))]
        for ids in ticks.values():
            assert len(set(ids)) == 1
            assert len(ids) <= 1 + reclaimed[ids[0]]
