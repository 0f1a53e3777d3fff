"""What a worker shares with its process: the job budget, pause and stop requests, and the scoreboard."""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable

from ..execution.attempt_log import AttemptLog
from ..scoreboard.writer import NullWriter
from .settings import WorkerSettings
from .stopping import StopReason


class JobBudget:
    """Counts the jobs that the workers of a process have run, and limits how many more they may run.

    A worker takes jobs from the budget before each fetch.
    """

    def __init__(self, limit: int | None = None) -> None:
        self.jobs = 0
        """How many jobs have run."""
        self._left = math.inf if limit is None else limit
        self._lock = threading.Lock()

    @classmethod
    def of(cls, settings: WorkerSettings) -> JobBudget:
        """Create the budget for a process from its worker settings."""
        limits = (settings.max_jobs, settings.recycle_after)
        return cls(min((limit for limit in limits if limit is not None), default=None))

    @property
    def is_spent(self) -> bool:
        """Whether the budget is currently exhausted. Workers may still give back jobs that they did not run."""
        return self._left <= 0

    def take(self, count: int) -> int:
        """Take up to `count` jobs from the budget, and return how many were granted."""
        if self._left == math.inf:
            return count
        with self._lock:
            taken = int(max(0, min(count, self._left)))
            self._left -= taken
            return taken

    def give_back(self, unused: int) -> None:
        """Return unused jobs to the budget."""
        with self._lock:
            self._left += unused

    def count_run(self) -> None:
        """Record that a job taken from the budget has run."""
        with self._lock:
            self.jobs += 1


class WorkerContext:
    """Tells a worker whether to pause or stop, and how to handle a stop signal.

    This class is for workers without a supervisor. `stop_reason` and `is_paused` check the process, as
    `memory_limit` and `maintenance_check` do. The signal handler calls `on_stop_signal` for each stop signal.

    The worker records its jobs on `scoreboard`, and their outcomes in the optional `attempt_log`. `hook_requests` holds
    the ids of failed jobs whose `failed()` the worker must call. `stop_requests` maps a job's receipt to the operator
    who asked to stop it.
    """

    def __init__(
        self,
        scoreboard: NullWriter | None = None,
        *,
        stop_reason: Callable[[], StopReason | None] = lambda: None,
        is_paused: Callable[[], bool] = lambda: False,
        on_stop_signal: Callable[[int], None] = lambda number: None,
        attempt_log: AttemptLog | None = None,
    ) -> None:
        self.on_stop_signal = on_stop_signal
        self.scoreboard = NullWriter() if scoreboard is None else scoreboard
        self.hook_requests: deque[str] = deque()
        self.attempt_log = attempt_log
        self.stop_requests: dict[str, str] = {}
        self._stop_reason = stop_reason
        self._is_paused = is_paused

    def is_paused(self) -> bool:
        """Whether the worker must not fetch jobs for now."""
        return self._is_paused()

    def stop_reason(self) -> StopReason | None:
        """Return why the worker must stop after its current job, or None if it may continue."""
        return self._stop_reason()

    def signal_reason(self) -> StopReason:
        """Return the reason to report when a signal stops the worker."""
        return StopReason.SIGNAL

    def must_not_start(self) -> bool:
        """Whether a pause or stop also prevents prefetched jobs from starting."""
        return False

    def must_interrupt(self, is_first_signal: bool) -> bool:
        """Whether a stop signal interrupts the running job."""
        return not is_first_signal

    def hook_called(self) -> None:
        """Record that a requested `failed()` hook has been called."""
