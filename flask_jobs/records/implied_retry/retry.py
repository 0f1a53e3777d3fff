"""Decides which steps a sleep retries, and whether such a retry replaces a loop's next try."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from ..._internal import log
from ...events import log_fields
from ...execution.attempt import Attempt
from ...serializer.records import StoredWait
from ..caught import CaughtErrors
from ..names import numbered
from ..replay import Replay, quote
from ..writer import RecordWriter
from .repeated_calls import CallSnapshot

logger = logging.getLogger(__name__)

_REUSED_ERROR = (
    "Job %s (%s): The failed retry of the step %s counts as its next try, because the two calls look identical. If "
    "something differs between tries, such as a token in a file, pass it to the step as an argument."
)


class ImpliedRetry:
    """The implied retries of one attempt. They precede the call of `sleep`, so the record says which are due."""

    def __init__(self, record: RecordWriter, *, attempt: Attempt, replay: Replay, caught: CaughtErrors) -> None:
        self._record = record
        self._attempt = attempt
        self._replay = replay
        self._caught = caught
        # The steps that this attempt has retried, each with its call while that can replace the next.
        self._retries: dict[str, CallSnapshot | None] = {}
        # The steps whose errors a completed sleep has followed.
        self._backed_off: set[str] = set()
        # Those of them that this attempt has run for a new call, rather than as the retry that a sleep has earned.
        self._own_tries: set[str] = set()
        # The step or wait that returned last, unless a cursor has moved since.
        self._last_passed: str | None = None
        # The name that the job gave its latest sleep, and how many times in a row it has used that name.
        self._latest_sleep = "", 0
        self._is_sleeping = False

    @contextmanager
    def sleeping(self, name: str) -> Iterator[str]:
        """Make the wait in this block a sleep, and yield the name under which it is stored."""
        name = self._number_repeated_sleep(name)
        if self.is_another_back_off(name):
            self._replay.visited.add(name)
        failed_steps = self._caught.failed_in_a_row
        self._is_sleeping = True
        try:
            yield name
        finally:
            self._is_sleeping = False
        self._backed_off.update(failed_steps)

    def is_another_back_off(self, name: str) -> bool:
        """Whether this name belongs to a back-off whose steps have succeeded, and now follows another step's error."""
        data = self._record.data
        stored = data.waits.get(name) if self._caught.failed_in_a_row and isinstance(name, str) else None
        return stored is not None and bool(stored.retries) and data.steps.keys() >= set(stored.retries)

    def add_to(self, wait: StoredWait, *, had_given_up: Callable[[str], bool], has_failed_commit: bool) -> StoredWait:
        """Return a new wait with the steps that it retries, if it is a sleep."""
        if not self._is_sleeping:
            return wait
        failed = set(self._caught.failed_in_a_row)
        is_in_own_loop = failed <= self._backed_off and not failed.isdisjoint(self._own_tries)
        return wait._replace(
            # A deploy may have put the sleep above the completed fallback of these steps.
            retries=[] if all(map(had_given_up, failed)) else sorted(failed),
            # A failed commit keeps its retry, because this may be the loop's last sleep before a fallback.
            is_in_loop=is_in_own_loop and not has_failed_commit,
        )

    def is_over(self, wait: StoredWait, *, by_default: bool) -> bool:
        """Whether a stored wait is over. A sleep must end in the attempt that has retried its steps."""
        return self._replay.has_elapsed(wait) if wait.retries else by_default

    def drop_elapsed(self, waits: Mapping[str, StoredWait]) -> dict[str, StoredWait]:
        """Return the waits that outlast a page. The next page may use the name of an elapsed back-off again."""
        return {name: wait for name, wait in waits.items() if not (wait.retries and self._replay.has_elapsed(wait))}

    def begin(self, name: str, call: partial[Any] | None) -> bool:
        """Begin the retry that a sleep has earned. Return False unless this is the call that preceded the sleep."""
        is_latest_failure = self._caught.count_extra_tries(name) == -1
        if not is_latest_failure or name in self._retries or not self._is_due(name):
            return False
        self._retries[name] = None if call is None else CallSnapshot(call)
        return True

    def reuse_error(self, name: str, call: partial[Any] | None) -> BaseException | None:
        """Return the error of a retry that has just made this very call, so that a loop calls once per sleep."""
        if (retry := self._retries.get(name)) is None:
            return None
        self._retries[name] = None
        error = self._caught.find_latest(name)
        if error is None or call is None or not retry.matches(call):
            return None
        self._caught.add(name, error)
        reservation = self._attempt.reservation
        names = reservation.envelope.id, reservation.envelope.name, quote(name)
        log.write(logger, logging.INFO, _REUSED_ERROR, *names, fields=log_fields(reservation))
        return error

    def on_step(self, name: str) -> None:
        """Record that the step is about to run."""
        if name in self._backed_off and not self._caught.has_failed_before(name):
            self._own_tries.add(name)
        for retry in filter(None, self._retries.values()):
            retry.on_step()

    def on_failure(self) -> None:
        """Record that a step has raised."""
        for retry in filter(None, self._retries.values()):
            retry.on_failure()

    def on_pass(self, name: str | None) -> None:
        """Record that this step or wait has returned, or with None, that a cursor has moved."""
        self._last_passed = name

    def on_other_work(self) -> None:
        """Record work that may have removed the cause of the retries' errors."""
        self._retries = dict.fromkeys(self._retries)

    def _is_due(self, step: str) -> bool:
        """Whether the job has slept since this step raised, has done nothing else, and does not retry it itself."""
        sleep = self._replay.find_unreached_sleep()
        return sleep is not None and step in sleep.retries and not sleep.is_in_loop and self._replay.has_elapsed(sleep)

    def _number_repeated_sleep(self, name: str) -> str:
        """Give each turn of a back-off loop a sleep of its own. Such a loop completes nothing between its sleeps."""
        previous, count = self._latest_sleep
        is_repeated = name == previous and self._last_passed == numbered(name, count)
        self._latest_sleep = name, (count + 1 if is_repeated else 1)
        return numbered(*self._latest_sleep)
