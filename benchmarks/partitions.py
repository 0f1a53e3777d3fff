"""Measures how much a large partition slows other jobs: `python -m benchmarks.partitions`.

On each store, unpartitioned jobs are popped and acked one at a time, before and after one partition is filled. The two
measurements alternate, so that background load affects both equally.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

from flask_jobs._internal.ids import new_id
from flask_jobs.driver import Driver
from flask_jobs.driver.envelope import Ack, Room

from .app import Ordered, create_app, jobs, nothing
from .stores import STORES, Store

WAITING = 100_000
ROUND = 1_000
QUEUE = "default"


def measure(store: Store, rounds: int) -> tuple[float, float]:
    """Return the median µs per unpartitioned job, without and with the large partition."""
    alone, beside = [], []
    for _ in range(rounds):
        with _opened(store) as driver:
            _round(driver)
            alone.append(_round(driver))
            for _ in range(WAITING // 1_000):
                jobs.dispatch_many(Ordered() for _ in range(1_000))
            driver.pop([QUEUE], new_id(), Room(limit=1))  # reserve the head of the partition
            _round(driver)
            beside.append(_round(driver))
    return statistics.median(alone), statistics.median(beside)


def _round(driver: Driver) -> float:
    jobs.dispatch_many(nothing(number, 0.0) for number in range(ROUND))
    began = time.perf_counter()
    for _ in range(ROUND):
        (reservation,) = driver.pop([QUEUE], new_id(), Room(limit=1)).reservations
        driver.settle([Ack(reservation)])
    return 1e6 * (time.perf_counter() - began) / ROUND


@contextmanager
def _opened(store: Store) -> Iterator[Driver]:
    """The driver of an app on an empty store."""
    with (
        TemporaryDirectory(prefix="bench-") as folder,
        store.opened(Path(folder)) as place,
        mock.patch.dict("os.environ", {**place.environment, "BENCH_FOLDER": folder}),
    ):
        app = create_app()
        with app.app_context():
            driver: Driver = jobs.driver()
            driver.prepare()
            yield driver
        app.extensions["flask_jobs"].connections.close()


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="how many rounds the medians are of (default 5)")
    arguments = parser.parse_args()
    for store in STORES:
        if store.name != "RabbitMQ" and store.version():
            alone, beside = measure(store, arguments.rounds)
            print(f"{store.name:12}{alone:6.0f} µs alone{beside:8.0f} µs beside {WAITING:,}: {beside / alone:.3f}")


if __name__ == "__main__":
    main()
