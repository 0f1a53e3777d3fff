"""One module per benchmarked library, imported only where that library is installed. Each defines a `peer`.

BENCH_STORE and BENCH_URL select the store, and BENCH_OPTION selects a variant if the library has several. BENCH_QUEUE
names the queue if the store is shared.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Sequence

STORE = os.environ.get("BENCH_STORE", "")
URL = os.environ.get("BENCH_URL", "")
OPTION = os.environ.get("BENCH_OPTION", "")
QUEUE = os.environ.get("BENCH_QUEUE", "default")


class NoBulkDispatch(Exception):
    """The library has no call that dispatches many jobs."""


class Peer(ABC):
    """A library's queue and workers. All other settings are the library's defaults."""

    single_process: bool = False
    """Whether a command starts only one process, so that two processes need two commands."""

    def prepare(self) -> None:
        """Prepare the store, and connect."""
        return

    @abstractmethod
    def dispatch(self, number: int, seconds: float) -> None:
        """Dispatch one job, which sleeps for `seconds` and records its number."""

    def dispatch_each(self, numbers: Sequence[int], seconds: float) -> None:
        """Dispatch these jobs one by one."""
        for number in numbers:
            self.dispatch(number, seconds)

    def dispatch_many(self, numbers: Sequence[int], seconds: float) -> None:
        """Dispatch these jobs with the library's bulk call."""
        raise NoBulkDispatch

    @abstractmethod
    def command(self, processes: int, threads: int) -> list[str]:
        """The command that starts a worker, with the current Python and environment."""
