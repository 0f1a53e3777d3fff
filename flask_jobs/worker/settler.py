"""Settles finished jobs: stores their outcomes, then calls `failed()`, sends signals and logs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress

from .. import clock
from .._internal import log
from ..driver import Driver
from ..driver.envelope import Ack, Settled, Settlement
from ..errors import ConnectionLost, StoreRefused
from ..execution.attempt_log import AttemptLog
from ..execution.executor import AttemptAndSettlement
from ..execution.processor import FinishedJob, HeldJob
from ..execution.reporter import OutcomeReporter
from ..scoreboard.writer import NullWriter
from .outage import Outage, sleep

logger = logging.getLogger(__name__)


class Settler:
    """Holds finished jobs until the store has confirmed their settlements, then reports each outcome.

    A job whose lease has expired is abandoned, because another worker may hold it. `is_interrupted` returns whether the
    worker must exit immediately. `attempt_log` passes confirmed outcomes to the supervisor.
    """

    def __init__(
        self,
        driver: Driver,
        scoreboard: NullWriter,
        reporter: OutcomeReporter,
        outage: Outage,
        *,
        is_interrupted: Callable[[], bool],
        attempt_log: AttemptLog | None = None,
    ) -> None:
        self._driver = driver
        self._scoreboard = scoreboard
        self._reporter = reporter
        self._outage = outage
        self._is_interrupted = is_interrupted
        self._attempt_log = attempt_log
        self._finished: list[FinishedJob] = []
        self._left_to_supervisor: list[FinishedJob] = []
        # Settled and not reported yet. The buffer's watchdog adds to this while a job is running.
        self._unreported: list[tuple[Sequence[AttemptAndSettlement], Settled]] = []
        self.was_cut_short = False
        self.report_seconds = 0.0
        """How long the most recent outcomes took to report, in seconds per job."""

    @property
    def settlements(self) -> Sequence[Settlement]:
        """The settlements that the store has not confirmed."""
        return [finished.settlement for finished in self._finished]

    @property
    def held_jobs(self) -> list[HeldJob]:
        """The finished jobs whose settlements the store has not confirmed. Safe to read from any thread."""
        return [finished.held_job for finished in self._finished]

    @property
    def job_ids(self) -> set[str]:
        """The ids of finished jobs that are still reserved in the store."""
        return {finished.held_job.reservation.envelope.id for finished in (*self._finished, *self._left_to_supervisor)}

    @property
    def has_left_work(self) -> bool:
        """Whether any finished jobs were left for the supervisor, which has more time to settle them."""
        return bool(self._left_to_supervisor)

    def add(self, finished: FinishedJob) -> None:
        """Add a finished job. It is settled by the next fetch or the next `settle`."""
        self._finished.append(finished)

    def settle(self) -> None:
        """Settle all finished jobs now. If that fails, try again until their leases expire."""
        while self._finished:
            try:
                settled = self._driver.settle(self.settlements)
            except Exception as error:  # only this process knows the outcomes, so keep them after any error
                self._log_failure(error)
                self.give_up_expired()
                if self._finished:
                    sleep(self._outage.next_delay(), until=self._is_interrupted)
            else:
                self._outage.record_success()
                self.mark_settled(settled)
        self._report_unreported()

    def settle_once(self) -> None:
        """Try once to settle all finished jobs. This may succeed even if the store is too full to reserve jobs."""
        if self._finished:
            with suppress(ConnectionLost, StoreRefused):
                self.mark_settled(self._driver.settle(self.settlements))

    def settle_during_job(self) -> None:
        """Settle finished jobs from another thread while a job runs. The worker's own thread reports them later."""
        if self._finished:
            self._record_settled(self._driver.settle(self.settlements))

    def mark_settled(self, settled: Settled, *, is_recorded: bool = False) -> None:
        """Report the outcomes that the store has confirmed. Set `is_recorded` if the scoreboard already shows them."""
        if self._finished:
            self._record_settled(settled, is_recorded=is_recorded)
        # Report only after settling: a signal receiver that exits the process must not change the outcome.
        self._report_unreported()

    def give_up_expired(self) -> None:
        """Abandon jobs whose leases have expired, or all jobs if the worker must exit immediately."""
        kept = []
        for finished in self._finished:
            has_expired = finished.held_job.has_expired
            if not has_expired and not self._is_interrupted():
                kept.append(finished)
                continue
            self.was_cut_short |= self._is_interrupted()
            if self._scoreboard.is_supervised and not has_expired:
                self._left_to_supervisor.append(finished)
                continue
            self._scoreboard.job_settled(finished.held_job.position)
            reason = "the store was unavailable until the lease expired"
            self._reporter.report_lost(finished.result, finished.settlement, reason, known=False)
            if finished.result.unclosed is not None:
                finished.result.unclosed.close()
        self._finished = kept

    def _record_settled(self, settled: Settled, *, is_recorded: bool = False) -> None:
        """Record the confirmed settlements for the supervisor, and queue their outcomes for reporting."""
        jobs = self._finished
        self._finished = []
        if not is_recorded:
            for finished in jobs:
                self._scoreboard.job_settled(finished.held_job.position)
        ended = [(finished.result, finished.settlement) for finished in jobs]
        if self._attempt_log is not None:
            self._attempt_log.add(ended, settled)
        self._unreported.append((ended, settled))

    def _report_unreported(self) -> None:
        while self._unreported:
            self._report(*self._unreported.pop(0))

    def _report(self, ended: Sequence[AttemptAndSettlement], settled: Settled) -> None:
        """Call `failed()`, send signals and log the outcome for these jobs."""
        began = clock.monotonic()
        self._scoreboard.busy()
        try:
            self._reporter.report_all(ended, settled)
        finally:
            self._scoreboard.idle()
        for result, _ in ended:
            if result.unclosed is not None:
                result.unclosed.close()
        # The duration of a `failed()` hook is not representative of other jobs.
        if all(isinstance(settlement, Ack) for _, settlement in ended):
            self.report_seconds = (clock.monotonic() - began) / len(ended)

    def _log_failure(self, error: Exception) -> None:
        if isinstance(error, ConnectionLost | StoreRefused):
            self._outage.record_failure(error)
        else:
            log.exception(logger, "Settling failed; trying again.")
