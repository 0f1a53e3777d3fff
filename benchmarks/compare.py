"""Compares the rate of empty jobs between variants: `python -m benchmarks.compare FOLDER[,NAME=VALUE] …`.

A variant is a checkout (with its own `.venv`, unless it is this one) plus environment variables. You can compare
releases, settings (`.,FLASK_JOBS_CONNECTIONS__redis__keep_finished=0`), or the effect of open dashboards
(`.,BENCH_TABS=20`).

The speed of a shared machine drifts within seconds, so the variants alternate, each with many short drains, and only
the fastest quarter of the drains counts.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

TABS = "BENCH_TABS"
"""The environment variable with the number of open dashboards."""

REFRESH_INTERVAL = 5.0
"""Seconds between refreshes of a dashboard page, as in the dashboard's script."""


def main() -> None:
    """Compare the variants on each store, and print a line for each."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("variants", nargs="+", metavar="FOLDER[,NAME=VALUE]", help="the first one is the reference")
    parser.add_argument("--store", action="append", help="only this store; may be repeated")
    parser.add_argument("--rounds", type=int, default=6, help="how often each variant is started (default 6)")
    parser.add_argument("--drains", type=int, default=6, help="drains for each start (default 6)")
    parser.add_argument("--jobs", type=int, default=5_000, help="jobs for each drain (default 5000)")
    parser.add_argument("--processes", type=int, default=1, help="worker processes (default 1)")
    options = parser.parse_args()
    for store in options.store or ["Redis", "PostgreSQL", "SQLite", "MariaDB"]:
        rates: dict[str, list[float]] = {variant: [] for variant in options.variants}
        for number in range(options.rounds):
            # Reverse the order in every other round, so that no variant always runs first.
            for variant in options.variants[:: 1 if number % 2 else -1]:
                rates[variant] += _measure_variant(variant, [store, options.drains, options.jobs, options.processes])
        reference = _fastest(rates[options.variants[0]])
        for variant, found in rates.items():
            print(f"{store:12}{_fastest(found):8.0f} jobs/s{_fastest(found) / reference:8.3f}  {variant}", flush=True)


def _fastest(rates: Sequence[float]) -> float:
    return statistics.mean(sorted(rates, reverse=True)[: max(1, len(rates) // 4)])


def _measure_variant(variant: str, arguments: Sequence[object]) -> list[float]:
    """Run the drains of a variant with its own Python environment and its own benchmarks."""
    folder, *settings = variant.split(",")
    root = Path(folder).resolve()
    environment = {**os.environ, **dict(setting.split("=", 1) for setting in settings), "PYTHONPATH": str(root)}
    python = sys.executable if root == Path(__file__).parents[1] else str(root / ".venv/bin/python")
    # `-P` keeps the modules next to this file from shadowing the checkout's.
    command = [python, "-P", __file__, *map(str, arguments)]
    done = subprocess.run(command, cwd=root, env=environment, stdout=subprocess.PIPE, text=True, check=True)
    return list(map(float, json.loads(done.stdout.splitlines()[-1])))


def drain(store_name: str, drains: int, amount: int, processes: int) -> list[float]:
    """Return the jobs per second of several drains by the same workers. They are paused while jobs are dispatched."""
    # Imported here, because these modules may come from another checkout.
    from benchmarks.app import create_app, job, jobs
    from benchmarks.stores import STORES
    from benchmarks.workers import Workers

    (store,) = (store for store in STORES if store.name == store_name)
    command = [sys.executable, *f"-m flask --app benchmarks.app jobs work --processes {processes}".split()]
    rates = []
    with TemporaryDirectory(prefix="bench-") as folder, store.opened(Path(folder)) as place:
        os.environ.update({**place.environment, **os.environ}, BENCH_FOLDER=folder, BENCH_RECORD=f"{folder}/record")
        create_app().app_context().push()
        jobs.driver().prepare()
        jobs.dispatch_many(job(number, 0) for number in range(4 * processes))
        with Workers(command, os.environ) as workers, _open_tabs(int(os.environ.get(TABS, "0"))):
            workers.wait_for_first(4 * processes)
            for _ in range(drains):
                workers.wait_until_still()
                workers.hold()
                workers.forget()
                jobs.dispatch_many(job(number, 0) for number in range(amount))
                place.take_stock()
                workers.let_go()
                workers.wait_for_first(amount)
                runs = workers.recorded()
                rates.append(len(runs) / (max(run.ended for run in runs) - min(run.began for run in runs)) * 1e9)
    return rates


@contextmanager
def _open_tabs(amount: int) -> Iterator[None]:
    """Simulate `amount` browser tabs that each refresh the overview every few seconds."""
    if not amount:
        yield
        return
    from werkzeug.test import Client

    from benchmarks.app import create_app, jobs
    from flask_jobs import Access

    app = create_app()
    app.register_blueprint(jobs.dashboard(authorize=lambda: Access("bench", "act")), url_prefix="/ops")
    is_closed, tabs = threading.Event(), [(Client(app), {"Accept": "text/html"}) for _ in range(amount)]

    def refresh(browser: Client, headers: dict[str, str]) -> None:
        response = browser.get("/ops/", headers=headers)
        assert response.status_code in (200, 304), response.text
        headers["If-None-Match"] = response.headers.get("ETag", "")

    def refresh_tabs() -> None:
        for browser, headers in cycle(tabs):
            if is_closed.wait(REFRESH_INTERVAL / amount):
                return
            refresh(browser, headers)

    for browser, headers in tabs:
        refresh(browser, headers)
    thread = threading.Thread(target=refresh_tabs)
    thread.start()
    try:
        yield
    finally:
        is_closed.set()
        thread.join()


if __name__ == "__main__":
    if sys.flags.safe_path:
        print(json.dumps(drain(sys.argv[1], *map(int, sys.argv[2:]))))
    else:
        main()
