"""Keeps the queues served while long jobs delay a restart.

Only the service manager can reliably start the new release, and it waits for this command to exit. Until then the
running workers continue, in rounds. A round pauses all workers briefly. If their jobs finish, the command exits.
Otherwise the remaining jobs are long, and the workers fetch again until those jobs are done.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Sequence

from .. import clock
from .._internal import log
from ..scoreboard.layout import ControlFlag
from .pool import Pool
from .worker_process import names_of, running_jobs

logger = logging.getLogger(__name__)

# A job is long if it is still running this many seconds after the workers were paused.
_LONG_AFTER = 5.0

# A process that is still busy after this many seconds is told to stop, so that a resumable job yields.
_STOP_AFTER = 1.0

# Seconds until a fetch that began just before the pause is visible on the scoreboard.
_FETCH_SECONDS = 0.1

# A pool that delays the restart this many times fetches no more jobs, which limits the number of rounds.
_MAX_DELAYS = 3


class PendingRestart:
    """Decides which workers may fetch jobs after a restart request, and when the shutdown begins."""

    def __init__(self, pools: Sequence[Pool]) -> None:
        self._pools = pools
        self._paused_at = clock.monotonic()
        # The pool of each long job that this round is waiting for, by the job's id and receipt.
        self._long_jobs: dict[tuple[str, str], Pool] = {}
        self._delays: Counter[Pool] = Counter()

    def advance(self) -> bool:
        """Check the running jobs, and return whether the shutdown should begin."""
        now = clock.monotonic()
        processes = [process for pool in self._pools for process in pool.processes]
        running = {(job.id, job.receipt): pool for pool in self._pools for job in running_jobs(pool.processes)}
        if self._long_jobs:
            self._long_jobs = {job: pool for job, pool in running.items() if job in self._long_jobs}
            self._paused_at = now
            return False
        for process in processes if now >= self._paused_at + _STOP_AFTER else ():
            if process.running_jobs and not process.scoreboard.has_flag(ControlFlag.STOP):
                process.set_flag(ControlFlag.RESTART)
                process.stop()
        if now < self._paused_at + _LONG_AFTER:
            is_busy = any(view.has_work or view.pending_token for process in processes for view in process.views())
            return not is_busy and now >= self._paused_at + _FETCH_SECONDS
        self._long_jobs = running
        self._delays.update(set(running.values()))
        if not running or max(self._delays.values()) > _MAX_DELAYS:
            return True
        message = "The restart is waiting for %s. Until then, other jobs may run the old code."
        log.write(logger, logging.INFO, message, names_of(running_jobs(processes)))
        return False

    def is_draining(self, pool: Pool) -> bool:
        """Whether the pool must not fetch, because it keeps starting long jobs and the restart would never complete."""
        delays = self._delays[pool]
        return delays >= _MAX_DELAYS or (delays > 1 and pool in self._long_jobs.values())

    def must_pause(self, pool: Pool) -> bool:
        """Whether the pool's workers must not fetch jobs for now."""
        return not self._long_jobs or self.is_draining(pool)
