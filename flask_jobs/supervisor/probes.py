"""Health probe responses, computed from the supervisor's memory. A probe never queries the store."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus

from .. import clock
from ..operations.formatting import duration
from ..operations.health.metrics import ProbeResponse
from ..scoreboard.layout import ThreadView
from .slots import ProcessSlot
from .watchdog import HealthRules, is_running_in_time

LIVE_WITHIN = 10.0
"""Seconds without a loop iteration after which a supervisor counts as hung."""

STORE_WITHIN = 30.0
"""Seconds without a response from the store after which a supervisor is not ready."""

FETCH_WITHIN = 10.0
"""How long a worker's next fetch may be overdue, in seconds, in addition to `--sleep`."""

# Seconds between reads of the scoreboards.
_POLL_INTERVAL = 1.0


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class _Workers:
    """The state of the workers at the last poll.

    `active_at` maps slot and thread number to the time the thread was last healthy: fetching jobs, running a job within
    its time limit, or legitimately idle. `pausing` lists the slots whose workers are temporarily not fetching.
    """

    active_at: dict[tuple[int, int], float] = field(default_factory=dict)
    pausing: tuple[int, ...] = ()
    is_stopping: bool = False


class Probes:
    """Records the state of the workers and the store, and answers health probes from any thread.

    `sleep` is the maximum time that an idle worker waits between fetches, in seconds.
    """

    def __init__(self, *, sleep: float) -> None:
        self.metrics: Callable[[], ProbeResponse] = lambda: _unhealthy("The command is starting.")
        """Returns the `/metrics` response. Set when the supervisor starts."""
        self._fetch_timeout = sleep + FETCH_WITHIN
        self._last_round_at: float | None = None
        self._polled_at = -math.inf
        self._workers = _Workers()
        self._has_started = False
        # When the store last responded to the supervisor's own queries; None if it sends none.
        self._responded_at: float | None = None
        self._fetched_at = -math.inf

    def record_store_response(self) -> None:
        """Record that the store responded to the supervisor."""
        self._responded_at = clock.monotonic()

    def record_round(self, slots: Sequence[ProcessSlot], rules: HealthRules, *, is_stopping: bool) -> None:
        """Record an iteration of the supervisor's loop. Also record the state of the workers once per second."""
        self._last_round_at = now = clock.monotonic()
        if now >= self._polled_at + _POLL_INTERVAL:
            self._polled_at = now
            self._poll_workers(slots, rules, is_stopping=is_stopping)

    def live(self) -> ProbeResponse:
        """Report whether the supervisor is responsive. An unresponsive supervisor may be restarted."""
        if self._last_round_at is None:
            return ProbeResponse("The command is starting.")
        silent = clock.monotonic() - self._last_round_at
        if silent > LIVE_WITHIN:
            return _unhealthy(f"The supervisor has been unresponsive for {duration(silent)}.")
        return ProbeResponse("The supervisor is running.")

    def ready(self) -> ProbeResponse:
        """Report whether a worker has started and the store is available."""
        if not self._has_started:
            return _unhealthy("No worker has started yet.")
        silent = clock.monotonic() - max(self._fetched_at, self._responded_at or -math.inf)
        if silent > STORE_WITHIN:
            return _unhealthy(f"The store has not responded for {duration(silent)}.")
        return ProbeResponse("A worker has started, and the store is available.")

    def is_unresponsive(self, slot: int, ready_at: float | None) -> bool:
        """Whether no thread of this worker has recently fetched jobs, paused, or run a job within its time limit."""
        if ready_at is None:  # the time that a worker takes to start does not count
            return False
        times = [at for (number, _), at in self._workers.active_at.items() if number == slot]
        return bool(times) and clock.monotonic() - max(ready_at, *times) > self._fetch_timeout

    def popping(self) -> ProbeResponse:
        """Report whether every worker is fetching, paused, or running a job within its time limit."""
        workers = self._workers
        now = clock.monotonic()
        if workers.is_stopping:
            return ProbeResponse("The command is stopping.")
        if self._responded_at is not None and now - self._responded_at > self._fetch_timeout:
            return _unhealthy(f"The store has not responded for {duration(now - self._responded_at)}.")
        if not self._has_started:
            return _unhealthy("No worker has started yet.")
        if not workers.active_at:
            return ProbeResponse("No worker is needed for now.")
        (slot, _), active_at = min(workers.active_at.items(), key=lambda thread: thread[1])
        if now - active_at > self._fetch_timeout:
            return _unhealthy(
                f"Worker {slot} has fetched no jobs for {duration(now - active_at)}, and is not running a job within "
                "its time limit."
            )
        if workers.pausing:
            return ProbeResponse(
                f"{_named(workers.pausing)} no jobs for now: paused, in maintenance mode, or --max-jobs reached."
            )
        return ProbeResponse("All workers are fetching or running jobs.")

    def _poll_workers(self, slots: Sequence[ProcessSlot], rules: HealthRules, *, is_stopping: bool) -> None:
        # A worker that has yet to start gets the same timeout as a worker that has yet to fetch.
        before = self._workers.active_at
        now = clock.monotonic()
        active_at: dict[tuple[int, int], float] = {}
        pausing = []
        for slot in slots:
            if slot.process is None:
                if slot.is_inactive:
                    self._has_started |= all(other.is_inactive for other in slots)
                elif not slot.is_closed:
                    threads = {thread: at for thread, at in before.items() if thread[0] == slot.number}
                    active_at.update(threads or {(slot.number, 0): now})
                continue
            self._has_started |= slot.process.has_been_ready
            for number, view in enumerate(slot.views()):
                thread = slot.number, number
                seen = -math.inf if slot.process.is_suspended else _active_at(view, rules)
                active_at[thread] = max(seen, before.get(thread, now))
                self._fetched_at = max(self._fetched_at, view.fetched_at)
                if view.not_fetching_at > view.fetched_at:
                    pausing.append(slot.number)
        self._workers = _Workers(active_at, tuple(dict.fromkeys(pausing)), is_stopping)


def _active_at(view: ThreadView, rules: HealthRules) -> float:
    now = clock.monotonic()
    if is_running_in_time(view, rules, now=now):
        return now
    return max(view.fetched_at, view.not_fetching_at) or -math.inf


def _named(slots: Iterable[int]) -> str:
    numbers = [str(slot) for slot in slots]
    return f"Worker {numbers[0]} fetches" if len(numbers) == 1 else f"Workers {', '.join(numbers)} fetch"


def _unhealthy(text: str) -> ProbeResponse:
    return ProbeResponse(text, HTTPStatus.SERVICE_UNAVAILABLE)
