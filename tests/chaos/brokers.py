"""Checks that each RabbitMQ job runs exactly once while connections are cut and workers are killed.

``python -m tests.chaos.brokers --store postgresql --jobs 14000 --cuts 250 --kills 12`` prints the outcome.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil
from flask import Flask

from flask_jobs import Jobs
from flask_jobs.driver import Driver
from tests.chaos.stores import Connection, open_store
from tests.support.brokers import PrivateQueues, own_queues
from tests.support.proxy import Proxy, proxy_to

_LEDGER, _CONNECTIONS = "LEDGER", "CONNECTIONS"

STORES = ("sqlite", "postgresql", "redis")

# Seconds without any progress after which the run counts as stuck.
_STALL_TIMEOUT = 60.0

# Seconds to wait for ordinary traffic to trigger a cut. After that, the queue size is polled to trigger it.
_IDLE_BEFORE_POLLING = 0.5

# Maximum CPU time, in seconds, that a worker needs to record a job's completion after the job's last line.
_RACE_WINDOW_CPU = 0.0002


def create_app(environ: Mapping[str, str] = os.environ) -> Flask:
    """Create the producer's and workers' app. Each job writes its number, PID and thread CPU time to the ledger."""
    app = Flask("numbers")
    app.config.update(
        SECRET_KEY="of the numbers", JOBS_DEFAULT="rabbit", JOBS_CONNECTIONS=json.loads(environ[_CONNECTIONS])
    )
    jobs = Jobs(app)

    @jobs.task("number")
    def number(value: int) -> None:
        ledger = os.open(environ[_LEDGER], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.write(ledger, f"{value} {os.getpid()} {time.thread_time()}\n".encode())
        os.close(ledger)

    app.extensions["numbers"] = jobs, number
    return app


@dataclass(frozen=True)
class Outcome:
    """The outcome of a run.

    `repeated` excludes jobs whose worker was killed after they finished but before it recorded that, which is
    unavoidable. `cut_short` maps those jobs to the CPU seconds between their last line and the kill.
    """

    cuts: int
    kills: int
    missing: Sequence[int]
    repeated: Sequence[int]
    cut_short: Mapping[int, float]


class Run:
    """One run, with all its files in one folder."""

    def __init__(
        self, folder: Path, proxy: Proxy, queues: PrivateQueues, store: Connection, *, rng: random.Random
    ) -> None:
        self._ledger = folder / "ledger"
        self._log = folder / "log"
        self._proxy = proxy
        self._rng = rng
        # The CPU time of each killed worker.
        self._killed: dict[int, float] = {}
        rabbit = {
            "driver": "rabbitmq",
            "store": "store",
            "prefix": queues.prefix,
            "url": queues.url_with_port(proxy.port),
        }
        self._environment = {
            _LEDGER: str(self._ledger),
            _CONNECTIONS: json.dumps({"rabbit": rabbit, "store": store}),
        }

    def results(self) -> list[int]:
        """Return the numbers that the jobs have written."""
        return [number for number, _, _ in self._lines()]

    def _lines(self) -> list[tuple[int, int, float]]:
        """Return the job number, PID and CPU time of each execution."""
        lines = self._ledger.read_text().splitlines() if self._ledger.exists() else []
        return [(int(number), int(pid), float(used)) for number, pid, used in map(str.split, lines)]

    def _killed_before_recording(self) -> dict[int, float]:
        """Map each job whose worker was killed before recording its completion to the CPU seconds in between."""
        last = {pid: (number, used) for number, pid, used in self._lines()}
        gaps = {last[pid][0]: used - last[pid][1] for pid, used in self._killed.items() if pid in last}
        return {number: seconds for number, seconds in gaps.items() if seconds <= _RACE_WINDOW_CPU}

    def run(self, jobs: int, *, cuts: int, kills: int) -> Outcome:
        """Dispatch the jobs, inject faults, and wait until all jobs have run."""
        app = create_app(self._environment)
        with app.app_context():
            app.extensions["numbers"][0].driver("store").prepare()  # as `flask jobs init-db` does
        command = [
            sys.executable,
            "-m",
            "flask",
            "--app",
            "tests.chaos.brokers:create_app",
            "jobs",
            "work",
            "--processes",
            "2",
        ]
        with (
            self._log.open("wb") as log,
            subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | self._environment) as workers,
        ):
            try:
                killed = self._produce(jobs, cuts, kills, workers.pid)
                self._proxy.heal()
                self._wait_for(jobs)
            finally:
                workers.send_signal(signal.SIGTERM)
        runs = Counter(self.results())
        missing = [number for number in range(jobs) if number not in runs]
        explained = self._killed_before_recording()
        repeated = [number for number, times in runs.items() if times > 1 + (number in explained)]
        cut_short = {number: seconds for number, seconds in explained.items() if runs[number] > 1}
        return Outcome(self._proxy.cuts_made, killed, missing, repeated, cut_short)

    def _produce(self, jobs: int, cuts: int, kills: int, supervisor: int) -> int:
        """Dispatch the jobs in one round per cut, killing a worker in some rounds. Return the number of kills."""
        app, killed = create_app(self._environment), 0
        extension, number = app.extensions["numbers"]
        with app.app_context():
            for round_ in range(cuts):
                self._cut_one()
                start, end = jobs * round_ // cuts, jobs * (round_ + 1) // cuts
                middle = self._rng.randint(start, end)
                for value in range(start, min(start + 3, middle)):
                    extension.dispatch(number(value))
                extension.dispatch_many([number(value) for value in range(min(start + 3, middle), end)])
                if killed < kills * (round_ + 1) // cuts:
                    killed += self._kill_one(supervisor)
                self._wait_for(start)  # this round's jobs may still be queued, running or in transit
                self._wait_for_cut(round_ + 1, extension.driver("rabbit"))
            extension.close()
        return killed

    def _cut_one(self) -> None:
        """Schedule a connection cut, either before a message arrives or between the message and its reply."""
        cut = self._rng.choice((self._proxy.cut_before, self._proxy.drop_reply))
        cut(self._rng.randrange(20), matching=b"")

    def _wait_for_cut(self, number: int, driver: Driver) -> None:
        """Wait until `number` connections have been cut."""
        began = time.monotonic()
        while self._proxy.cuts_made < number:
            time.sleep(0.01)
            if time.monotonic() > began + _IDLE_BEFORE_POLLING:
                driver.size("default")

    def _kill_one(self, supervisor: int) -> int:
        workers = psutil.Process(supervisor).children()
        if not workers:
            return 0
        worker = self._rng.choice(workers)
        worker.suspend()
        while worker.status() not in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE):
            time.sleep(0.001)
        self._killed[worker.pid] = _cpu_time(worker.pid)
        worker.kill()
        return 1

    def _wait_for(self, count: int) -> None:
        """Wait until the first `count` jobs have run."""
        done, since = -1, time.monotonic()
        while (now := len({number for number in self.results() if number < count})) < count:
            if now > done:
                done, since = now, time.monotonic()
            last_lines = self._log.read_text()[-3_000:]
            assert time.monotonic() < since + _STALL_TIMEOUT, (
                f"no job has ended for {_STALL_TIMEOUT:g} s:\n{last_lines}"
            )
            time.sleep(0.05)


def _cpu_time(pid: int) -> float:
    """Return the CPU seconds of the process's main thread, as precisely as `time.thread_time` in that thread."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def run(folder: Path, jobs: int, *, store: str, cuts: int, kills: int, seed: int = 0) -> Outcome:
    """Run the jobs with the given numbers of cuts and kills."""
    with (
        own_queues() as queues,
        proxy_to(queues.port, is_redis=False) as proxy,
        open_store(store, folder) as (connection, _),
    ):
        queues.transport().depth("default")
        return Run(folder, proxy, queues, connection, rng=random.Random(seed)).run(jobs, cuts=cuts, kills=kills)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for option, default in {"jobs": 1_000, "cuts": 20, "kills": 1, "seed": 0}.items():
        parser.add_argument(f"--{option}", type=int, default=default)
    parser.add_argument("--store", choices=STORES, default=STORES[0])
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        outcome = run(Path(folder), args.jobs, store=args.store, cuts=args.cuts, kills=args.kills, seed=args.seed)
    print(f"{args.store}: {args.jobs} jobs, {outcome.cuts} connections cut, {outcome.kills} workers killed")
    print(f"missing: {len(outcome.missing)}; ran more than once: {len(outcome.repeated)}")
    for number, seconds in outcome.cut_short.items():
        print(f"job {number} ran again, because its worker was killed {1e6 * seconds:.0f} µs of CPU time after its end")
    sys.exit(bool(outcome.missing or outcome.repeated))


if __name__ == "__main__":
    main()
