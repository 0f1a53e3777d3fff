"""Caching a function's result with `cached_for`."""

from __future__ import annotations

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

from flask_jobs.clock import cached_for


def test_concurrent_callers_of_a_cached_function_all_receive_the_result() -> None:
    calls = threading.Semaphore(0)
    barrier = threading.Barrier(3)

    def compute() -> str:
        calls.release()
        calls.acquire(timeout=0.2)
        calls.acquire(timeout=0.2)
        return "yes"

    cached = cached_for(compute, every=60)

    def call() -> str:
        barrier.wait(10)
        return cached()

    with ThreadPoolExecutor(3) as pool:
        results = [pool.submit(call) for _ in range(3)]

    assert [one.result() for one in results] == ["yes"] * 3


def test_failed_call_is_not_cached() -> None:
    results = iter([OSError("away"), "yes"])

    def compute() -> str:
        result = next(results)
        if isinstance(result, OSError):
            raise result
        return result

    cached = cached_for(compute, every=60)
    with contextlib.suppress(OSError):
        cached()

    assert cached() == "yes"
