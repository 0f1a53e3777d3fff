"""Measures the CPU time that a job costs the store's server, from a backlog and with idle workers."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import redis

from ..contenders import Contender, SideError
from ..stores import Store
from ..workers import Workers
from .deployment import TIMEOUT, Shop, deploy
from .measurements import Lineup, Sample, Size, alternate
from .network import UNENCRYPTED, Network, open_network

HEADING = "server CPU, µs/job"
"""Takes the place of the store's name in the samples, so that all stores share one table."""

LATENCIES = {"0 ms": 0.0, "5 ms": 0.005}

TRICKLE_INTERVAL = 0.04
"""The seconds between the dispatches to idle workers."""

SETTLE_SECONDS = 0.1
"""The time for the workers to acknowledge their last jobs and to look for more."""

BACKGROUND_SECONDS = 3.0
"""For how long the server is measured without any work."""


def measure_server_cpu(lineup: Lineup, size: Size) -> Iterator[Sample]:
    """Start the workers of all libraries on a store, and let the libraries take turns. Yields each round's samples."""
    with open_network(0) as network:
        for store, libraries in lineup.items():
            with ExitStack() as stack:
                fleets = {each: stack.enter_context(_start(each, store, network, size)) for each in libraries}
                background = fleets[libraries[0]].measure_background()
                for library in alternate(libraries, size.server_rounds):
                    for column, seconds in _take_turn(fleets[library], network, size, background=background).items():
                        yield HEADING, f"{store.name}: {library.name}", column, seconds * 1e6


class _Fleet:
    """A shop with several workers."""

    def __init__(self, shop: Shop, store: Store, workers: Sequence[Workers]) -> None:
        self.store = store
        self._shop = shop
        self._workers = workers

    def pause(self) -> None:
        for worker in self._workers:
            worker.hold()

    def resume(self) -> None:
        for worker in self._workers:
            worker.let_go()

    def warm_up(self) -> None:
        """Dispatch jobs until each worker has run one."""
        deadline = time.monotonic() + TIMEOUT
        while len({run.pid for run in self._workers[0].recorded()}) < len(self._workers):
            if time.monotonic() > deadline:
                raise SideError(f"Not every worker has run a job within {TIMEOUT:.0f} s.")
            self.run_jobs(4 * len(self._workers))

    def run_jobs(self, amount: int, *, interval: float = 0) -> None:
        """Dispatch jobs one at a time, resume the workers if they are paused, and wait for the jobs."""
        expected = self._workers[0].count() + amount
        for _ in range(amount):
            time.sleep(max(0, interval - self._shop.request(1, "wait")))
        self.resume()
        self._workers[0].wait_for_first(expected)
        time.sleep(SETTLE_SECONDS)

    def measure_jobs(self, amount: int, *, background: float, interval: float = 0) -> float:
        """Like `run_jobs`, and return the server's CPU seconds per job beyond the share `background` of a core."""
        began = time.monotonic()
        seconds = self._measure(lambda: self.run_jobs(amount, interval=interval))
        return (seconds - background * (time.monotonic() - began)) / amount

    def measure_background(self) -> float:
        """Return the share of a core that the server uses while nothing is dispatched."""
        return self._measure(lambda: time.sleep(BACKGROUND_SECONDS)) / BACKGROUND_SECONDS

    def _measure(self, action: Callable[[], None]) -> float:
        read = _read_redis if self.store.name == "Redis" else _read_postgresql
        before = read(self._shop.store_url)
        action()
        after = read(self._shop.store_url)
        return sum(seconds - before.get(pid, 0) for pid, seconds in after.items())


@contextmanager
def _start(library: Contender, store: Store, network: Network, size: Size) -> Iterator[_Fleet]:
    """Provide a warm fleet that is paused."""
    with ExitStack() as stack:
        shop = stack.enter_context(deploy(library, store, web=network, worker=network, environment=UNENCRYPTED))
        shop.request(0)
        fleet = _Fleet(shop, store, [stack.enter_context(shop.create_worker()) for _ in range(size.server_workers)])
        fleet.warm_up()
        fleet.run_jobs(size.server_backlog)
        fleet.pause()
        yield fleet


def _take_turn(fleet: _Fleet, network: Network, size: Size, *, background: float) -> dict[str, float]:
    """Return the server's CPU seconds per job for each column."""
    # The heartbeats and maintenance that fell due during the other turns must not count.
    fleet.run_jobs(size.server_workers)
    seconds = {}
    for name, latency in LATENCIES.items():
        network.get_proxy(fleet.store).set_delay(latency)
        seconds[f"idle workers, {name}"] = fleet.measure_jobs(
            size.server_trickle, background=background, interval=TRICKLE_INTERVAL
        )
        fleet.pause()
        seconds[f"backlog, {name}"] = fleet.measure_jobs(size.server_backlog, background=background)
    fleet.pause()
    return dict(sorted(seconds.items()))


def _read_redis(url: str) -> dict[int, float]:
    """Return the CPU seconds of the server, by pid."""
    with redis.Redis.from_url(url) as client:
        info = client.info()
    return {info["process_id"]: info["used_cpu_sys"] + info["used_cpu_user"]}


def _read_postgresql(url: str) -> dict[int, float]:
    """Return the CPU seconds of each other server process that serves the database, by pid."""
    query = (
        "SELECT pid FROM pg_stat_activity"
        " WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
    )
    with psycopg.connect(url) as connection:
        if _read_process(connection.info.backend_pid) is None:
            raise SideError(
                "Measuring PostgreSQL's CPU time needs Linux, and a server on this host outside a container."
            )
        pids = [pid for (pid,) in connection.execute(query)]
    return {pid: seconds for pid in pids if (seconds := _read_process(pid)) is not None}


def _read_process(pid: int) -> float | None:
    """Return the CPU seconds of a PostgreSQL process, or None if there is none. psutil rounds them to 10 ms."""
    folder = Path("/proc", str(pid))
    try:
        if not (folder / "comm").read_text().startswith(("postgres", "postmaster")):
            return None
        return int((folder / "schedstat").read_text().split()[0]) / 1e9
    except OSError:
        return None
