"""Storage for notes: small, expiring documents that processes share.

Schedule state is stored as notes too. Scheduled jobs are pushed in the transaction that updates it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from typing import Any

import sqlalchemy as sa

from ...driver import PORTION, KeepsSchedules
from ...driver.envelope import instant
from ...driver.notes import Note, ScheduleStep
from ...driver.pushes import Pushed
from ...driver.stored import StoredNote
from ..transitions import check_names
from .base import DatabaseBase
from .compiler import Compiler, constant, in_chunks, limited, parameter, placeholders
from .push import JobInserter
from .schema import notes as table
from .servers.errors import retry_on_conflict
from .statements import OwnTransaction

_KIND = parameter("note_kind", sa.String)
_KEY = parameter("note_key", sa.String)

# Old notes are deleted each time this many notes have been written.
_SWEEP_THRESHOLD = 100

# Bounds on all timestamps.
_MIN_TIME, _MAX_TIME = -1e18, 1e18


class Notes(DatabaseBase, KeepsSchedules):
    """Writes, reads and deletes notes, and advances schedules. Each call is one transaction."""

    _inserter: JobInserter

    _unswept = _SWEEP_THRESHOLD  # so that short-lived processes delete old notes, too

    def write_notes(self, notes: Sequence[Note], *, keep: int = 10_000) -> float:
        """Write the notes in one transaction, and return the server's time."""
        self.require_table(table)
        now = self._write_notes(notes)
        self._unswept += len(notes)
        if self._unswept >= _SWEEP_THRESHOLD:
            limit = 2 * self._unswept
            self._unswept = 0
            self._delete_old({note.kind for note in notes}, keep, limit)
        return now

    def notes(
        self, kind: str, *, since: float | None = None, before: tuple[float, str] | None = None, limit: int = 50
    ) -> list[StoredNote]:
        """Return a page of the notes of this kind, newest first."""
        last_at, last_key = before or (_MAX_TIME, "")
        page = {
            "note_kind": kind,
            "since": _MIN_TIME if since is None else since,
            "last_at": last_at,
            "last_key": last_key,
            "limit": min(limit, PORTION),
        }
        self.require_table(table)
        return [StoredNote(kind, *row) for row in self.read_rows(self._note_statements.page, page)]

    def newest_notes(self, limits: Mapping[str, int]) -> Mapping[str, list[StoredNote]]:
        """Return the newest notes of several kinds, with one statement."""
        if not limits:
            return {}
        self.require_table(table)
        pages: dict[str, object] = {}
        for index, (kind, limit) in enumerate(limits.items()):
            pages |= {f"note_kind{index}": kind, f"most{index}": min(limit, PORTION)}
        found: dict[str, list[StoredNote]] = {kind: [] for kind in limits}
        for row in self.read_rows(self._note_statements.newest(len(limits)), pages):
            found[row[0]].append(StoredNote(*row))
        for notes in found.values():
            notes.sort(key=lambda note: (note.at, note.key), reverse=True)
        return found

    def find_note(self, kind: str, key: str) -> StoredNote | None:
        """Return the note, or None."""
        self.require_table(table)
        found = self.read_rows(self._note_statements.find, {"note_kind": kind, "note_key": key})
        return StoredNote(kind, *found[0]) if found else None

    @retry_on_conflict
    def delete_notes(self, kind: str, keys: Collection[str]) -> int:
        """Delete the notes with these keys, and return how many were deleted."""
        self.require_table(table)
        with self.writing(durable=False) as transaction:
            return sum(
                transaction.run(self._note_statements.delete(len(values)), {"note_kind": kind, **values})
                for values in in_chunks("note_key", sorted(keys))
            )

    @retry_on_conflict
    def _write_notes(self, notes: Sequence[Note]) -> float:
        if not notes:
            with self.reading() as transaction:
                return self.current_time(transaction)
        with self.writing(durable=False) as transaction:
            now = self.current_time(transaction)
            # Sorted, because two transactions that write the same notes in different orders would deadlock.
            rows = {(note.kind, note.key): _note_parameters(note, now) for note in notes}
            transaction.run_many(self._note_statements.write, [rows[name] for name in sorted(rows)])
            return now

    @retry_on_conflict
    def _delete_old(self, kinds: Collection[str], keep: int, limit: int) -> None:
        """Delete expired notes, keeping at most the newest `keep` notes of each kind."""
        statements = self._note_statements
        with self.writing(durable=False) as transaction:
            old = {*transaction.rows(statements.ended, {"limit": limit})}
            for kind in kinds:
                old |= {*transaction.rows(statements.surplus, {"note_kind": kind, "keep": keep, "limit": limit})}
            if old:
                rows = [{"note_kind": kind, "note_key": key, "note_at": at} for kind, key, at in sorted(old)]
                transaction.run_many(statements.delete_old, rows)

    @retry_on_conflict
    def advance(self, steps: Sequence[ScheduleStep]) -> list[Pushed | bool]:
        """Apply each schedule step, unless its note has changed since it was read."""
        check_names([step.push for step in steps if step.push is not None])
        self.require_table(table)
        results: dict[int, Pushed | bool] = {}
        with self.writing() as transaction:
            now = self.current_time(transaction)
            for indexes in _rounds(steps):
                written = {index: self._write_step(transaction, steps[index], now) for index in indexes}
                taken = [index for index, row_count in written.items() if row_count() > 0]
                results |= dict.fromkeys(taken, True)
                results |= self._push_jobs(transaction, {index: steps[index] for index in sorted(taken)})
        return [results.get(index, False) for index in range(len(steps))]

    def _write_step(self, transaction: OwnTransaction, step: ScheduleStep, now: float) -> Callable[[], int]:
        """Write the step's note if the stored text is unchanged. Return a callable that reports the row count."""
        row = {**_note_parameters(step.note, now), "note_before": step.before}
        if step.before is not None:
            return transaction.run_later(self._note_statements.change, row)
        transaction.run(self._note_statements.remove_ended, row)
        is_added = self._inserter.keys.insert(transaction, self._note_statements.add, row)
        return lambda: int(is_added)

    def _push_jobs(self, transaction: OwnTransaction, steps: dict[int, ScheduleStep]) -> dict[int, Pushed]:
        """Push the steps' jobs. If a job's unique key is held, set the step's note to its `if_held` text."""
        pushes = {index: step.push for index, step in steps.items() if step.push is not None}
        if not pushes:
            return {}
        results = dict(zip(pushes, self._inserter.store(transaction, list(pushes.values())), strict=True))
        for index, result in results.items():
            if result.holder is not None:
                note = steps[index].note
                row = {"note_kind": note.kind, "note_key": note.key, "note_text": steps[index].if_held}
                transaction.run(self._note_statements.correct, row)
        return results

    @cached_property
    def _note_statements(self) -> _NoteStatements:
        return _NoteStatements(self.compile)


