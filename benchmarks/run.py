"""Measure empty jobs with flask_jobs, other libraries and a bare loop on each available store.

`python -m benchmarks.run` measures the installed libraries; `make bench` installs the others first. The libraries are
listed in `benchmarks.contenders`, the measurements in `benchmarks.workloads`. Three runs take about 50 minutes on two
cores; the time of each contender is printed during the run.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from .contenders import CONTENDERS, OURS, ROOT, Contender, SideError, find_installed, install, reason, version
from .report import Row, Sheet, tables
from .results import EMPTY_JOBS, describe_run, publish
from .stores import STORES, Store
from .workloads import MEASURES, Amounts, staged

QUICK = Amounts(jobs=3_000, sleeping=500, wakes=50, idle=2.0, killed=10.0)
TINY = Amounts(jobs=50, sleeping=20, wakes=3, idle=0.2, killed=3.0)

SHARED = ("redis", "psycopg")
"""Client libraries whose versions may differ between the two Python environments."""

METHOD = """\
These jobs do nothing, so the tables show the cost of the queue alone. Peers use their default settings and load no
Flask app. Only warnings are logged. In the last rows of a table, a value above 1 means that flask_jobs is better.

- **32 concurrent jobs:** RQ runs one job per process, so it has 32 processes. Celery uses its thread pool. Huey has one
  process with 32 threads; flask_jobs and Dramatiq have two with 16 threads each; Procrastinate, PgQueuer, Taskiq and
  SAQ have two with 16 coroutines each, which sleep asynchronously.
- **Threads:** Dramatiq keeps its 8 threads, because with one it is mostly idle.
- **Prefetching:** PgQueuer fetches 10 jobs and runs them concurrently, which is much faster than one at a time.
  flask_jobs also prefetches short jobs, but runs them sequentially.
- **Killed jobs:** one of two processes is killed with SIGKILL while it runs a job, and the other one takes over.
- **Start:** from launching the worker to the end of its first job.
- **Flushes:** Huey flushes SQLite at each commit; flask_jobs and the bare loop do not.
- **Dispatch:** calls to PgQueuer, Taskiq and SAQ are awaited sequentially on one event loop (uvloop). A library without
  a value for dispatch_many has no bulk call.
- **RabbitMQ:** flask_jobs uses Redis as the store behind the broker, and waits for publisher confirms. By default
  Celery and Dramatiq do not, so a dropped connection can lose jobs silently; the "confirmed" rows enable confirms.
  flask_jobs creates quorum queues, which can be replicated. Celery, Dramatiq and the "classic queues" row do not.
- **The bare loop** acknowledges and fetches 50 payloads at a time, with no guarantees.
- **Memory** includes the supervisor, and counts shared pages once. Ten idle processes are measured in one run only."""


def main() -> None:
    """Measure, print the results, and write them to the file of --write."""
    arguments = _arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that context managers close databases and processes
    if arguments.install:
        install()
    contenders, versions = find_installed([each for each in CONTENDERS if each.name in arguments.only])
    shared = {name: version(name, sys.executable) for name in SHARED}
    publish(EMPTY_JOBS, [METHOD], arguments.write)
    for store in STORES:
        chosen = [each for each in contenders if store.name in each.stores]
        if store.name not in arguments.store or not chosen:
            continue
        if (server := store.version()) is None:
            print(f"Left out: {store.name} (the server is unavailable).")
            continue
        used = {each.peer: versions[each.peer] for each in chosen if each.peer in versions}
        provenance = describe_run("run", arguments.runs, used | shared | {store.name: server})
        publish(f"{EMPTY_JOBS} on {store.name}", [*_measure(store, chosen, arguments), provenance], arguments.write)
    if OURS in arguments.only:
        provenance = describe_run("run", 1, {OURS: versions[OURS]})
        publish(f"{EMPTY_JOBS} without a store", [_executor(arguments), provenance], arguments.write)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="number of runs (default 3)")
    parser.add_argument("--store", action="append", choices=[store.name for store in STORES], help="only this one")
    parser.add_argument("--only", action="append", choices=[each.name for each in CONTENDERS], help="only this one")
    parser.add_argument("--measure", action="append", choices=list(MEASURES), help="only this one")
    parser.set_defaults(amounts=Amounts())
    parser.add_argument("--quick", action="store_const", dest="amounts", const=QUICK, help="fewer jobs")
    parser.add_argument("--tiny", action="store_const", dest="amounts", const=TINY, help="the figures mean nothing")
    parser.add_argument("--install", action="store_true", help="bring .venv-bench up to date before")
    parser.add_argument("--write", type=Path, metavar="FILE", help="replace the measured sections in this file")
    arguments = parser.parse_args()
    arguments.only = arguments.only or [each.name for each in CONTENDERS]
    arguments.store = arguments.store or [store.name for store in STORES]
    arguments.measure = arguments.measure or list(MEASURES)
    return arguments


def _measure(store: Store, contenders: Sequence[Contender], arguments: argparse.Namespace) -> list[str]:
    """Measure one store, and return its tables and the failures."""
    sheet = Sheet(store.name, [Row(contender) for contender in contenders])
    failures = []
    for run in range(1, arguments.runs + 1):
        for row in sheet.rows:
            failures += _measure_once(store, row, arguments, run)
    return [*tables(sheet), *failures]


def _executor(arguments: argparse.Namespace) -> str:
    """The output of `benchmarks.executor`, which runs in a separate process."""
    command = [sys.executable, "-m", "benchmarks.executor", "--jobs", str(arguments.amounts.jobs)]
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300)
    except subprocess.TimeoutExpired:
        return "Left out: the executor alone (it took longer than 300 s)."
    return f"Left out: the executor alone ({reason(done.stderr)})." if done.returncode else done.stdout.strip()


def _measure_once(store: Store, row: Row, arguments: argparse.Namespace, run: int) -> list[str]:
    failures = []
    took: dict[str, float] = {}
    for name in arguments.measure:
        if name not in row.contender.measures or row.should_skip(name):
            continue
        began = time.monotonic()
        try:
            with staged(row.contender, store) as stage:
                figures = MEASURES[name](stage, arguments.amounts)
            row.add(figures)
        except Exception as error:  # a failure of one contender must not stop the others
            what = str(error) if isinstance(error, SideError) else f"{type(error).__name__}: {error}"
            failures.append(f"Left out: {name} of {row.contender.name} on {store.name} ({what}).")
        took[name] = time.monotonic() - began
    parts = ", ".join(f"{name} {seconds:.0f}" for name, seconds in took.items())
    line = f"run {run}, {store.name}, {row.contender.name}: {sum(took.values()):.0f} s ({parts})"
    print(line, *failures, file=sys.stderr, flush=True)
    return failures


if __name__ == "__main__":
    main()
