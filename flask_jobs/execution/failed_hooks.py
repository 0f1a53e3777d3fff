"""Calls the `failed()` methods of permanently failed jobs."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

from .._internal import log
from ..control import JobStopped, JobTimeout
from ..driver import StoresFailedJobs
from ..driver.envelope import Fail, Hook, Reservation
from ..driver.stored import FailedJob
from ..errors import ConnectionLost, MaxAttemptsExceeded, StoreRefused, WorkerDied
from ..events import log_fields
from ..job import Job
from ..registry.options import resolve
from .executor import AppContextExecutor, AttemptResult
from .outcome import NewerThanWorker, UnknownJobName, Unretryable
from .runtime import WorkerRuntime

logger = logging.getLogger(__name__)


class FailedHooks:
    """Calls `failed()` within the job's own time limit, and records the call's outcome in the store.

    `requests` holds the ids of failed jobs whose workers died before calling the hook. Other threads may add ids.
    `on_call` is called after each request is processed.
    """

    def __init__(
        self,
        worker: WorkerRuntime,
        executor: AppContextExecutor,
        *,
        requests: deque[str] | None = None,
        on_call: Callable[[], None] = lambda: None,
    ) -> None:
        self._executor = executor
        self._worker = worker
        self._requests: deque[str] = deque() if requests is None else requests
        self._on_call = on_call

    def call(self, result: AttemptResult, fail: Fail, error: BaseException) -> None:
        """Call `failed()` for a job that has failed in this process."""
        if _may_have_hook(result):
            self._call(fail.reservation, error, timeout=result.options.timeout)
        else:
            self._record(fail.reservation, Hook.NONE)

    def call_requested(self) -> None:
        """Call all requested hooks. If the store is unavailable, raise its error and keep the remaining requests."""
        while self._requests:
            job_id = self._requests[0]
            self._worker.scoreboard.busy()
            try:
                self._call_stored(job_id)
            except (ConnectionLost, StoreRefused):
                raise
            except Exception:  # an unreadable record must not block other jobs and hooks
                log.exception(logger, "Could not call failed() of job %s; continuing without it.", job_id)
            finally:
                self._worker.scoreboard.idle()
            self._requests.popleft()
            self._on_call()

    def call_remaining(self) -> None:
        """Call any pending hooks at worker shutdown. If the store is unavailable, leave them to another worker."""
        try:
            self.call_requested()
        except (ConnectionLost, StoreRefused) as error:
            message = "Store unavailable; another worker will call failed() for the remaining jobs: %s"
            log.write(logger, logging.WARNING, message, error)

    def _call_stored(self, job_id: str) -> None:
        """Call `failed()` for a stored failed job, unless the hook has already been called."""
        if not isinstance(self._worker.driver, StoresFailedJobs):
            return
        failed = self._worker.driver.find_failed(job_id)
        if failed is None or failed.hook is not Hook.PENDING:
            return
        if self._executor.resources.registry.is_remote(failed.envelope.name):  # the other service has the hook
            return
        # Record this first, so that no other worker repeats the call if the hook kills this process.
        self._worker.driver.note_hook(job_id, Hook.RAISED)
        reservation = Reservation(
            failed.envelope, failed.counters, "", failed.failed_at, failed.pushed_at, history=failed.history
        )
        self._call(reservation, _error_of(failed), timeout=None)

    def _call(self, reservation: Reservation, error: BaseException, *, timeout: float | None) -> None:
        rebuilding_limit = resolve(None, self._worker.defaults).timeout if timeout is None else timeout
        self._worker.scoreboard.limit_changed(rebuilding_limit)
        hook = self._executor.run_hook(reservation, error, self._worker, timeout=timeout)
        self._worker.scoreboard.timer_stopped()
        self._record(reservation, hook)

    def _record(self, reservation: Reservation, hook: Hook) -> None:
        if not isinstance(self._worker.driver, StoresFailedJobs):
            return
        job_id = reservation.envelope.id
        try:
            self._worker.driver.note_hook(job_id, hook)
        except (ConnectionLost, StoreRefused):
            message = "Could not record the outcome of the failed() hook of job %s (%s). The failure itself is stored."
            log.exception(logger, message, job_id, hook.value, fields=log_fields(reservation))


def _may_have_hook(result: AttemptResult) -> bool:
    if result.job is None:
        if isinstance(result.outcome, Unretryable) and isinstance(result.outcome.error, JobStopped):
            return True
        # If the job failed because it could not be rebuilt, rebuilding it for the hook would fail too.
        return not isinstance(result.outcome, Unretryable | NewerThanWorker | UnknownJobName)
    return type(result.job).failed is not Job.failed


# The errors that a supervisor records when a worker process dies.
_SUPERVISOR_ERRORS = (JobStopped, JobTimeout, WorkerDied, MaxAttemptsExceeded)


def _error_of(failed: FailedJob) -> BaseException:
    """Rebuild the stored error. If its class is unknown, return a `MaxAttemptsExceeded` that mentions the class."""
    name = failed.error.type.rpartition(".")[2]
    known: dict[str, type[BaseException]] = {error.__name__: error for error in _SUPERVISOR_ERRORS}
    if name in known:
        return known[name](failed.error.message)
    return MaxAttemptsExceeded(f"{failed.error.type}: {failed.error.message}")
