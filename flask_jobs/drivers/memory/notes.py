"""Notes and schedule state in memory."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from heapq import nlargest

from ...driver import PORTION, KeepsSchedules
from ...driver.envelope import instant
from ...driver.notes import Note, ScheduleStep
from ...driver.pushes import Pushed
from ...driver.stored import StoredNote
from ..transitions import check_names
from .storage import MemoryBase


class Notes(MemoryBase, KeepsSchedules):
    """Stores notes in memory."""

    def write_notes(self, notes: Sequence[Note], *, keep: int = 10_000) -> float:
        """Write the notes, then delete expired notes and any in excess of the `keep` limit."""
        with self.lock:
            now = self.now()
            for note in notes:
                self._write(note, note.text, now)
            written = {note.kind for note in notes}
            for kind in list(self.notes_of):
                live = self._newest(kind, keep if kind in written else None)
                self.notes_of[kind] = {note.key: note for note in live}
                if not live:
                    del self.notes_of[kind]
            return now

    def notes(
        self, kind: str, *, since: float | None = None, before: tuple[float, str] | None = None, limit: int = 50
    ) -> list[StoredNote]:
        """Return a page of the notes of this kind, newest first."""
        with self.lock:
            matching = [
                note
                for note in self._newest(kind)
                if (since is None or note.at >= since) and (before is None or _order(note) < before)
            ]
            return matching[: min(limit, PORTION)]

    def find_note(self, kind: str, key: str) -> StoredNote | None:
        """Return the note, or None."""
        with self.lock:
            return next((note for note in self._newest(kind) if note.key == key), None)

    def delete_notes(self, kind: str, keys: Collection[str]) -> int:
        """Delete the notes with these keys, and return the number deleted."""
        with self.lock:
            of_kind = self.notes_of.get(kind, {})
            return sum(of_kind.pop(key, None) is not None for key in set(keys))

    def advance(self, steps: Sequence[ScheduleStep]) -> list[Pushed | bool]:
        """Apply each schedule step, unless its note has changed since it was read."""
        check_names(step.push for step in steps if step.push is not None)
        with self.lock:
            return [self._advance(step) for step in steps]

    def _advance(self, step: ScheduleStep) -> Pushed | bool:
        found = self.find_note(step.note.kind, step.note.key)
        if (None if found is None else found.text) != step.before:
            return False
        result = True if step.push is None else self.store_push(step.push)
        is_held = isinstance(result, Pushed) and result.holder is not None
        self._write(step.note, step.if_held if is_held else step.note.text, self.now())
        return result

    def _write(self, note: Note, text: str, now: float) -> None:
        at = instant(note.at, now)
        self.notes_of.setdefault(note.kind, {})[note.key] = StoredNote(
            note.kind, note.key, text, at, at + note.seconds, age=0.0
        )

    def _newest(self, kind: str, limit: int | None = None) -> list[StoredNote]:
        """Return the unexpired notes of this kind, newest first."""
        now = self.now()
        live = [replace(note, age=now - note.at) for note in self.notes_of.get(kind, {}).values() if note.until > now]
        return nlargest(len(live) if limit is None else limit, live, key=_order)


def _order(note: StoredNote) -> tuple[float, str]:
    return note.at, note.key
