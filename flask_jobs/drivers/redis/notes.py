"""Notes and schedule state in Redis. Each operation is one script."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from ...driver import PORTION, KeepsSchedules
from ...driver.notes import Note, ScheduleStep
from ...driver.pushes import Pushed
from ...driver.stored import StoredNote
from ..transitions import check_names, chunked
from .scripts import SEPARATOR, Argument, Scripts
from .values import decoded, push_one_arguments, time_text
from .workflows import pushed_as

# Writing this many maximum-size notes takes about as long as writing a chunk of jobs.
_WRITE_CHUNK_SIZE = 100


class RedisNotes(KeepsSchedules):
    """Writes, reads and deletes notes, and advances schedules."""

    _scripts: Scripts

    def write_notes(self, notes: Sequence[Note], *, keep: int = 10_000) -> float:
        """Write the notes in chunks, and return the server's time."""
        now = b"0"
        for chunk in chunked(notes, _WRITE_CHUNK_SIZE):
            arguments = [argument for note in chunk for argument in _note_arguments(note)]
            now = self._scripts.run("write_notes", keep, len(chunk), *arguments)
        return float(now) if notes else self._scripts.now()

    def notes(
        self, kind: str, *, since: float | None = None, before: tuple[float, str] | None = None, limit: int = 50
    ) -> list[StoredNote]:
        """Return a page of the notes of this kind, newest first."""
        low = "-inf" if since is None else repr(since)
        last_at, last_key = ("+inf", "") if before is None else (repr(before[0]), before[1])
        return self._pages([(kind, low, last_at, last_key, min(limit, PORTION))])[0]

    def newest_notes(self, limits: Mapping[str, int]) -> Mapping[str, list[StoredNote]]:
        """Return the newest notes of several kinds, with one script."""
        pages = self._pages([(kind, "-inf", "+inf", "", min(limit, PORTION)) for kind, limit in limits.items()])
        return dict(zip(limits, pages, strict=True))

    def find_note(self, kind: str, key: str) -> StoredNote | None:
        """Return the note, or None."""
        now, *found = self._scripts.run("find_note", kind, key)
        return _stored_notes(kind, found, now)[0] if found else None

    def delete_notes(self, kind: str, keys: Collection[str]) -> int:
        """Delete the notes with these keys, and return the number deleted."""
        return int(self._scripts.run("delete_notes", kind, len(keys), *keys)) if keys else 0

    def advance(self, steps: Sequence[ScheduleStep]) -> list[Pushed | bool]:
        """Apply each schedule step, unless its note has changed since it was read. Works in chunks."""
        check_names(step.push for step in steps if step.push is not None)
        results: list[Pushed | bool] = []
        for chunk in chunked(steps, _WRITE_CHUNK_SIZE):
            arguments = [argument for step in chunk for argument in _step_arguments(step)]
            found = self._scripts.run("advance", len(chunk), *arguments)
            results += [_step_result(step, result) for step, result in zip(chunk, found, strict=True)]
        return results

    def _pages(self, queries: Sequence[tuple[str, str, str, str, int]]) -> list[list[StoredNote]]:
        """Read one page per query. Each query is a tuple of arguments for `notes.lua`."""
        now, *pages = self._scripts.run("notes", len(queries), *[argument for page in queries for argument in page])
        return [_stored_notes(page[0], found, now) for page, found in zip(queries, pages, strict=True)]


def _note_arguments(note: Note) -> list[Argument]:
    return [note.kind, note.key, time_text(note.at), repr(float(note.seconds)), note.text]


def _step_arguments(step: ScheduleStep) -> list[Argument]:
    has_note, before = ("", "") if step.before is None else ("1", step.before)
    job = [""] if step.push is None else ["1", *push_one_arguments(step.push)]
    return [*_note_arguments(step.note), has_note, before, step.if_held, *job]


def _step_result(step: ScheduleStep, result: int | bytes) -> Pushed | bool:
    if result == -1:
        return False
    return True if step.push is None else pushed_as(step.push, result)


def _stored_notes(kind: str, found: Sequence[bytes], now: bytes) -> list[StoredNote]:
    """Parse a list of alternating keys and values."""
    values = [decoded(value).split(SEPARATOR, 2) for value in found[1::2]]
    return [
        StoredNote(kind=kind, key=decoded(key), text=text, at=float(at), until=float(until), age=float(now) - float(at))
        for key, (at, until, text) in zip(found[::2], values, strict=True)
    ]
