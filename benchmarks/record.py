"""Records each job's number, start time, end time and pid. All processes append to one file."""

from __future__ import annotations

import os
import struct
import time
from functools import cache
from pathlib import Path
from typing import NamedTuple

_LINE = struct.Struct("<qqqq")


class Run(NamedTuple):
    """One run of a job. Times are in nanoseconds of the monotonic clock."""

    number: int
    began: int
    ended: int
    pid: int


def now() -> int:
    """The current monotonic time in nanoseconds."""
    return time.monotonic_ns()


def record(number: int, began: int) -> None:
    """Append a record of a job that ends now."""
    os.write(_file(), _LINE.pack(number, began, now(), os.getpid()))


def perform(number: int, seconds: float) -> None:
    """Sleep for `seconds`, and record the run."""
    began = now()
    if seconds:
        time.sleep(seconds)
    record(number, began)


def runs(path: Path) -> list[Run]:
    """All recorded runs."""
    data = path.read_bytes()
    return [Run(*line) for line in _LINE.iter_unpack(data[: len(data) // _LINE.size * _LINE.size])]


def count(path: Path) -> int:
    """The number of recorded runs."""
    return path.stat().st_size // _LINE.size


@cache
def _file() -> int:
    return os.open(os.environ["BENCH_RECORD"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
