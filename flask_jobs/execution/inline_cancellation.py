"""Interrupts a cancelled job on the sync driver and in the fake, which have no supervisor to do that."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from ..driver.envelope import Progress, Reservation
from ..driver.stop_requests import read_cancel_request
from .runtime import StopState, WorkerRuntime
from .timeouts import stopped


@dataclass(frozen=True, slots=True)
class InlineCancellation(StopState):
    """Raises `JobStopped` in a cancelled job when it starts, reports progress, could yield, or returns.

    `cancel()` itself cannot raise it, because its caller may be a view that a test calls from within the job.
    """

    worker: WorkerRuntime
    reservation: Reservation
    write_progress: Callable[[Progress], None]

    def runtime(self) -> WorkerRuntime:
        """Return a copy of `worker` that checks for the cancellation."""
        return replace(self.worker, timer=self._run_timed, stop_state=self, announced_stops=self)

    def report(self, progress: Progress) -> None:
        """Store the progress, unless the job has been cancelled."""
        self._raise_if_cancelled()
        self.write_progress(progress)

    def __contains__(self, receipt: object) -> bool:
        return receipt == self.reservation.receipt and bool(read_cancel_request(self.worker.driver, self.reservation))

    def _run_timed(self, limit: float, body: Callable[[], None], *, grace: float = 0) -> BaseException | None:
        self._raise_if_cancelled()
        swallowed = self.worker.timer(limit, body, grace=grace)
        self._raise_if_cancelled()
        return swallowed

    def is_stopping(self) -> bool:
        self._raise_if_cancelled()
        return self.worker.stop_state.is_stopping()

    def _raise_if_cancelled(self) -> None:
        if request := read_cancel_request(self.worker.driver, self.reservation):
            raise stopped(request.by)
