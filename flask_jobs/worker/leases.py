"""Renews the leases of running jobs, either in the worker itself or in a supervisor for all its workers.

The supervisor's renewals also cover jobs that never yield, and jobs whose worker has just died.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from .. import clock
from .._internal import log
from .._internal.threads import PeriodicThread
from ..driver import Driver, Renewable, Transactional
from ..driver.envelope import Counters, Envelope, Reservation
from ..events import log_fields
from ..execution.processor import HeldJob
from ..scoreboard.layout import HeldEntry
from ..scoreboard.writer import NullWriter

logger = logging.getLogger(__name__)


# A supervised worker renews a lease itself when less than this fraction of it is left. The supervisor renews three
# times per lease, so by then it has missed a renewal.
_OVERDUE = 0.45


class LeaseRenewer:
    """Renews the leases of the worker's jobs in a background thread, if enabled and supported by the driver.

    A job that has lost its lease is logged once and not renewed again.

    Under a supervisor this class renews a lease only if the supervisor's renewal is overdue, or after
    `take_over_leases`. Both sides record their confirmed renewals on the `scoreboard`.

    `unsettled` returns the finished jobs whose outcome is not stored yet. On SQLite their leases are renewed too,
    because another job's transaction can delay a settlement for longer than a lease.
    """

    def __init__(
        self,
        driver: Driver,
        *,
        is_enabled: bool,
        retry_after: float,
        scoreboard: NullWriter | None = None,
        unsettled: Callable[[], Sequence[HeldJob]] = tuple,
    ) -> None:
        self._driver = driver if is_enabled and isinstance(driver, Renewable) else None
        self._scoreboard = NullWriter() if scoreboard is None else scoreboard
        self._is_supervised = self._scoreboard.is_supervised
        self._retry_after = driver.retry_after if isinstance(driver, Renewable) else retry_after
        self._unsettled = unsettled
        self._held: list[HeldJob] = []
        self._renewed_until = lambda: self._scoreboard.supervisor_renewed_at + self._retry_after
        self._thread: PeriodicThread | None = None

    def __enter__(self) -> LeaseRenewer:
        if self._driver is not None:
            self._start(self._driver)
        return self

    def __exit__(self, *exception: object) -> None:
        if self._thread is not None:
            self._thread.stop(timeout=STOP_TIMEOUT)

    def take_over_leases(self) -> None:
        """Renew all leases from now on, because the supervisor has exited."""
        self._is_supervised = False
        if self._driver is not None and self._thread is not None:
            self._thread.stop(timeout=STOP_TIMEOUT)
            self._start(self._driver, at_once=True)

    def _start(self, driver: Renewable, *, at_once: bool = False) -> None:
        # A supervised worker checks twice as often as the supervisor renews, to notice an overdue renewal in time.
        lease = self._retry_after / 2 if self._is_supervised else self._retry_after
        thread = renewal_thread(partial(self._renew, driver), lease=lease, at_once=at_once)
        thread.start()
        self._thread = thread  # assigned last, because another thread may stop it at any time

    def hold(self, reservations: Sequence[Reservation], *, sent: float) -> list[HeldJob]:
        """Start renewing these reservations. `sent` is the monotonic time when they were requested from the store."""
        ends = sent + self._retry_after
        renewed_until = self._renewed_until
        held = [
            HeldJob(reservation, ends, position=position, renewed_until=renewed_until)
            for position, reservation in enumerate(reservations)
        ]
        # Build a new list, because the background thread may be iterating over the old one.
        self._held = [*(held_job for held_job in self._held if held_job.is_held), *held]
        return held

    def _renew(self, driver: Renewable) -> None:
        # Read the time before listing the jobs, so that a job added in between does not count as renewed.
        sent = clock.monotonic()
        held = [held_job for held_job in self._held if held_job.is_held and self._must_renew(held_job)]
        if isinstance(driver, Transactional) and driver.has_one_writer:
            held += filter(self._must_renew, self._unsettled())
        if not held:
            return
        lost = driver.renew([held_job.reservation for held_job in held])
        if not lost:
            self._scoreboard.leases_renewed(sent)
        self._record_renewal(held, {reservation.receipt for reservation in lost}, sent + self._retry_after)

    def _must_renew(self, held_job: HeldJob) -> bool:
        return not self._is_supervised or held_job.lease_left < _OVERDUE * self._retry_after

    def _record_renewal(self, held: Sequence[HeldJob], lost: set[str], ends: float) -> None:
        for held_job in held:
            if held_job.reservation.receipt not in lost:
                held_job.lease_ends = ends
            elif held_job.is_held:  # otherwise the job was settled meanwhile, which ends its lease as well
                held_job.is_held = False
                _log_lost(held_job.reservation)


def _log_lost(reservation: Reservation) -> None:
    # Log at INFO level, because the rejected settlement will already cause a warning.
    envelope = reservation.envelope
    message = "[job:%s] %s lost its lease while running; its settlement will be refused."
    log.write(logger, logging.INFO, message, envelope.id, envelope.name, fields=log_fields(reservation))


# Renewals per lease, so that a single failed renewal does no harm.
_RENEWALS = 3

# After a failed renewal, the normal interval is divided by this.
_RETRY_DIVISOR = 10

STOP_TIMEOUT = 5.0
"""How long to wait for an in-flight renewal at shutdown, in seconds. The store may never respond."""


def renewal_thread(renew: Callable[[], None], *, lease: float, at_once: bool = False) -> PeriodicThread:
    """Return a thread that calls `renew` three times per lease period, and retries sooner after an error."""
    every = lease / _RENEWALS
    return PeriodicThread(
        renew,
        every=every,
        name="leases",
        problem="Leases could not be renewed",
        pause_after_error=every / _RETRY_DIVISOR,
        at_once=at_once,
    )


def reservation_of(job: HeldEntry) -> Reservation:
    """Build a reservation that identifies the job to a driver but omits the payload."""
    envelope = Envelope(job.id, job.name, job.queue, body="")
    return Reservation(envelope, Counters(attempts=job.attempt), job.receipt, now=0.0, pushed_at=0.0)
