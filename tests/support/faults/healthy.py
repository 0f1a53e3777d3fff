"""A soak test: healthy load must not produce any findings.

`python -m tests.support.faults.healthy --minutes 60` runs two supervisors with two workers each on PostgreSQL. It
dispatches about twenty jobs a second, a few of which fail once or take several seconds, with a burst every five
minutes, a schedule every minute, and a deploy halfway through. Any finding is printed and makes the exit code 1.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import sys
import tempfile
import time
from pathlib import Path

from tests.support.faults.app import Brief, Short, declare_schedules
from tests.support.faults.stores import common_store
from tests.support.faults.workers import Site, Worker
from tests.support.processes import running_tests

_SECOND, _CHECK, _BURST = 1.0, 5.0, 300.0


class Load:
    """Generates healthy traffic on a site, and checks for findings every few seconds."""

    def __init__(self, site: Site) -> None:
        self.dispatched = self.checks = 0
        self.seen: dict[tuple[str, str], str] = {}
        self._site = site
        self._random = random.Random(1)

    def run(self, *, until: float) -> None:
        """Run until `time.monotonic()` reaches `until`."""
        next_check = burst = time.monotonic()
        while (now := time.monotonic()) < until:
            for _ in range(20):
                self._dispatch()
            if now >= burst:
                burst += _BURST
                self.dispatched += len(self._site.dispatch(*(Short(0) for _ in range(500))))
            if now >= next_check:
                next_check += _CHECK
                self._check()
            time.sleep(max(0.0, now + _SECOND - time.monotonic()))

    def _dispatch(self) -> None:
        match self._random.randrange(200):
            case 0:
                job: Short | Brief = Brief("long", self._random.uniform(2, 6))
            case 1 | 2:
                job = Short(1)
            case number if number < 60:
                job = Brief("short", self._random.uniform(0.001, 0.05))
            case _:
                job = Short(0)
        delay = self._random.uniform(1, 30) if self._random.randrange(20) == 0 else None
        self.dispatched += len(self._site.dispatch(job, delay=delay))

    def _check(self) -> None:
        """Collect findings from `flask jobs status` and from the supervisors' signals."""
        self.checks += 1
        for finding in json.loads(self._site.command("status", "--json"))["findings"]:
            self._report("status", finding["kind"], finding["problem"])
        ledger = self._site.folder / "ledger"
        # The ledger also has two lines per job, so parsing every line would be slow.
        for line in ledger.read_text().splitlines() if ledger.exists() else []:
            if '"event": "opened"' in line:
                entry = json.loads(line)
                self._report("signal", entry["kind"], str(entry["subject"]))

    def _report(self, source: str, kind: str, text: str) -> None:
        if (source, kind) not in self.seen:
            self.seen[source, kind] = text
            print(f"{time.strftime('%X')} {source}: {kind}: {text} (load {os.getloadavg()[0]:.1f})", flush=True)


def deploy(site: Site, version: str) -> list[Worker]:
    """Start two supervisors with this version of the code."""
    site.config["JOBS_VERSION"] = version
    site.reset_app()
    return [site.supervise("--processes", "2", "--name", f"{version}-{number}").started() for number in range(2)]


def run(site: Site, *, seconds: float) -> Load:
    """Run the load for `seconds`, with a deploy halfway through."""
    site.environment |= {"FAULTS_SCHEDULES": "1", "FAULTS_EVERY": "60"}
    declare_schedules(1, every=60)
    load, old = Load(site), deploy(site, "first")
    began = time.monotonic()
    load.run(until=began + seconds / 2)
    new = deploy(site, "second")
    for supervisor in old:
        supervisor.send(signal.SIGTERM)
    load.run(until=began + seconds)
    for supervisor in new:
        supervisor.send(signal.SIGTERM)
    codes = [supervisor.wait() for supervisor in [*old, *new]]
    assert codes == [0] * len(codes), codes
    return load


def main() -> int:
    parser = argparse.ArgumentParser(
        "tests.support.faults.healthy", description="Healthy load, in which nothing is found."
    )
    parser.add_argument("--minutes", type=float, default=60)
    minutes = parser.parse_args().minutes
    with running_tests(), tempfile.TemporaryDirectory(prefix="flask_jobs-") as name:
        folder = Path(name)
        with common_store("postgresql", folder) as store:
            site = Site(folder)
            store.serve(site)
            try:
                load = run(site, seconds=minutes * 60)
                size, done = site.sizes(), len(site.ledger("end"))
            finally:
                site.close()
    print(
        f"{load.dispatched:,} jobs made, {done:,} ended, left {size}; {load.checks} looks, {len(load.seen)} findings."
    )
    return 1 if load.seen else 0


if __name__ == "__main__":
    sys.exit(main())
