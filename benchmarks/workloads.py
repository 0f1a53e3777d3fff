"""The measurements. Each uses an empty database and has a time limit."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

from .contenders import Contender, SideError, run_side
from .record import BLOCK_FOREVER
from .stores import Place, Store
from .workers import Workers

DISPATCH_LIMIT = 3.0
DRAIN_LIMIT = 4.0
READY_LIMIT = 60.0

START, TEN_PROCESSES, RECOVERY = "start to first job, s", "10 idle processes, MB", "killed job runs again, s"

Figures = dict[str, float | str]
"""The results by column. A string explains why there is no number."""


@dataclass(frozen=True, slots=True)
class Amounts:
    """The number of jobs for each measurement, and the seconds for an idle worker and a killed job."""

    jobs: int = 10_000
    sleeping: int = 2_000
    wakes: int = 300
    idle: float = 4.0
    killed: float = 60.0


@dataclass(frozen=True, slots=True)
class Stage:
    """One contender with an empty database."""

    contender: Contender
    place: Place
    environment: Mapping[str, str]

    def dispatch(self, action: str, amount: int, seconds: float = 0) -> dict[str, float] | None:
        """Dispatch jobs in a separate process, and return its results, or None if the library has no such call."""
        counted = run_side(self.contender, self.environment, action, amount, seconds, DISPATCH_LIMIT)
        return cast("dict[str, float] | None", counted)

    def fill(self, amount: int, seconds: float = 0) -> int:
        """Dispatch jobs in the fastest way, and return the number of waiting jobs."""
        counted = self.dispatch("fill", amount, seconds)
        assert counted
        return 1 + int(counted["jobs"])  # one job is dispatched before the measurement begins

    def workers(self, processes: int, threads: int = 1) -> Workers:
        """The workers of the contender, not yet started."""
        command = [self.contender.python, "-m", "benchmarks.side", self.contender.peer, "work"]
        return Workers([*command, str(processes), str(threads)], self.environment)


@contextmanager
def staged(contender: Contender, store: Store) -> Iterator[Stage]:
    """Create an empty database for the contender, and delete it at the end."""
    memory = Path("/dev/shm")  # records in memory need no disk access
    with (
        TemporaryDirectory(prefix="bench-") as folder,
        TemporaryDirectory(prefix="bench-", dir=memory if memory.is_dir() else None) as quick,
        store.opened(Path(folder)) as place,
    ):
        environment = contender.environment(store.name, place, Path(folder), Path(quick) / "record")
        yield Stage(contender, place, environment)


def dispatch_and_drain(stage: Stage, amounts: Amounts) -> Figures:
    """Dispatch jobs one by one and in bulk, then run them with one process."""
    one = stage.dispatch("dispatch", amounts.jobs)
    many = stage.dispatch("many", amounts.jobs)
    assert one
    waiting = int(one["jobs"] + (many["jobs"] if many else 0)) + 2
    stage.place.take_stock()
    with stage.workers(1) as workers:
        workers.wait_for_first()
        drained = _rate(workers, waiting)
    figures: Figures = {"dispatch/s": one["jobs"] / one["seconds"], "drain/s, 1 process": drained}
    return figures | ({"dispatch_many/s": many["jobs"] / many["seconds"]} if many else {})


def two_processes(stage: Stage, amounts: Amounts) -> Figures:
    """Run jobs with two worker processes that have already started."""
    return {"drain/s, 2 processes": _measure_warm_drain(stage, 2, 1, amount=amounts.jobs)}


def sleeping(stage: Stage, amounts: Amounts) -> Figures:
    """Run jobs that sleep 10 ms, 32 at a time."""
    return {"10 ms jobs/s, 32 at once": _measure_warm_drain(stage, 2, 16, amount=amounts.sleeping, seconds=0.01)}


def _measure_warm_drain(stage: Stage, processes: int, threads: int, *, amount: int, seconds: float = 0) -> float:
    """Jobs per second. The workers are paused during the dispatch, so that their start is not measured."""
    first = stage.fill(4 * processes * threads, seconds)
    with stage.workers(processes, threads) as workers:
        workers.wait_for_first(first)
        workers.wait_until_still()
        workers.hold()
        workers.forget()
        waiting = stage.fill(amount, seconds)
        stage.place.take_stock()
        workers.let_go()
        workers.wait_for_first()
        return _rate(workers, waiting)


def _rate(workers: Workers, amount: int) -> float:
    """Jobs per second from the start of the first job to the end of the last job, or to the time limit."""
    in_time = workers.wait_for(amount, DRAIN_LIMIT)
    stopped = time.monotonic_ns()
    done = workers.recorded()
    end = max(run.ended for run in done) if in_time else stopped
    return len(done) / (end - min(run.began for run in done)) * 1e9


def idle(stage: Stage, amounts: Amounts) -> Figures:
    """Measure a worker's time to its first job, then its idle CPU use, memory and pick-up latency."""
    stage.dispatch("dispatch", 1)
    with stage.workers(1) as workers:
        workers.wait_for_first()
        start = (workers.recorded()[0].ended - workers.started_at) / 1e9
        workers.wait_until_still()
        memory = workers.memory()
        used, began = workers.used(), time.monotonic()
        time.sleep(amounts.idle)
        share = 100 * (workers.used() - used) / (time.monotonic() - began)
        workers.forget()
        sent = cast("list[int]", run_side(stage.contender, stage.environment, "wake", amounts.wakes))
        workers.wait_for(len(sent) + 1, 10)
        delays = sorted((run.began - sent[run.number]) / 1e6 for run in workers.recorded() if run.number >= 0)
    if len(delays) < len(sent):
        raise SideError(f"{len(sent) - len(delays)} of {len(sent)} jobs did not begin within 10 s")
    return {
        START: start,
        "pick-up p50, ms": statistics.median(delays),
        "pick-up p99, ms": delays[int(0.99 * len(delays))],
        "idle, % of a core": share,
        "idle, MB": memory,
    }


def death(stage: Stage, amounts: Amounts) -> Figures:
    """Kill one of two processes while it runs a job, and measure how soon that job runs again."""
    stage.fill(0, BLOCK_FOREVER)
    with stage.workers(2) as workers:
        workers.wait_for_first()
        workers.wait_until_still()  # until the other process is ready, too
        seconds = workers.kill_running(amounts.killed)
    return {RECOVERY: f"> {amounts.killed:.0f}" if seconds is None else seconds}


def ten_processes(stage: Stage, _amounts: Amounts) -> Figures:
    """Measure the memory of ten idle worker processes."""
    stage.dispatch("dispatch", 1)
    with stage.workers(10) as workers:
        workers.wait_for_first()
        workers.wait_until_still(READY_LIMIT)
        return {TEN_PROCESSES: workers.memory()}


MEASURES: Mapping[str, Callable[[Stage, Amounts], Figures]] = {
    "dispatch and drain": dispatch_and_drain,
    "two processes": two_processes,
    "sleeping": sleeping,
    "idle": idle,
    "death": death,
    "ten processes": ten_processes,
}
