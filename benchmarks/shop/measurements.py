"""The measurements that are not in `throughput`. Each function measures one run, and yields samples.

A machine's speed drifts within seconds, so the compared variants alternate in short slices.
"""

from __future__ import annotations

import random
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
from .deployment import TIMEOUT, Shop, deploy
from .exports import SECOND_CUSTOMER, SLOTS

T = TypeVar("T")

REQUESTS, JOBS, MEMORY, PICK_UP = "requests/s", "jobs/s", "MB", "request to job start, ms"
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

Sample = tuple[str, str, str, float | str]
"""The store, the row, the column, and the value or the reason why there is none."""

Lineup = Mapping[Store, Sequence[Contender]]
"""The libraries to measure on each store, in order."""


@dataclass(frozen=True, slots=True)
class Size:
    """The numbers of requests, jobs or rows in one run, and durations in seconds."""

    warm_up: int = 30
    slice: int = 20
    slices: int = 25
    feature_slice: int = 100
    feature_slices: int = 3
    bulk: int = 10_000
    jobs_per_slot: int = 50
    backlog: int = 3_000
    drain: int = 2_400
    short_drain: int = 600
    turns: int = 10
    turn_warm_up: int = 40
    turn_jobs: int = 120
    turn_seconds: float = 0.3
    waiting: int = 12_000
    dead_rows: int = 100_000
    ramp_up: float = 0.3
    window: float = 2
    recovery: float = 45
    server_workers: int = 3
    server_rounds: int = 3
    server_backlog: int = 45
    server_trickle: int = 20


def measure_features(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Alternate between the job variants in one web process and one worker."""
    for store, (library,) in lineup.items():
        rates = defaultdict(list)
        with deploy(library, store) as shop:
            shop.request(0)
            with shop.worker:
                for variant in VARIANTS:
                    _fill_and_drain(shop, variant, size.warm_up)
                for variant in alternate(list(VARIANTS), size.feature_slices):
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
    """Dispatch jobs with each library's bulk call."""
    for store, libraries in lineup.items():
        for library in libraries:
            with deploy(library, store) as shop:
                shop.request(1, "wait")
                yield store.name, library.name, JOBS, size.bulk / shop.request(size.bulk, "wait")


def measure_pick_up(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Serve single requests while the worker is idle."""
    for store, libraries in lineup.items():
        for library in libraries:
            with deploy(library, store) as shop:
                shop.request(1)
                with shop.worker as worker:
                    worker.wait_for_first()
                    sent = []
                    for amount in range(2, 2 + size.slices):
                        time.sleep(random.uniform(0.02, 0.05))
                        sent.append(now())
                        shop.request(1)
                        worker.wait_for_first(amount)
                    delays = [run.began - began for run, began in zip(worker.recorded()[1:], sent, strict=True)]
            yield store.name, library.label, PICK_UP, statistics.median(delays) / 1e6


def measure_memory(lineup: Lineup, _size: Size) -> Iterator[Sample]:
    """Measure the memory of idle workers."""
    for store, libraries in lineup.items():
        for library in libraries:
            with deploy(library, store) as shop:
                shop.request(1)
                shop.stop_producer()  # it shares memory pages with the workers
                with shop.worker as worker:
                    worker.wait_for(1, TIMEOUT)
                    worker.wait_until_still(TIMEOUT)
                    yield store.name, library.label, MEMORY, worker.memory()


def measure_recovery(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Kill the process that runs a job, and wait for the job to run again. The long waits overlap."""
    with ExitStack() as stack:
        shops = {
            (store.name, library.label): stack.enter_context(deploy(library, store, hang=600))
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
            with deploy(replace(library, threads=8), store) as shop:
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
        for variant in alternate(list(EMPTY_JOBS), 2 * size.feature_slices):
            rates = _fill_and_drain(shop, variant, size.feature_slice)
            milliseconds[variant].append(1e3 / rates[REQUESTS] + 1e3 / rates[JOBS])
    return {variant: statistics.mean(values) for variant, values in milliseconds.items()}


def _time_requests(shops: Mapping[str, Shop], variant: str, size: Size, slices: int) -> dict[str, list[float]]:
    for shop in shops.values():
        shop.request(size.warm_up, variant)
    seconds = defaultdict(list)
    for name in alternate(list(shops), slices):
        seconds[name].append(shops[name].request(size.slice, variant))
    return seconds


def _fill_and_drain(shop: Shop, variant: str, amount: int) -> dict[str, float]:
    with shop.blocking_worker():
        shop.worker.forget()
        seconds = shop.request(amount, variant)
    if not shop.worker.wait_for(amount, TIMEOUT):
        raise SideError(f"The jobs of the variant {variant!r} did not finish within {TIMEOUT:.0f} s.")
    return {REQUESTS: amount / seconds, JOBS: _rate(shop.worker.recorded())}


def alternate(items: Sequence[T], times: int) -> Iterator[T]:
    """Yield the items `times` times, reversing their order in every other turn."""
    for turn in range(times):
        yield from reversed(items) if turn % 2 else items


def _rate(runs: Sequence[Run]) -> float:
    if len({run.number for run in runs}) < len(runs):
        raise SideError("A job ran twice.")
    ends = [run.ended for run in runs]
    return (len(ends) - 1) / (max(ends) - min(ends)) * 1e9
