"""The measurements of the shop workload. Each function measures one run, and yields samples.

A machine's speed drifts within seconds, so the compared variants alternate in short slices.
"""

from __future__ import annotations

import statistics
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import TypeVar

from ..contenders import Contender, SideError
from ..record import Run, now
from ..stores import Store
from ..workloads import staged
from .deployment import TIMEOUT, Shop, deploy
from .exports import SECOND_CUSTOMER, SLOTS

T = TypeVar("T")

REQUESTS, JOBS, START, MEMORY = "requests/s", "jobs/s", "start, s", "MB"
RECOVERY, OVERHEAD = "job runs again after, s", "added time, %"

VARIANTS = {
    "plain": "plain job",
    "limit": "`RateLimited`",
    "lock": "`WithoutOverlapping`",
    "all": "all three middleware",
    "partition": "partition key",
    "unique": "unique key",
}

LOCKS = {"exclusive": "`WithoutOverlapping`", "limited": "`ConcurrencyLimit`"}
MEASURED, HELD, SECOND_START = "measured", "slots held, %", "second customer starts after, s"
EMPTY_JOBS = {"limited-empty": "empty job in line, ms", "ordered-empty": "empty ordered job with a lock, ms"}

DRAIN_LIMIT = 4.0

Sample = tuple[str, str, str, float | str]
"""The store, the row, the column, and the value or the reason why there is none."""

Lineup = Mapping[Store, Sequence[Contender]]
"""The libraries to measure on each store, in order."""


@dataclass(frozen=True, slots=True)
class Size:
    """The numbers of requests or jobs in one run. `recovery` is the longest wait for a killed job, in seconds."""

    warm_up: int = 30
    slice: int = 20
    slices: int = 25
    feature_slice: int = 100
    feature_slices: int = 3
    bulk: int = 10_000
    jobs_per_slot: int = 50
    backlog: int = 3_000
    recovery: float = 45


