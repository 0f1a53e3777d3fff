"""Runs a module under callgrind, and marks what to count: `python -m benchmarks.count.probe MODULE [ARGUMENT …]`.

Valgrind slows the process down many times over, so the probe also makes the work independent of the elapsed time.
It runs in the peers' environment too, where flask_jobs must not be imported.
"""

from __future__ import annotations

import ctypes
import gc
import os
import runpy
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

from flask import request_finished
from flask.testing import FlaskClient

from .. import record

T = TypeVar("T")

PRODUCER = "benchmarks.shop.producer"

WARM_UP, COUNTED = 100, 100
"""The number of jobs or requests before the count begins, and during it."""

JOB_SECONDS = 0.00201
"""How long a job appears to take, which determines how many flask_jobs prefetches. Uneven, to avoid rounding ties."""

WAIT_FACTOR = 50
"""Timed waits take this many times longer, so that a slow run does not poll more often per job."""


class Probe:
    """Begins the count after `WARM_UP` jobs or requests, and ends it `COUNTED` later."""

    def __init__(self, folder: Path) -> None:
        self.marks = ctypes.PyDLL(str(folder / "marks.so"))  # unlike CDLL, it keeps the GIL
        self.now = time.monotonic()
        self._folder = folder
        self._finished = 0

    def advance(self, *_arguments: object, **_keywords: object) -> None:
        """Register the end of a job or request. After the last one, block until the process is killed."""
        self.now += JOB_SECONDS
        self._finished += 1
        if self._finished == WARM_UP:
            _lengthen_sleeps()  # any earlier, this would delay the start
            gc.freeze()  # a single full collection would distort a short measurement
            self.marks.begin()
        elif self._finished == WARM_UP + COUNTED:
            self.marks.end()
            (self._folder / f"done.{os.getpid()}").touch()
            while True:
                signal.pause()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Count neither the block's work nor its requests."""
        is_counting = self._finished >= WARM_UP
        if is_counting:
            self.marks.toggle()
        with request_finished.muted():
            yield
        if is_counting:
            self.marks.toggle()


def main() -> None:
    """Install the probe, and run the module as `python -m` does."""
    del sys.argv[0]
    module = sys.argv[0]
    probe = Probe(Path(os.environ["BENCH_FOLDER"]))
    _lengthen_waits()
    if module == PRODUCER:
        request_finished.connect(probe.advance)
        _leave_out_read_only_requests(probe)
    else:
        record.record = probe.advance
    if module == "flask":
        _replace_clock(probe)
        _count_supervisor_on_signal(probe)
    runpy.run_module(module, run_name="__main__", alter_sys=True)


def _leave_out_read_only_requests(probe: Probe) -> None:
    FlaskClient.get = probe.paused()(FlaskClient.get)  # type: ignore[method-assign]  # patched for the whole process


def _lengthen_waits() -> None:
    wait = threading.Condition.wait

    def wait_longer(self: threading.Condition, timeout: float | None = None) -> bool:
        return wait(self, None if timeout is None else timeout * WAIT_FACTOR)

    threading.Condition.wait = wait_longer  # type: ignore[method-assign]  # patched for the whole process


def _lengthen_sleeps() -> None:
    sleep = time.sleep
    time.sleep = lambda seconds: sleep(float(seconds) * WAIT_FACTOR)


def _replace_clock(probe: Probe) -> None:
    from flask_jobs import clock

    clock.monotonic = partial(getattr, probe, "now")  # like the real clock, this runs no Python code


def _count_supervisor_on_signal(probe: Probe) -> None:
    """Keep the jobs' outcomes from the supervisor until SIGRTMIN, and then count its work on all of them."""
    from flask_jobs.supervisor.recorder import Recorder
    from flask_jobs.supervisor.worker_process import WorkerProcess

    read_messages = WorkerProcess.read_messages

    def record_outcomes(*_signal: object) -> None:
        worker, recorder = _find_instance(WorkerProcess), _find_instance(Recorder)
        probe.marks.begin()
        for message in read_messages(worker):
            recorder.add(message)
        recorder._record()
        probe.marks.end()

    WorkerProcess.read_messages = lambda self: []  # type: ignore[method-assign]  # patched for the whole process
    signal.signal(signal.SIGRTMIN, record_outcomes)


def _find_instance(cls: type[T]) -> T:
    return next(each for each in gc.get_objects() if type(each) is cls)


if __name__ == "__main__":
    main()
