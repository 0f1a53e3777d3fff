"""Kill workers at random, and check that each partition's jobs still run one at a time and in order.

For other sizes:
`python -m tests.support.faults.partitions redis --partitions 10000 --jobs 10 --workers 8 --deaths 100`.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import re
import signal
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.faults.app import Change
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site

KINDS = ("sqlite", "postgresql", "mariadb", "redis")


@dataclass(frozen=True)
class Load:
    """The size of a run. `jobs` is per partition, and `limit` is the overall timeout in seconds."""

    partitions: int
    jobs: int
    workers: int
    deaths: int
    limit: float = 3_600.0


def run(site: Site, load: Load) -> int:
    """Run the load, check the order, and return how many workers were killed."""
    for number in range(load.jobs):
        site.dispatch(*(Change(customer, number) for customer in range(load.partitions)))
    supervisor = site.supervise("--processes", str(load.workers)).started()
    killed, deadline = 0, time.monotonic() + load.limit
    ledger, seen = site.folder / "ledger", 0
    # How much the ledger grows between two kills.
    bytes_per_kill = 2 * load.partitions * load.jobs * _LINE // (load.deaths + 1)
    # Counting many jobs is expensive, so query the store only once the ledger is nearly complete.
    while not ledger.exists() or ledger.stat().st_size < load.deaths * bytes_per_kill or any(site_size(site)):
        assert time.monotonic() < deadline, f"not done in time: {site_size(site)}"
        assert supervisor.is_alive, supervisor.log
        time.sleep(random.uniform(0.01, 0.1))
        if ledger.exists() and ledger.stat().st_size > seen + bytes_per_kill and killed < load.deaths:
            seen = ledger.stat().st_size
            killed += _kill_one_of(supervisor.children, ledger)
    check(site, load)
    return killed


def _kill_one_of(workers: list[int], ledger: Path) -> bool:
    """Kill one of the workers that wrote the latest lines. Return whether there was one."""
    with ledger.open("rb") as file:
        file.seek(-min(20 * _LINE, ledger.stat().st_size), os.SEEK_END)
        pids = {int(pid) for pid in re.findall(rb'"pid": (\d+)', file.read())}
    if active := sorted(pids.intersection(workers)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(random.choice(active), signal.SIGKILL)
            return True
    return False


_LINE = 140
"""The approximate size of a ledger line in bytes."""


def site_size(site: Site) -> tuple[int, ...]:
    """How many jobs are ready, delayed, reserved and waiting."""
    with site.driver() as driver:
        size = driver.size("default")
        return size.ready, size.delayed, size.reserved, size.waiting


def check(site: Site, load: Load) -> None:
    """Assert that once a job has started, no earlier job of its partition starts or finishes."""
    seen: defaultdict[int, list[dict[str, Any]]] = defaultdict(list)
    for line in site.ledger():
        if line["event"] in ("begin", "end"):  # the supervisor also records its finding that workers keep dying
            seen[line["customer"]].append(line)
    assert len(seen) == load.partitions
    for customer, lines in seen.items():
        numbers = [line["number"] for line in lines]
        assert numbers == sorted(numbers), f"out of order: {lines}"
        ended = {line["number"] for line in lines if line["event"] == "end"}
        assert ended == set(range(load.jobs)), f"lost jobs of {customer}: {lines}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("store", choices=KINDS)
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--jobs", type=int, default=10, help="in each partition")
    parser.add_argument("--workers", type=int, default=8)
    parser.add_argument("--deaths", type=int, default=100)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, common_store(arguments.store, Path(name)) as store:
        site = Site(Path(name))
        store.serve(site)
        began = time.monotonic()
        try:
            killed = run(site, Load(arguments.partitions, arguments.jobs, arguments.workers, arguments.deaths))
        finally:
            site.close()
        jobs = arguments.partitions * arguments.jobs
        print(f"{jobs:,} jobs in order, {killed} workers killed, {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