def measure_throughput(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Serve the requests without a worker, and then let one worker drain the queue."""
    amount = size.slice * size.slices
    for store, libraries in lineup.items():
        with ExitStack() as stack:
            shops = {library.name: stack.enter_context(deploy(library, store)) for library in libraries}
            for name, seconds in _time_requests(shops, "plain", size, size.slices).items():
                shops[name].stop_producer()  # it shares memory pages with the worker
                yield store.name, name, REQUESTS, amount / sum(seconds)
            for name, shop in shops.items():
                began = now()
                with shop.worker as worker:
                    worker.wait_for_first(size.warm_up + 1)
                    worker.wait_for(size.warm_up + amount, DRAIN_LIMIT)
                    runs = worker.recorded()
                    yield store.name, name, JOBS, _rate(runs[size.warm_up - 1 :])
                    yield store.name, name, START, (runs[0].ended - began) / 1e9
                    yield store.name, name, MEMORY, worker.memory()


def measure_features(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Alternate between the job variants in one web process and one worker."""
    for store, (library,) in lineup.items():
        rates = defaultdict(list)
        with deploy(library, store) as shop:
            shop.request(0)
            with shop.worker:
                for variant in VARIANTS:
                    _fill_and_drain(shop, variant, size.warm_up)
                for variant in _alternate(list(VARIANTS), size.feature_slices):
                    for column, rate in _fill_and_drain(shop, variant, size.feature_slice).items():
                        rates[VARIANTS[variant], column].append(rate)
        for (row, column), values in rates.items():
            yield store.name, row, column, statistics.harmonic_mean(values)


def measure_overhead(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Compare a request that dispatches nothing in two processes: with the extension, and without importing it."""
    for store, libraries in lineup.items():
        with ExitStack() as stack:
            shops = {library.peer: stack.enter_context(deploy(library, store)) for library in libraries}
            seconds = _time_requests(shops, "none", size, 3 * size.slices)
        if len(seconds) == 2:
            ratios = [ours / bare for ours, bare in zip(seconds["flask_jobs"], seconds["bare"], strict=True)]
            yield store.name, "flask_jobs", OVERHEAD, 100 * (statistics.median(ratios) - 1)


def measure_bulk(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Dispatch empty jobs with each library's bulk call."""
    for store, libraries in lineup.items():
        for library in libraries:
            with staged(library, store) as stage:
                if counted := stage.dispatch("many", size.bulk):
                    yield store.name, library.name, JOBS, counted["jobs"] / counted["seconds"]


def measure_recovery(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Kill the process that runs a job, and wait for the job to run again. The long waits overlap."""
    with ExitStack() as stack:
        shops = {
            (store.name, library.name): stack.enter_context(deploy(library, store, hang=600))
            for store, libraries in lineup.items()
            for library in libraries
        }
        for shop in shops.values():
            shop.request(1)
            shop.stop_producer()
        for worker in [stack.enter_context(shop.worker) for shop in shops.values()]:
            worker.wait_for(1, 2 * TIMEOUT)  # they all start at once
            worker.wait_for_first()
        pool = stack.enter_context(ThreadPoolExecutor(len(shops) or 1))
        kills = {}
        for key, shop in shops.items():
            kills[key] = pool.submit(shop.worker.kill_running, size.recovery)
            wait([kills[key]], timeout=2)  # so that restarting workers do not compete for the CPU
        for key, kill in kills.items():
            yield *key, RECOVERY, kill.result() or f"not within {size.recovery:.0f}"


def measure_contention(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Run backlogs under one key on eight threads, and then empty jobs on one thread."""
    for store, (library,) in lineup.items():
        for lock, title in LOCKS.items():
            with deploy(replace(library, option="--threads 8"), store) as shop:
                shop.request(1, f"{lock}-backlog")
                with shop.worker as worker:
                    worker.wait_for_first()
                    yield store.name, f"{title}: {HELD}", MEASURED, _measure_held_share(shop, lock, size)
                    yield store.name, f"{title}: {SECOND_START}", MEASURED, _time_second_customer(shop, lock, size)
        with deploy(library, store) as shop:
            for variant, milliseconds in _time_empty_jobs(shop, size).items():
                yield store.name, EMPTY_JOBS[variant], MEASURED, milliseconds


def _measure_held_share(shop: Shop, lock: str, size: Size) -> float:
    """Return the percentage of the slots' time that jobs used, from the first start to the last end."""
    amount = size.jobs_per_slot * SLOTS[lock]
    shop.worker.forget()
    shop.request(amount, f"{lock}-backlog")
    if not shop.worker.wait_for(amount, TIMEOUT):
        raise SideError(f"The jobs under {LOCKS[lock]} did not finish within {TIMEOUT:.0f} s.")
    runs = shop.worker.recorded()
    elapsed = max(run.ended for run in runs) - min(run.began for run in runs)
    return 100 * sum(run.ended - run.began for run in runs) / (elapsed * SLOTS[lock])


def _time_second_customer(shop: Shop, lock: str, size: Size) -> float | str:
    """Return the seconds from the dispatch of a job to its start, right after another key's backlog was dispatched."""
    shop.request(size.backlog, f"{lock}-backlog")
    dispatched = now()
    shop.request(1, f"{lock}-second")
    while now() - dispatched < TIMEOUT * 1e9:
        for run in shop.worker.recorded():
            if run.number == SECOND_CUSTOMER:
                return (run.began - dispatched) / 1e9
        time.sleep(0.05)
    return f"not within {TIMEOUT:.0f}"


def _time_empty_jobs(shop: Shop, size: Size) -> dict[str, float]:
    """Return the milliseconds that it takes to dispatch and to run one job of each variant."""
    milliseconds = defaultdict(list)
    shop.request(0)
    with shop.worker:
        for variant in EMPTY_JOBS:
            _fill_and_drain(shop, variant, size.warm_up)
        for variant in _alternate(list(EMPTY_JOBS), 2 * size.feature_slices):
            rates = _fill_and_drain(shop, variant, size.feature_slice)
            milliseconds[variant].append(1e3 / rates[REQUESTS] + 1e3 / rates[JOBS])
    return {variant: statistics.mean(values) for variant, values in milliseconds.items()}


def _time_requests(shops: Mapping[str, Shop], variant: str, size: Size, slices: int) -> dict[str, list[float]]:
    for shop in shops.values():
        shop.request(size.warm_up, variant)
    seconds = defaultdict(list)
    for name in _alternate(list(shops), slices):
        seconds[name].append(shops[name].request(size.slice, variant))
    return seconds


def _fill_and_drain(shop: Shop, variant: str, amount: int) -> dict[str, float]:
    with shop.blocking_worker():
        shop.worker.forget()
        seconds = shop.request(amount, variant)
    if not shop.worker.wait_for(amount, TIMEOUT):
        raise SideError(f"The jobs of the variant {variant!r} did not finish within {TIMEOUT:.0f} s.")
    return {REQUESTS: amount / seconds, JOBS: _rate(shop.worker.recorded())}


def _alternate(items: Sequence[T], times: int) -> Iterator[T]:
    for turn in range(times):
        yield from reversed(items) if turn % 2 else items


def _rate(runs: Sequence[Run]) -> float:
    if len({run.number for run in runs}) < len(runs):
        raise SideError("A job ran twice.")
    ends = [run.ended for run in runs]
    return (len(ends) - 1) / (max(ends) - min(ends)) * 1e9
