"""This host's wall clock and monotonic clock, and a time-based cache.

Timestamps are epoch seconds from `time.time`, so tests can freeze or shift them. Waits use the system's monotonic clock
directly, because they must time out even if a test has patched `time.monotonic`.

A store may use its server's clock instead, so its timestamps can differ from `now()`.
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
    """Return the current time in epoch seconds, from this host's clock (or the test's)."""
    return time.time()


IMPORTED_AT = now()
"""The time at which the library was imported, before the application's modules. Forked processes inherit it."""


def _find_monotonic_clock() -> Callable[[], float]:
    """Return a monotonic clock that keeps running while a test freezes time."""
    if hasattr(time, "clock_gettime"):
        return partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    # freezegun does not patch a fresh copy of the module. Use `perf_counter`, because `monotonic` has a resolution of
    # only 16 ms on Windows before Python 3.13.
    assert time.__spec__ is not None
    clock: Callable[[], float] = module_from_spec(time.__spec__).perf_counter
    return clock


monotonic = _find_monotonic_clock()
"""Monotonic time in seconds, for measuring and waiting. Unaffected by test clocks."""


def as_datetime(instant: float) -> dt.datetime:
    """Return the timestamp as an aware datetime in UTC."""
    return dt.datetime.fromtimestamp(instant, tz=dt.UTC)


def cached_for(fetch: Callable[[], A], *, every: float) -> Callable[[], A]:
    """Return a function that calls `fetch` at most once per `every` seconds, and caches the result in between.

    Concurrent callers share one result.
    """
    expires_at = float("-inf")
    result: A
    lock = threading.Lock()

    def cached() -> A:
        nonlocal expires_at, result
        if monotonic() < expires_at:
            return result
        with lock:
            if monotonic() >= expires_at:
                result = fetch()
                expires_at = monotonic() + every
            return result

    return cached


def utc_text(instant: float) -> str:
    """Format the timestamp in UTC."""
    return f"{as_datetime(instant):%Y-%m-%dT%H:%M:%SZ}"
