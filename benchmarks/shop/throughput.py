"""Measures the rates of requests and jobs under different conditions. Each public function measures one run.

A contender that fails has "failed" in its cells, and the others are still measured.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial

from ..contenders import Contender, SideError
from ..record import now
from ..stores import Store
from ..workers import Workers
from .dead_rows import keep_dead_rows
from .deployment import Shop, deploy
from .measurements import JOBS, MEMORY, REQUESTS, Lineup, Sample, Size, alternate
from .network import Network, open_network
from .turns import TURN_RATES, Counters, interleave, read_counters, take_turn

CPU, ROUND_TRIPS, START = "CPU ms/job", "round trips/job", "start, s"
NORMAL, BEHIND = "jobs/s without", "jobs/s with the transaction"
FAILED = "failed"

LATENCY = 0.001
FILL_TIMEOUT = 300.0

Figures = dict[str, float]


def measure_locally(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Serve requests without a worker, and then let the workers take turns draining their backlogs."""
    for store, libraries in lineup.items():
        yield from _measure_requests(store, libraries, size)
        yield from _measure_turns(store, libraries, size, columns=[JOBS, CPU])
        # Paused workers share memory pages with the running one, so each also runs alone for a moment.
        briefly = replace(size, drain=size.short_drain, window=0)
        yield from _measure_drains(store, libraries, briefly, columns=[START, MEMORY])


