"""The answers to health probes, from the memory of the supervisor: a probe sends no query to the store."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus

from .. import clock
from ..operations.formatting import duration
from ..operations.health.metrics import Answer
from ..scoreboard.layout import ThreadView
from .slots import ProcessSlot
from .watchdog import HealthRules, is_running_in_time

LIVE_WITHIN = 10.0
"""Seconds without a round of its loop after which a supervisor counts as hung."""

STORE_WITHIN = 30.0
"""Seconds without an answer of the store after which a supervisor is not ready."""

FETCH_WITHIN = 10.0
"""How much later than `--sleep` says a worker may fetch jobs, in seconds."""

# Seconds between two looks at the scoreboards.
_LOOK_EVERY = 1.0


@dataclass(frozen=True, slots=True)
class _Workers:
    """The workers at the last look.

    `active_at`: when each thread last fetched jobs, ran one within its time limit, or had a reason to do neither; by
    the numbers of slot and thread. `pausing`: the slots of workers that fetch no jobs for now.
    """

    active_at: dict[tuple[int, int], float] = field(default_factory=dict)
    pausing: tuple[int, ...] = ()
    is_stopping: bool = False


class Probes:
    """Notes what the supervisor sees of its workers and of the store, and answers probes from any thread.

    `sleep`: the longest time that an idle worker waits between two fetches, in seconds.
    """

    def __init__(self, *, sleep: float) -> None:
        self.metrics: Callable[[], Answer] = lambda: _bad("The command is starting.")
        """What `/metrics` answers. The supervisor's command sets it."""
        self.wanted_processes = 0
        """How many worker processes are to run."""
        self._patience = sleep + FETCH_WITHIN
        self._turned_at: float | None = None
        self._looked_at = -math.inf
        self._workers = _Workers()
        self._has_started = False
        # Of the supervisor's own questions to the store; None if it asks none.
        self._answered_at: float | None = None
        self._fetched_at = -math.inf

    def store_answered(self) -> None:
        """Note that the store has answered the supervisor."""
        self._answered_at = clock.monotonic()

    def note_round(self, slots: Sequence[ProcessSlot], rules: HealthRules, *, is_stopping: bool) -> None:
        """Note a round of the supervisor's loop, and once a second what the workers do."""
        self._turned_at = now = clock.monotonic()
        if now >= self._looked_at + _LOOK_EVERY:
            self._looked_at = now
            self._look(slots, rules, is_stopping=is_stopping)

    def live(self) -> Answer:
        """Whether the supervisor works. It may be restarted if not."""
        if self._turned_at is None:
            return Answer("The command is starting.")
        silent = clock.monotonic() - self._turned_at
        if silent > LIVE_WITHIN:
            return _bad(f"The supervisor has been unresponsive for {duration(silent)}.")
        return Answer("The supervisor is running.")

    def ready(self) -> Answer:
        """Whether a worker has started, and the store answers."""
        if not self._has_started:
            return _bad("No worker has started yet.")
        silent = clock.monotonic() - max(self._fetched_at, self._answered_at or -math.inf)
        if silent > STORE_WITHIN:
            return _bad(f"The store has not responded for {duration(silent)}.")
        return Answer("A worker has started, and the store is available.")

    def popping(self) -> Answer:
        """Whether each worker fetches jobs, or runs one within its time limit. A pause counts as healthy."""
        workers, now = self._workers, clock.monotonic()
        if workers.is_stopping:
            return Answer("The command is stopping.")
        if self._answered_at is not None and now - self._answered_at > self._patience:
            return _bad(f"The store has not responded for {duration(now - self._answered_at)}.")
        if not self._has_started:
            return _bad("No worker has started yet.")
        if not workers.active_at:
            return Answer("No worker is needed for now.")
        (slot, _), active_at = min(workers.active_at.items(), key=lambda thread: thread[1])
        if now - active_at > self._patience:
            return _bad(
                f"Worker {slot} has fetched no jobs for {duration(now - active_at)}, and is not running a job within "
                "its time limit."
            )
        if workers.pausing:
            return Answer(
                f"{_named(workers.pausing)} no jobs for now: paused, in maintenance mode, or --max-jobs reached."
            )
        return Answer("All workers are fetching or running jobs.")

    def _look(self, slots: Sequence[ProcessSlot], rules: HealthRules, *, is_stopping: bool) -> None:
        self.wanted_processes = sum(not (slot.is_closed or slot.is_resting) for slot in slots)
        # A worker that is to start now has the same time for that as one that is to fetch jobs.
        before, now = self._workers.active_at, clock.monotonic()
        active_at: dict[tuple[int, int], float] = {}
        pausing = []
        for slot in slots:
            if slot.process is None:
                if slot.is_resting:
                    self._has_started |= all(other.is_resting for other in slots)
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


def _bad(text: str) -> Answer:
    return Answer(text, HTTPStatus.SERVICE_UNAVAILABLE)
