"""Tells an application of findings when they begin and end, by signals."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence

from .. import clock
from ..driver import KeepsNotes
from ..events import ConnectionEvents
from ..pushes import Note
from .findings import Finding

_KIND, _KEY = "findings", "open"

# For how many seconds the open findings are remembered.
_KEPT = 30 * 86_400.0

# After a look that took long, the next one waits for so many times as long.
_TIMES_ITS_COST = 10.0

_MOST = 100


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