def measure_with_latency(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Like `measure_locally`, but through the proxies. The rates are lower, so fewer requests and jobs suffice."""
    size = replace(size, warm_up=size.warm_up // 2, slice=max(1, size.slice // 3), drain=size.drain * 3 // 4)
    with open_network(LATENCY) as network:
        for store, libraries in lineup.items():
            yield from _measure_requests(store, libraries, size, network=network)
            yield from _measure_turns(store, libraries, size, columns=[JOBS, CPU, ROUND_TRIPS], network=network)


def measure_waiting_jobs(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Drain a backlog of jobs that only wait. Turns would distort this, because waits elapse during a pause."""
    for store, libraries in lineup.items():
        yield from _measure_drains(store, libraries, replace(size, drain=size.waiting), columns=[JOBS, CPU], job="wait")


def measure_long_transaction(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Drain a backlog in a clean table, and another one behind dead rows."""
    for store, libraries in lineup.items():
        for library in libraries:
            measure = partial(_drain_behind_dead_rows, library, store, size)
            yield from _report(store, library.label, columns=[NORMAL, BEHIND, CPU], measure=measure)


def _drain_behind_dead_rows(library: Contender, store: Store, size: Size) -> Figures:
    with deploy(library, store) as clean, deploy(library, store) as bloated:
        bloated.request(1, "invoice")
        with keep_dead_rows(bloated.database.url, library.peer, size.dead_rows):
            for shop in (clean, bloated):
                _fill(shop, "invoice", size.drain)
                shop.database.take_stock()
            normal, behind = (_drain(shop, library, size) for shop in (clean, bloated))
    return {NORMAL: normal[JOBS], BEHIND: behind[JOBS], CPU: behind[CPU]}


def _measure_requests(
    store: Store, libraries: Sequence[Contender], size: Size, *, network: Network | None = None
) -> Iterator[Sample]:
    """Let the web processes take turns. Settings that only affect the worker are not measured separately."""
    distinct = {each.name: each for each in libraries if "prefetch_rows" not in each.variant}
    seconds = dict.fromkeys(distinct, 0.0)
    with ExitStack() as stack:
        shops = {name: stack.enter_context(deploy(each, store, web=network)) for name, each in distinct.items()}
        errors = {}
        for turn, name in enumerate(alternate(list(shops), 1 + size.slices)):
            try:
                if turn < len(shops):
                    shops[name].request(size.warm_up)
                elif name not in errors:
                    seconds[name] += shops[name].request(size.slice)
            except SideError as error:
                errors[name] = _report_failure(store, name, error)
    for name in distinct:
        yield store.name, name, REQUESTS, errors.get(name) or size.slice * size.slices / seconds[name]


def _measure_turns(
    store: Store, libraries: Sequence[Contender], size: Size, *, columns: Sequence[str], network: Network | None = None
) -> Iterator[Sample]:
    """Fill all queues and start all workers, and then let one worker at a time run for a short turn."""
    with ExitStack() as stack:
        shops = {library: stack.enter_context(deploy(library, store, worker=network)) for library in libraries}
        fills = _fill_all(shops, "invoice", size.drain)
        workers, start_errors = {}, {}
        for library, shop in shops.items():
            try:
                fills[library].result()
                workers[library] = stack.enter_context(_start_paused(shop, library))
            except SideError as error:
                start_errors[library] = error
        turns, errors = interleave(list(workers), size.turns, lambda each: take_turn(workers[each], size, network))

        def summarize(library: Contender) -> Figures:
            if error := start_errors.get(library) or errors.get(library):
                raise error
            return _summarize(workers[library], turns[library])

        for library in libraries:
            samples = _report(store, library.label, columns=columns, measure=partial(summarize, library))
            has_failed = any(value == FAILED for *_, value in samples)
            yield from samples
            for rate in _list_rates([] if has_failed else turns[library], size.turns):
                yield store.name, library.label, TURN_RATES, rate


@contextmanager
def _start_paused(shop: Shop, library: Contender) -> Iterator[Workers]:
    with shop.worker as worker:
        worker.wait_for_first(2 * library.threads)
        worker.hold()
        yield worker


def _list_rates(turns: Sequence[Counters], rounds: int) -> list[float | str]:
    """Return a value for every round, so that the contenders' turns stay aligned across runs."""
    rates = [turn.jobs / turn.seconds for turn in turns]
    missing = ["not measured"] * (rounds - len(turns))
    return [*rates, *missing]


def _measure_drains(
    store: Store, libraries: Sequence[Contender], size: Size, *, columns: Sequence[str], job: str = "invoice"
) -> Iterator[Sample]:
    """Fill all queues at once, and then run one worker at a time."""
    with ExitStack() as stack:
        shops = {library: stack.enter_context(deploy(library, store)) for library in libraries}
        fills = _fill_all(shops, job, size.drain)

        def drain(library: Contender) -> Figures:
            fills[library].result()
            return _drain(shops[library], library, size)

        for library in libraries:
            yield from _report(store, library.label, columns=columns, measure=partial(drain, library))


def _fill_all(shops: Mapping[Contender, Shop], job: str, amount: int) -> dict[Contender, Future[None]]:
    with ThreadPoolExecutor(len(shops)) as pool:
        return {library: pool.submit(_fill, shop, job, amount) for library, shop in shops.items()}


def _fill(shop: Shop, job: str, amount: int) -> None:
    shop.request(amount, job, timeout=FILL_TIMEOUT)
    shop.stop_producer()  # it shares memory pages with the worker


def _drain(shop: Shop, library: Contender, size: Size) -> Figures:
    """Measure the worker's steady state: after all its threads have started, and before the backlog runs out."""
    began = now()
    with shop.worker as worker:
        worker.wait_for_first(2 * library.threads)
        worker.wait_for(size.drain // 3, size.ramp_up)
        first = read_counters(worker)
        worker.wait_for(size.drain * 9 // 10, size.window)
        worker.wait_for_first(min(first.jobs + 1, size.drain))
        last, memory = read_counters(worker), worker.memory()
    start = (worker.recorded()[0].ended - began) / 1e9
    return _summarize(worker, [last.subtract(first)]) | {START: start, MEMORY: memory}


def _summarize(worker: Workers, turns: Sequence[Counters]) -> Figures:
    runs = worker.recorded()
    if len({run.number for run in runs}) < len(runs):
        raise SideError("A job ran twice.")
    if not (jobs := sum(turn.jobs for turn in turns)):
        raise SideError("The backlog ran out before it could be measured.")
    return {
        JOBS: jobs / sum(turn.seconds for turn in turns),
        CPU: 1e3 * sum(turn.cpu_seconds for turn in turns) / jobs,
        ROUND_TRIPS: sum(turn.round_trips for turn in turns) / jobs,
    }


def _report(store: Store, row: str, *, columns: Sequence[str], measure: Callable[[], Figures]) -> list[Sample]:
    try:
        figures = measure()
    except SideError as error:
        failed = _report_failure(store, row, error)
        return [(store.name, row, column, failed) for column in columns]
    return [(store.name, row, column, figures[column]) for column in columns]


def _report_failure(store: Store, row: str, error: SideError) -> str:
    """Print the reason, and return the text of the cell."""
    print(f"Failed: {row} on {store.name} ({error})", file=sys.stderr, flush=True)
    return FAILED
