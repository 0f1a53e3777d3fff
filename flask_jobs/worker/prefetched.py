"""Buffers prefetched jobs, and returns them to the queue if the worker cannot start them soon."""

from __future__ import annotations

import logging
import math
import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence

from .. import clock
from .._internal import log
from .._internal.threads import start_with_signals_blocked
from ..driver import Driver
from ..driver.envelope import Reservation
from ..errors import ConnectionLost, StoreRefused
from ..execution.processor import HeldJob
from ..execution.runtime import StopState
from ..scoreboard.writer import NullWriter
from .context import JobBudget
from .settler import Settler

logger = logging.getLogger(__name__)

# Seconds after a fetch until the watchdog returns the jobs that have not started. A fetch reserves about 20 ms of work.
_RETURN_AFTER = 0.04


class PrefetchBuffer:
    """Holds the jobs of one pop, and hands them to the worker one by one.

    Jobs that cannot start are requeued without using up an attempt. If a job takes too long, a watchdog thread settles
    the finished jobs and requeues the unstarted ones.
    """

    def __init__(self, driver: Driver, scoreboard: NullWriter, settler: Settler, budget: JobBudget) -> None:
        self._driver = driver
        self._scoreboard = scoreboard
        self._settler = settler
        self._budget = budget
        self._watchdog = BufferWatchdog(self._free_unstarted)
        self._token = ""
        self._jobs: deque[HeldJob] = deque()
        # Jobs of this pop that must not be requeued, because they have started or went to a different worker.
        self._kept: set[str] = set()
        # The token of a pop whose jobs must be requeued, and the ids to exclude (None if the pop's reply was lost).
        self._lost: tuple[str, set[str] | None] | None = None
        self._unanswered = UnansweredPops()
        self._is_job_running = False

    def add(self, token: str, jobs: Sequence[HeldJob], *, others: Collection[str] = ()) -> None:
        """Buffer the jobs of the pop with this token. `others` holds the ids of the jobs that went to other workers."""
        self._token, self._kept = token, set(others)
        self._jobs.extend(jobs)
        if len(jobs) > 1:
            self._watchdog.schedule(_RETURN_AFTER)

    def next(self, stop_state: StopState) -> HeldJob | None:
        """Return the next job, or None if the buffer is empty, the lease has expired, or no job may start."""
        with self._watchdog.lock:
            if not self._jobs or self._jobs[0].has_expired or stop_state.must_not_start():
                return None
            held_job = self._jobs.popleft()
            self._kept.add(held_job.reservation.envelope.id)
            self._is_job_running = True
            return held_job

    def on_job_finished(self) -> None:
        """Record that the job returned by `next` has finished. Settling the job is left to the worker."""
        with self._watchdog.lock:
            self._is_job_running = False

    def discard_unstarted(self) -> None:
        """Discard the jobs that have not started. The next `return_jobs` requeues them."""
        self._watchdog.cancel()
        self._discard()

    def withdraw(self, matches: Callable[[Reservation], bool]) -> list[HeldJob]:
        """Discard the jobs that have not started, and return the matching ones, which the caller must settle."""
        self._watchdog.cancel()
        withdrawn = [held_job for held_job in self._discard() if matches(held_job.reservation)]
        self._kept.update(held_job.reservation.envelope.id for held_job in withdrawn)
        return withdrawn

    def return_later(self, token: str, *, keep: Collection[str] | None = None) -> None:
        """Mark this pop's jobs for requeueing, except the ids in `keep`. Pass None if the pop's reply was lost."""
        self._lost = token, None if keep is None else set(keep)

    def return_jobs(self) -> None:
        """Requeue discarded jobs and the jobs of failed pops. If the store is unavailable, the next call retries."""
        for token in self._unanswered.take_due():
            self._driver.recover(token)
        if self._lost is None:
            return
        token, kept = self._lost
        self._driver.recover(token, keep=(kept or set()) | self._settler.job_ids)
        self._lost = None
        if kept is None:
            self._unanswered.add(token)

    def end(self) -> None:
        """Stop the watchdog thread once the worker has stopped fetching."""
        self._watchdog.end()

    def _discard(self) -> list[HeldJob]:
        discarded = list(self._jobs)
        if discarded:
            # The worker must not run these jobs now, because the store may requeue them even if its reply is lost.
            self._lost = self._token, self._kept
            self._jobs.clear()
            for held_job in discarded:
                held_job.is_held = False
            self._budget.give_back(len(discarded))
        return discarded

    def _free_unstarted(self) -> None:
        """Settle finished jobs and requeue unstarted ones, because the running job is taking too long."""
        if self._is_job_running:
            self._settler.settle_during_job()
        discarded = self._discard()
        self.return_jobs()
        for held_job in discarded:
            self._scoreboard.job_settled(held_job.position)


