"""Reads the notes that supervisors write: those of several kinds together, so that a page asks the store once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ... import clock
from ...driver import Driver, KeepsLocks, KeepsNotes
from ...errors import SchemaMissing
from ...stored import StoredNote


class NoteReader:
    """The notes of a driver. There are none if it keeps none, or if its tables lack them.

    The newest notes of the kinds in `ahead` are read at once, up to the given number of each.
    """

    def __init__(self, driver: Driver, ahead: Mapping[str, int] | None = None) -> None:
        self._driver = driver
        self._limits = ahead or {}
        self._ahead: Mapping[str, Sequence[StoredNote]] = {}
        if ahead and isinstance(driver, KeepsNotes):
            try:
                self._ahead = driver.newest_notes(ahead)
            except SchemaMissing:
                self._ahead = dict.fromkeys(ahead, ())

    @classmethod
    def of(cls, source: Driver | NoteReader) -> NoteReader:
        """Return the reader of a driver, or the reader itself."""
        return source if isinstance(source, NoteReader) else cls(source)

    @property
    def present(self) -> float | None:
        """The store's time when notes were read ahead; None if there were none."""
        return next((note.at + note.age for notes in self._ahead.values() for note in notes), None)

    def newest(self, kind: str, *, limit: int, since: float | None = None) -> Sequence[StoredNote]:
        """Return the newest notes of this kind, without those before the instant `since`."""
        known = self._ahead.get(kind)
        if known is not None and self._is_enough(known, self._limits[kind], limit, since):
            return [note for note in known if since is None or note.at >= since][:limit]
        if not isinstance(self._driver, KeepsNotes):
            return []
        try:
            return self._driver.notes(kind, since=since, limit=limit)
        except SchemaMissing:
            return []

    @staticmethod
    def _is_enough(known: Sequence[StoredNote], read: int, limit: int, since: float | None) -> bool:
        """Whether no further note of the kind can be wanted."""
        return len(known) < read or limit <= read or (since is not None and known[-1].at < since)


def store_time(driver: Driver) -> float:
    """Return the present by the clock of the store, or by that of this host if the driver has no store."""
    # A count that does not exist ends at the store's present.
    return driver.store.tally("check/clock", 0, seconds=1).ends if isinstance(driver, KeepsLocks) else clock.now()
