"""Lets workers drain their backlogs in short turns, and compares the turns of each round.

A machine's speed drifts within seconds, so the ratio of adjacent turns is steadier than that of whole drains.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

from ..contenders import SideError
from ..workers import Workers
from .measurements import Size, alternate
from .network import Network

T = TypeVar("T")

TURN_RATES = "jobs/s in each turn"
"""The column that has a value for each turn instead of each run. It is published as a ratio."""


class Counters(NamedTuple):
    """A worker's totals at one time, or their increase during a turn."""

    cpu_seconds: float
    round_trips: int
    jobs: int
    seconds: float

    def subtract(self, earlier: Counters) -> Counters:
        """Return the increase since `earlier`."""
        return Counters(
            self.cpu_seconds - earlier.cpu_seconds,
            self.round_trips - earlier.round_trips,
            self.jobs - earlier.jobs,
            self.seconds - earlier.seconds,
        )


def read_counters(worker: Workers, network: Network | None = None) -> Counters:
    """Return the worker's current totals. Round trips are counted only through a network."""
    cpu_seconds = worker.used()
    round_trips = network.postgresql.count_round_trips() if network else 0
    return Counters(cpu_seconds, round_trips, worker.count(), time.monotonic())


def interleave(
    contenders: Sequence[T], rounds: int, take: Callable[[T], Counters | None]
) -> tuple[dict[T, list[Counters]], dict[T, SideError]]:
    """Give each contender one turn per round, and return their turns and errors.

    A contender drops out when `take` fails or returns None, and the others continue.
    """
    turns: dict[T, list[Counters]] = {contender: [] for contender in contenders}
    errors: dict[T, SideError] = {}
    finished = set()
    for contender in alternate(contenders, rounds):
        if contender in finished or contender in errors:
            continue
        try:
            if turn := take(contender):
                turns[contender].append(turn)
            else:
                finished.add(contender)
        except SideError as error:
            errors[contender] = error
    return turns, errors


def take_turn(worker: Workers, size: Size, network: Network | None) -> Counters | None:
    """Resume a worker, measure it, and pause it again. Returns None if its backlog ran out."""
    before = worker.count()
    worker.let_go()
    try:
        # To flask_jobs, the pause looks like a slow job, so it prefetches less until its mean run time has recovered.
        worker.wait_for(before + size.turn_warm_up, size.ramp_up)
        first = read_counters(worker, network)
        worker.wait_for(first.jobs + size.turn_jobs, size.turn_seconds)
        worker.wait_for_first(min(first.jobs + 1, size.drain))
        last = read_counters(worker, network)
    finally:
        worker.hold()
    return last.subtract(first) if last.jobs < size.drain else None


def compute_ratios(rates: Sequence[float | str], reference: Sequence[float | str]) -> list[float]:
    """Return the ratio for each round in which both contenders were measured."""
    return [
        ours / theirs
        for ours, theirs in zip(rates, reference, strict=True)
        if not isinstance(ours, str) and not isinstance(theirs, str)
    ]


def format_ratios(ratios: Sequence[float]) -> str:
    """Format the median and the range."""
    if not ratios:
        return "failed"
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
