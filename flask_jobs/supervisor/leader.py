"""What one supervisor of a connection does for all of them, such as adding up their figures."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from .. import clock
from ..background import PeriodicThread, RunsPeriodically
from ..driver import KeepsLocks, KeepsNotes
from ..errors import SchemaMissing
from ..events import ConnectionEvents
from ..ids import new_id
from ..operations.findings import Finding
from ..operations.locks import SUPERVISOR
from ..pushes import Note
from ..store import Held, Holder

ROUND_EVERY = 10.0
"""Seconds between two rounds of the supervisor on duty.

A finding is told within 15 seconds, and what it is about may reach the store three seconds late.
"""


# For how long the supervisor on duty may be silent before another one takes over, in seconds.
_LOCK, _LOCK_SECONDS = "supervisor/duty", 20.0

_KIND, _KEY = "findings", "open"

# For how many seconds the open findings are remembered.
_KEPT = 30 * 86_400.0

# After a look that took long, the next one waits for so many times as long.
_TIMES_ITS_COST = 10.0

_MOST = 100


class Duty(RunsPeriodically):
    """Within the block, calls each task every few seconds, as long as no other supervisor of the connection does that.

    An error of one task is logged, and the tasks after it wait for the next round. `last` is called at the end of the
    block. A command that runs for a few seconds calls nothing else.
    """

    def __init__(
        self, driver: KeepsLocks, tasks: Sequence[Callable[[], object]], *, last: Callable[[], object]
    ) -> None:
        self._driver = driver
        self._tasks = tasks
        self._last = last
        self._holder = Holder(SUPERVISOR, new_id())
        self._is_on_duty = False
        self._thread = PeriodicThread(
            self._round,
            every=ROUND_EVERY,
            name="duty",
            problem="Could not do what one supervisor does for all",
            at_end=self._leave,
            # Receivers of signals may start programs, and these would inherit blocked signals.
            blocks_signals=False,
        )

    def _round(self) -> None:
        with suppress(SchemaMissing):  # the start of the worker has said what the tables lack
            if self._has_lock():
                for task in self._tasks:
                    task()

    def _has_lock(self) -> bool:
        store = self._driver.store
        self._is_on_duty = self._is_on_duty and store.extend(_LOCK, self._holder, seconds=_LOCK_SECONDS)
        if not self._is_on_duty:
            self._is_on_duty = isinstance(store.acquire(_LOCK, self._holder, seconds=_LOCK_SECONDS), Held)
        return self._is_on_duty

    def _leave(self) -> None:
        with suppress(SchemaMissing):
            if self._has_lock():
                self._last()
                self._driver.store.release(_LOCK, self._holder)


class FindingWatch:
    """Looks for findings each time it is called, and sends a signal for those that are new or gone.

    The store remembers which findings are open, so that no other supervisor reports them again.
    """

    def __init__(self, driver: KeepsNotes, events: ConnectionEvents, read: Callable[[], Sequence[Finding]]) -> None:
        self._driver = driver
        self._events = events
        self._read = read
        self._due = clock.monotonic()

    def __call__(self) -> None:
        if (began := clock.monotonic()) < self._due:
            return
        found = {_name(finding): finding for finding in self._read()[:_MOST]}
        self._due = began + _TIMES_ITS_COST * (clock.monotonic() - began)
        before = self._open()
        if found.keys() == before.keys():
            return
        self._remember(found)
        for name, finding in found.items():
            if name not in before:
                self._events.finding_opened(finding.kind, finding.subject, finding.problem, finding.advice)
        for name, (kind, subject, problem) in before.items():
            if name not in found:
                self._events.finding_closed(kind, subject, problem)

    def _open(self) -> Mapping[str, tuple[str, str | None, str]]:
        note = self._driver.find_note(_KIND, _KEY)
        try:
            rows = {} if note is None else json.loads(note.text)
            return {name: (kind, subject, problem) for name, (kind, subject, problem, *_) in rows.items()}
        except (ValueError, TypeError, AttributeError):  # written by another release
            return {}

    def _remember(self, found: Mapping[str, Finding]) -> None:
        rows = {name: [finding.kind, finding.subject, finding.problem[:200]] for name, finding in found.items()}
        self._driver.write_notes([Note(_KIND, _KEY, json.dumps(rows), _KEPT)])


def _name(finding: Finding) -> str:
    return f"{finding.kind} {(finding.subject or '')[:100]}"
