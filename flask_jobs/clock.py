"""The library's only source of time, and functions whose answers hold for some time.

Instants are epoch seconds from `time.time`, so a test that freezes or moves `time.time` moves them. Waiting uses the
system's monotonic clock, read by its number: test clocks replace `time.monotonic`, and a wait must end all the same.
"""

from __future__ import annotations

import datetime as dt
import threading
import time
from collections.abc import Callable
from functools import partial
from importlib.util import module_from_spec
from typing import TypeVar

A = TypeVar("A")


def now() -> float:
    """Return the present instant in epoch seconds, by this host's clock (or the test's)."""
    return time.time()


IMPORTED_AT = now()
"""When the library was imported, which comes before the modules of the application. Forked processes inherit it."""


def _find_monotonic_clock() -> Callable[[], float]:
    """Return a monotonic clock that keeps running while a test freezes time."""
    if hasattr(time, "clock_gettime"):
        return partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    # freezegun does not patch a fresh copy of the module. Before Python 3.13, `monotonic` has 16 ms steps on Windows.
    assert time.__spec__ is not None
    clock: Callable[[], float] = module_from_spec(time.__spec__).perf_counter
    return clock


monotonic = _find_monotonic_clock()
"""Seconds that never stop and never go back, for measuring and waiting."""


def as_datetime(instant: float) -> dt.datetime:
    """Return the instant as an aware datetime in UTC."""
    return dt.datetime.fromtimestamp(instant, tz=dt.UTC)


def cached_for(ask: Callable[[], A], *, every: float) -> Callable[[], A]:
    """Return a function that calls `ask` at most once in `every` seconds, and returns the last answer in between.

    Threads that call the function at the same time share one answer.
    """
    next_time = float("-inf")
    answer: A
    asking = threading.Lock()

    def answered() -> A:
        nonlocal next_time, answer
        if monotonic() < next_time:
            return answer
        with asking:
            if monotonic() >= next_time:
                answer = ask()
                next_time = monotonic() + every
            return answer

    return answered