def _note_parameters(note: Note, now: float) -> dict[str, object]:
    """Return the note as parameters, including its timestamp and expiry."""
    at = instant(note.at, now)
    return {
        "note_kind": note.kind,
        "note_key": note.key,
        "note_at": at,
        "note_until": at + note.seconds,
        "note_text": note.text,
    }


class _NoteStatements:
    def __init__(self, compile_: Compiler) -> None:
        at = parameter("note_at", sa.Double)
        text = parameter("note_text", sa.Text)
        content = {"text": text, "at": at, "until": parameter("note_until", sa.Double)}
        row = {"kind": _KIND, "key": _KEY, **content}
        of_kind = table.c.kind == _KIND
        of_key = table.c.key == _KEY
        is_live = table.c.until > compile_.now
        newest_first = (table.c.at.desc(), table.c.key.desc())
        stored = sa.select(table.c.key, table.c.text, table.c.at, table.c.until, compile_.now - table.c.at)
        last_at = parameter("last_at", sa.Double)
        last_key = parameter("last_key", sa.String)
        is_next = (table.c.at <= last_at, sa.or_(table.c.at < last_at, table.c.key < last_key))
        page = stored.where(of_kind, table.c.at >= parameter("since", sa.Double), *is_next, is_live)
        names = sa.select(table.c.kind, table.c.key, table.c.at)
        surplus = names.where(of_kind).order_by(*newest_first).limit(parameter("limit", sa.Integer))
        self.write = compile_(compile_.dialect.insert_or_replace(table, row))
        self.page = compile_(limited(page.order_by(*newest_first)))
        live = stored.where(is_live).order_by(*newest_first)
        self.newest = compile_.for_each_size(
            lambda size: sa.union_all(*(_newest(live, index) for index in range(size)))
        )
        self.find = compile_(stored.where(of_kind, of_key, is_live))
        self.delete = compile_.for_each_size(
            lambda size: sa.delete(table).where(of_kind, table.c.key.in_(placeholders("note_key", size, sa.String)))
        )
        self.ended = compile_(limited(names.where(table.c.until <= compile_.now).order_by(table.c.until)))
        self.surplus = compile_(surplus.offset(parameter("keep", sa.Integer)))
        # A note rewritten since it was selected has a different timestamp, and is not deleted.
        self.delete_old = compile_(sa.delete(table).where(of_kind, of_key, table.c.at == at))
        is_expected = table.c.text == parameter("note_before", sa.Text)
        self.change = compile_(sa.update(table).where(of_kind, of_key, is_expected, is_live).values(content))
        self.correct = compile_(sa.update(table).where(of_kind, of_key).values(text=text))
        self.remove_ended = compile_(sa.delete(table).where(of_kind, of_key, table.c.until <= compile_.now))
        self.add = compile_(compile_.dialect.insert_unless_taken(table, row))


def _newest(sorted_notes: sa.Select[Any], index: int) -> sa.Select[Any]:
    """Select the first notes of the kind with this index, with an added `kind` column, for use in a UNION."""
    of_kind = sorted_notes.where(table.c.kind == parameter(f"note_kind{index}", sa.String)).add_columns(table.c.kind)
    # A subquery, because SQLite does not allow ORDER BY or LIMIT on a member of a UNION.
    first = of_kind.limit(parameter(f"most{index}", sa.Integer)).offset(constant(0)).subquery()
    return sa.select(first.c.kind, *[column for column in first.c if column.name != "kind"])


def _rounds(steps: Sequence[ScheduleStep]) -> list[list[int]]:
    """Group the step indexes into rounds, so that no round changes the same note twice.

    Each round is sorted by note key, so that concurrent transactions do not deadlock.
    """
    seen: Counter[tuple[str, str]] = Counter()
    rounds: list[list[int]] = []
    for index, step in enumerate(steps):
        name = step.note.kind, step.note.key
        if seen[name] == len(rounds):
            rounds.append([])
        rounds[seen[name]].append(index)
        seen[name] += 1
    return [sorted(indexes, key=lambda index: steps[index].note.key) for indexes in rounds]
