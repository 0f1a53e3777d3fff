"""The errors of workers that could not load the app. They outlive a supervisor that has given up."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from ...driver import KeepsNotes
from ...worker.wildcard import WILDCARD
from ..formatting import duration
from .kinds import LOAD_ERRORS, NoteAccess

_MAX_READ = 100


@dataclass(frozen=True, slots=True)
class LoadError:
    """The latest failure to load the app among the workers of these queues."""

    host: str
    queues: tuple[str, ...]
    error: str
    seconds_ago: float

    def concerns(self, queue: str) -> bool:
        """Whether the worker was to serve this queue, which may be ``*``."""
        return queue in self.queues or WILDCARD in (queue, *self.queues)

    def __str__(self) -> str:
        ago = duration(self.seconds_ago)
        return f"A worker on {self.host} could not load the app {ago} ago: {self.error.rstrip('.')}."


def save_load_error(driver: KeepsNotes, queues: Sequence[str], *, host: str, error: str) -> None:
    """Store the error of a worker that was to serve these queues."""
    text = json.dumps({"host": host, "queues": queues, "error": error})
    NoteAccess(driver).write_if_possible(LOAD_ERRORS, {_key(queues): text})


def clear_load_error(driver: KeepsNotes, queues: Sequence[str]) -> None:
    """Delete the errors that concern these queues, because one of their workers has loaded the app."""
    errors = read_load_errors(NoteAccess(driver))
    if keys := [_key(error.queues) for error in errors if any(map(error.concerns, queues))]:
        driver.delete_notes(LOAD_ERRORS.name, keys)


def read_load_errors(notes: NoteAccess) -> list[LoadError]:
    """Return the stored errors, newest first."""
    errors = []
    for note in notes.newest(LOAD_ERRORS, limit=_MAX_READ):
        with suppress(ValueError, KeyError, TypeError):  # written by a different release
            values = json.loads(note.text)
            queues = tuple(map(str, values["queues"]))
            errors.append(LoadError(str(values["host"]), queues, str(values["error"]), max(note.age, 0.0)))
    return errors


def _key(queues: Sequence[str]) -> str:
    # The host is not part of the key, because a restarted container has a new name.
    return hashlib.sha256(json.dumps(queues).encode()).hexdigest()