# Seconds before retrying when the store is unavailable.
_PAUSE_AFTER_ERROR = 1.0

# Seconds that the thread keeps polling after its last use. Waking a sleeping thread costs more than a few polls.
_LINGER = 0.05


class BufferWatchdog:
    """Background thread that returns prefetched jobs to the queue when the running job takes too long.

    The thread calls `free` under `lock`. The worker holds `lock` while it takes a job from the buffer.
    """

    def __init__(self, free: Callable[[], None]) -> None:
        self.lock = threading.Lock()
        self._free = free
        self._due = math.inf
        self._wake = threading.Event()
        self._is_asleep = False
        self._is_stopped = False
        self._thread: threading.Thread | None = None

    def schedule(self, seconds: float) -> None:
        """Call `free` after `seconds`, unless `cancel` is called first."""
        self._due = clock.monotonic() + seconds
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="prefetch", daemon=True)
            start_with_signals_blocked(self._thread)
        elif self._is_asleep:
            self._wake.set()

    def cancel(self) -> None:
        """Cancel the call to `free`, because the buffer is empty."""
        with self.lock:
            self._due = math.inf

    def end(self) -> None:
        """Stop the thread."""
        self.cancel()
        self._is_stopped = True
        self._wake.set()
        if self._thread is not None:
            self._thread.join(_PAUSE_AFTER_ERROR)

    def _run(self) -> None:
        while not self._is_stopped:
            left = self._due - clock.monotonic()
            if left > 0:
                self._wait(left)
                continue
            with self.lock:
                if self._due <= clock.monotonic():
                    self._due = math.inf if self._try_free() else clock.monotonic() + _PAUSE_AFTER_ERROR

    def _wait(self, seconds: float) -> None:
        if self._wake.wait(min(seconds, _LINGER)) or self._due < math.inf:
            self._wake.clear()
            return
        self._is_asleep = True
        # Check `_due` again: `schedule` may have set it before it could see that this thread is asleep.
        if self._due == math.inf and not self._is_stopped:
            self._wake.wait()
        self._is_asleep = False
        self._wake.clear()

    def _try_free(self) -> bool:
        try:
            self._free()
        except (ConnectionLost, StoreRefused):  # the worker's next settlement fails as well, and logs the error
            return False
        except Exception:  # after any error, the worker returns the jobs itself
            message = "Could not return prefetched jobs to the queue; trying again after the current job."
            log.exception(logger, message)
        return True


# Delays for repeating the recovery of an unanswered pop, in seconds after the first `recover`.
_RECOVER_AGAIN = (1.0, 10.0)


class UnansweredPops:
    """Tracks pops whose reply was lost.

    The server may still execute such a pop late, so its jobs are requeued again after 1 and 10 seconds.
    """

    def __init__(self) -> None:
        self._due: list[tuple[float, str]] = []

    @property
    def next_due(self) -> float | None:
        """The monotonic time when the next recovery is due, or None if none is pending."""
        return min((at for at, _ in self._due), default=None)

    def add(self, token: str) -> None:
        """Remember a pop whose jobs were just requeued."""
        self._due += [(clock.monotonic() + seconds, token) for seconds in _RECOVER_AGAIN]

    def take_due(self) -> list[str]:
        """Remove the pops that are due for recovery, and return their tokens."""
        due = [pop for pop in self._due if pop[0] <= clock.monotonic()]
        self._due = [pop for pop in self._due if pop not in due]
        return [token for _, token in due]
