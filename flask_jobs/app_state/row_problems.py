"""The rows for which a schedule with `for_each` could not dispatch a job.

They have a note of their own, because the schedule's note belongs to the supervisors, which rewrite it at every tick.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from itertools import islice

from ..driver import PORTION, Driver, KeepsNotes
from ..driver.notes import Note
from ..serializer.codec import READ_ERRORS, Reference, read_key_part, write_key_part

MAX_PROBLEMS = 10
"""How many of a schedule's rows are remembered."""

_KIND = "schedule-rows"
_LIFETIME = 400 * 86_400.0


def read_problems(driver: Driver, schedule: str) -> dict[Reference, str]:
    """Return what is wrong with each remembered row."""
    note = driver.find_note(_KIND, schedule) if isinstance(driver, KeepsNotes) else None
    return {} if note is None else _parse(note.text)


def read_all_problems(driver: Driver) -> dict[str, dict[Reference, str]]:
    """Return the remembered rows of every schedule, by its name."""
    notes = driver.notes(_KIND, limit=PORTION) if isinstance(driver, KeepsNotes) else []
    return {note.key: _parse(note.text) for note in notes}


def write_problems(driver: Driver, schedule: str, problems: Mapping[Reference, str]) -> None:
    """Replace the remembered rows."""
    kept = islice(problems.items(), MAX_PROBLEMS)
    rows = [[row.model, list(map(write_key_part, row.identity)), text] for row, text in kept]
    if isinstance(driver, KeepsNotes):
        driver.write_notes([Note(_KIND, schedule, json.dumps(rows), _LIFETIME)])


def _parse(text: str) -> dict[Reference, str]:
    try:
        return {Reference(model, tuple(map(read_key_part, key))): problem for model, key, problem in json.loads(text)}
    except READ_ERRORS:  # written by another release
        return {}
