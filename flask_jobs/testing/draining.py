"""Runs the jobs of a fake: chooses the next one as the app's pools would, and moves the fake's clock."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import chain

from .._internal import log
from .._internal.app_warnings import warn
from .._internal.ids import new_id
from ..app_state import AppState
from ..config.job_defaults import list_queues
from ..driver.envelope import Envelope, Fail, Popped, Reservation, Room
from ..driver.history import WITHOUT_TIMEOUT
from ..drivers.fake import FakeDriver, Recording, replaces_store
from ..errors import UnreliableTestWarning
from ..execution import policy
from ..execution.outcome import Released, Yielded
from ..execution.processor import HeldJob
from ..operations.queue_uses import find_remote_queues
from ..worker.wildcard import WILDCARD
from .run import Result, executor_for, run_attempt

__tracebackhide__ = True  # make pytest show the failing line of the test instead of this module

# Seconds. Sums of timestamps are inexact, and a job that is due at the very end must still run.
_TOLERANCE = 0.001


class Drain:
    """One call of `FakeQueue.drain`.

    `queues` and `accepts` select the jobs, and None selects all. `seconds` is how far the fake's clock may move.
    """

    def __init__(
        self,
        state: AppState,
        recording: Recording,
        *,
        queues: Sequence[str] | None,
        accepts: Callable[[Envelope], bool] | None,
        seconds: float,
    ) -> None:
        self._state = state
        self._recording = recording
        self._queues = queues
        self._accepts = accepts
        self._has_remote_tasks = any(map(state.registry.is_remote, state.registry.jobs()))
        self._travels = seconds > 0
        self._is_endless = math.isinf(seconds)
        # A bound on the offset, not on the time, so that slow jobs do not use up the duration.
        self._max_ahead = recording.seconds_ahead + seconds
        self._unserved: set[tuple[str, str]] = set()

    def run(self, *, limit: int, resume: bool, raise_errors: bool, list_waiting: Callable[[], str]) -> list[Result]:
        """Run jobs until none is due, and return the result of each attempt."""
        results: list[Result] = []
        waits = 0
        while (reserved := self._reserve_next(token := new_id())) is not None:
            driver, job = reserved
            if len(results) - waits >= limit:
                driver.recover(token)
                raise AssertionError(
                    f"drain() has run {limit} attempts, and there are still jobs due:\n{list_waiting()}\n"
                    "For a job that dispatches itself again, pass until=."
                )
            results.append(self._attempt(driver, job, resume=resume, raise_errors=raise_errors))
            if isinstance(outcome := results[-1].outcome, Yielded) and outcome.wait:
                waits += not (self._is_endless and outcome.wait.endswith(WITHOUT_TIMEOUT))
        if not self._is_endless:
            self._recording.seconds_ahead = max(self._recording.seconds_ahead, self._max_ahead)
        return results

    def _attempt(self, driver: FakeDriver, job: Reservation, *, resume: bool, raise_errors: bool) -> Result:
        connection = driver.settings.name
        hook_errors: list[BaseException] = []
        executor = executor_for(self._state, driver, connection)
        executor.on_hook_error = hook_errors.append
        result = run_attempt(self._state, driver, HeldJob(job), connection, executor=executor, replay=resume)
        # A warning that the test has turned into an error must not pass for an error of the job.
        has_warned = any(isinstance(error, UnreliableTestWarning) for error in (result.error, *hook_errors))
        if raise_errors or has_warned:
            _raise_error(result, hook_errors)
        return result

    def _reserve_next(self, token: str) -> tuple[FakeDriver, Reservation] | None:
        due_times = []
        for driver in list(self._recording.drivers.values()):
            popped = self._pop(driver, token)
            if popped.reservations:
                return driver, popped.reservations[0]
            if popped.next_due is not None:
                due_times.append(popped.next_due)
        if not self._travels or not due_times:
            return None
        ahead = self._recording.seconds_ahead + max(0.0, min(due_times) - self._recording.now())
        if ahead > self._max_ahead + _TOLERANCE:
            return None
        self._recording.seconds_ahead = ahead
        return self._reserve_next(token)

    def _pop(self, driver: FakeDriver, token: str) -> Popped:
        settings = driver.settings
        pools = self._state.config.pools_of(settings)
        served = [*chain.from_iterable(list_queues(pools, settings.queue).values())]
        if self._queues is None:
            queues = sorted(driver.queues(), key=lambda queue: _find_position(queue, served))
        else:
            queues = [queue for queue in self._queues if queue in driver.queues()]
        needs_pool = pools or (self._state.config.pools and replaces_store(driver))
        if needs_pool and settings.driver != "sync" and WILDCARD not in served:
            ignored = {*served, *find_remote_queues(self._state, settings)}
            self._warn_of_unserved(settings.name, [queue for queue in queues if queue not in ignored])
        if self._accepts is None and not self._has_remote_tasks:
            return driver.pop(queues, token, Room())
        return driver.pop_matching(queues, token, self._should_run)

    def _should_run(self, envelope: Envelope) -> bool:
        if self._state.registry.is_remote(envelope.name):
            return False
        return self._accepts is None or self._accepts(envelope)

    def _warn_of_unserved(self, connection: str, queues: Sequence[str]) -> None:
        for queue in queues:
            if (connection, queue) not in self._unserved:
                self._unserved.add((connection, queue))
                warn(
                    UnreliableTestWarning,
                    "unserved-queue",
                    f"No pool serves the queue {queue!r} of the connection {connection!r}, so in production its jobs "
                    "run only if you start a worker with --queue. Add the queue, or *, to a pool in JOBS_POOLS.",
                )


def _find_position(queue: str, served: Sequence[str]) -> int:
    """Return the queue's place in the pools' order. A queue that none serves comes last."""
    return next((served.index(name) for name in (queue, WILDCARD) if name in served), len(served))


def _raise_error(result: Result, hook_errors: Sequence[BaseException]) -> None:
    """Raise the attempt's error, if any. An error of `failed()` comes first, because a test may expect the job's."""
    error = result.outcome.unhandled if isinstance(result.outcome, Released) else result.error
    if isinstance(result.settlement, Fail):
        error = policy.final_error(result.outcome, result.settlement.error)
    if error is None:
        return
    for each in (error, *hook_errors):
        each.__traceback__ = log.application_frames(each.__traceback__)
    if hook_errors and hook_errors[0] is not error:
        raise hook_errors[0] from error
    raise error
