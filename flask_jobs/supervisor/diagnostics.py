"""Observes why workers are not finishing jobs: load errors, database locks, and the progress of long jobs.

The supervisor does this in its own threads, so that it costs a job nothing.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

from .. import clock
from .._internal.threads import PeriodicThread
from ..driver import Driver, Inspectable, KeepsNotes, KeepsRecords
from ..errors import ConnectionLost, SchemaMissing, StoreRefused
from ..operations.notes.load_errors import clear_load_error, save_load_error
from ..scoreboard.layout import TIMER_STOPPED, ThreadView
from .pool import Pool
from .worker_process import ObservedProgress, WorkerProcess

FindLockWaits = Callable[[Sequence[str]], Mapping[str, int | None]]
"""Maps those of the given backends that wait for a lock to the id of the blocking session, if it is known."""

# Seconds between checks, which is also how long a job runs before it is checked.
_LOCK_INTERVAL = 5.0
_PROGRESS_INTERVAL = 20.0

# Code before and after a job is checked after this many seconds, so that a check precedes the kill of its process.
_STUCK_AFTER = 0.5

_LOAD_ERROR_INTERVAL = 1.0

# How long an exiting supervisor waits for the last load error to be stored, in seconds.
_EXIT_TIMEOUT = 2.0


class WorkerDiagnostics:
    """Stores the pools' load errors, and records on each worker process what its long jobs are doing."""

    def __init__(self, driver: Driver, pools: Sequence[Pool], find_lock_waits: FindLockWaits) -> None:
        self._driver = driver
        self._pools = pools
        self._find_lock_waits = find_lock_waits
        self._stored_loads: dict[Pool, tuple[float, str]] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        """Observe the workers during the `with` block."""
        problem = "Could not check on the workers"
        store = self._store_load_errors
        loads = PeriodicThread(store, every=_LOAD_ERROR_INTERVAL, name="load-errors", problem=problem, at_end=store)
        locks = PeriodicThread(self._check_locks, every=_LOCK_INTERVAL, name="lock-waits", problem=problem)
        progress = PeriodicThread(self._check_progress, every=_PROGRESS_INTERVAL, name="job-progress", problem=problem)
        with ExitStack() as stack:
            for thread in (loads, locks, progress) if isinstance(self._driver, KeepsNotes) else ():
                thread.start()
                stack.callback(thread.stop, timeout=_EXIT_TIMEOUT if thread is loads else 0.0)
            yield

    def _store_load_errors(self) -> None:
        if not isinstance(self._driver, KeepsNotes):
            return
        for pool in self._pools:
            if (load := pool.last_load) is None or load == self._stored_loads.get(pool):
                continue
            queues = pool.settings.worker.queues
            error = load[1]
            with suppress(ConnectionLost, StoreRefused, SchemaMissing):  # the workers log these
                if error:
                    save_load_error(self._driver, queues, host=socket.gethostname(), error=error)
                else:
                    clear_load_error(self._driver, queues)
                self._stored_loads[pool] = load

    def _check_locks(self) -> None:
        views_by_process = {
            process: {
                backend: view
                for view in process.views()
                if _may_be_blocked(process, view)
                for backend in process.scoreboard.backends_of(view.number)
            }
            for pool in self._pools
            for process in pool.processes
        }
        waits = self._find_lock_waits([backend for views in views_by_process.values() for backend in views])
        for process, views in views_by_process.items():
            process.lock_waits = {view: waits[backend] for backend, view in views.items() if backend in waits}

    def _check_progress(self) -> None:
        with suppress(ConnectionLost, StoreRefused):  # the workers log outages
            for process in [process for pool in self._pools for process in pool.processes]:
                observed = {}
                for job in process.jobs_older_than(_PROGRESS_INTERVAL).values():
                    if (digest := self._digest_progress(job.id)) is None:
                        continue
                    progress = process.progress.get((job.id, job.receipt))
                    if progress is None or progress.digest != digest:
                        progress = ObservedProgress(digest, clock.monotonic())
                    observed[job.id, job.receipt] = progress
                process.progress = observed

    def _digest_progress(self, job_id: str) -> int | None:
        """Return a number that changes with the job's progress and checkpoints, or None if it has neither."""
        driver = self._driver
        record = None
        job = driver.find_in_store(job_id) if isinstance(driver, Inspectable) else None
        with suppress(SchemaMissing):
            record = driver.find_record(job_id) if isinstance(driver, KeepsRecords) else None
        progress = job and job.progress
        checkpoints = record and record.text
        return hash((repr(progress), checkpoints)) if progress or checkpoints else None


def _may_be_blocked(process: WorkerProcess, view: ThreadView) -> bool:
    """Whether a thread has been in one place for long enough to ask the database about it."""
    if view.running is None or view.running.limit == TIMER_STOPPED:
        return clock.monotonic() - process.last_change(view) >= _STUCK_AFTER
    return clock.monotonic() - view.running.began >= _LOCK_INTERVAL
