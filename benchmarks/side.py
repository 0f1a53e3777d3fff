"""Dispatches or runs the jobs of one library: `python -m benchmarks.side PEER dispatch|many|fill|wake|work ...`.

It prints its results as one line of JSON.
"""

from __future__ import annotations

import importlib
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from .peers import NoBulkDispatch, Peer
from .record import now

WARM_UP = -1
"""The number of the job that opens the connections before the measurement."""

BULK_SIZE = 1_000
SINGLE_STEP = 50
"""The number of single dispatches between checks of the time limit."""


def dispatch(peer: Peer, amount: int, seconds: float, limit: float) -> dict[str, float]:
    """Dispatch jobs one by one, for at most `limit` seconds."""
    peer.dispatch(WARM_UP, seconds)
    return _each(peer, amount, seconds, limit)


def many(peer: Peer, amount: int, seconds: float, limit: float) -> dict[str, float] | None:
    """Dispatch jobs in bulk. Returns None if the library has no bulk call."""
    peer.dispatch(WARM_UP, seconds)
    return _many(peer, amount, seconds, limit)


def fill(peer: Peer, amount: int, seconds: float, limit: float) -> dict[str, float]:
    """Dispatch jobs in the fastest way that the library has."""
    peer.dispatch(WARM_UP, seconds)
    return _many(peer, amount, seconds, limit) or _each(peer, amount, seconds, limit)


DISPATCHES = {"dispatch": dispatch, "many": many, "fill": fill}


def _each(peer: Peer, amount: int, seconds: float, limit: float) -> dict[str, float]:
    return _timed(amount, limit, SINGLE_STEP, lambda numbers: peer.dispatch_each(numbers, seconds))


def _many(peer: Peer, amount: int, seconds: float, limit: float) -> dict[str, float] | None:
    try:
        return _timed(amount, limit, BULK_SIZE, lambda numbers: peer.dispatch_many(numbers, seconds))
    except NoBulkDispatch:
        return None


def _timed(amount: int, limit: float, step: int, store: Callable[[range], None]) -> dict[str, float]:
    done = 0
    began = time.perf_counter()
    while done < amount and time.perf_counter() < began + limit:
        numbers = range(done, min(done + step, amount))
        store(numbers)
        done = numbers.stop
    return {"jobs": done, "seconds": time.perf_counter() - began}


def wake(peer: Peer, amount: int) -> list[int]:
    """Dispatch jobs at intervals of 5 to 30 ms, and return the timestamp just before each dispatch."""
    peer.dispatch(WARM_UP, 0)
    pauses = random.Random(7)
    sent = []
    for number in range(amount):
        time.sleep(pauses.uniform(0.005, 0.030))
        sent.append(now())
        peer.dispatch(number, 0)
    return sent


def work(peer: Peer, processes: int, threads: int) -> None:
    """Exec the worker command. An earlier dispatch has already prepared the store."""
    command = peer.command(processes, threads)
    Path(os.environ["BENCH_FOLDER"], "started").write_text(str(now()))
    for _ in range(processes - 1 if peer.single_process else 0):
        subprocess.Popen(command)
    os.execv(command[0], command)


def main() -> None:
    """Run the action given on the command line."""
    name, action, *numbers = sys.argv[1:]
    peer: Peer = importlib.import_module(f"benchmarks.peers.{name}").peer
    if action == "work":
        return work(peer, int(numbers[0]), int(numbers[1]))
    peer.prepare()
    if action == "wake":
        return _print(wake(peer, int(numbers[0])))
    amount, seconds, limit = int(numbers[0]), float(numbers[1]), float(numbers[2])
    return _print(DISPATCHES[action](peer, amount, seconds, limit))


def _print(result: object) -> None:
    print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
