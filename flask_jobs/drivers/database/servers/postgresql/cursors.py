"""Lets pops skip the index entries of finished jobs, which PostgreSQL keeps while an old transaction can see them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from ..... import clock
from .....errors import ConnectionLost
from ...base import DatabaseBase
from ...pop import QueueSummary
from ...statements import Row
from . import sql
from .dialect import text_statement

Cursors = Mapping[str, Mapping[str, object]]
"""For each queue, whether the last scan met any live or dead row, and the positions that `sql.FIRST_JOBS` takes."""

_MIN_DEAD_ROWS = 1_000
_CHECK_AFTER = 0.25  # seconds spent in pops without cursors
_LIFETIME_FACTOR = 10  # cursors last this many times as long as the scan that found them
_MAX_LIFETIME = 1.0


class QueueCursors:
    """Finds where each queue's live rows begin. There are no cursors unless many dead rows precede those.

    A job can appear behind a cursor, for example by committing late. Cursors therefore expire quickly, and cannot prove
    that a queue is empty. Threads need no lock: the mapping is replaced as a whole, and a race only moves a scan.
    """

    def __init__(self, database: DatabaseBase) -> None:
        self._database = database
        self._first_jobs = text_statement(sql.FIRST_JOBS, local_clock=database.compile.local_clock)
        self._cursors: Cursors = {}
        self._expires_at = self._seconds_popping = 0.0

    @contextmanager
    def popping(self, queues: Sequence[str]) -> Iterator[Cursors]:
        """Provide the cursors for one pop, after scanning the queues from the start if that is due."""
        if clock.monotonic() >= self._expires_at and (self._cursors or self._seconds_popping >= _CHECK_AFTER):
            self._scan(queues)
        began = clock.monotonic()
        yield self._cursors
        self._seconds_popping += clock.monotonic() - began

    def expire(self) -> None:
        """Make the next pop scan from the start."""
        self._expires_at = 0.0

    def summarize(self, queues: Sequence[str]) -> QueueSummary | None:
        """Look for work from the cursors, if there are any. `next_due` is no later than their expiry."""
        cursors = self._cursors
        remaining = self._expires_at - clock.monotonic()
        if not cursors or remaining <= 0 or not (rows := self._read(queues, cursors)):
            return None
        now = rows[0][1]
        due_times = [due_at for *_, due_at, _, _ in rows if due_at is not None]
        return QueueSummary(now, any(row[3] for row in rows), min([now + remaining, *due_times]))

    def _scan(self, queues: Sequence[str]) -> None:
        began = clock.monotonic()
        self._expires_at, self._seconds_popping = began + _MAX_LIFETIME, 0.0  # other threads need not scan as well
        rows = self._read(queues, {})
        entries = [0, *(row[2] for row in rows)]
        is_bloated = entries[-1] - 4 * len(rows) >= _MIN_DEAD_ROWS  # up to four entries per queue are live
        self._cursors = {row[0]: _cursor(row, entries[n]) for n, row in enumerate(rows)} if is_bloated else {}
        now = clock.monotonic()
        self._expires_at = now + min(_LIFETIME_FACTOR * (now - began), _MAX_LIFETIME)

    def _read(self, queues: Sequence[str], cursors: Cursors) -> Sequence[Row]:
        asked = json.dumps([{"queue": queue, **cursors.get(queue, {})} for queue in queues])
        try:
            return self._database.read_autocommit(self._first_jobs, {"queues": asked})
        except ConnectionLost:
            raise
        except Exception:  # the server may lack or forbid the statistics functions; a pop reports any other problem
            return ()


def _cursor(row: Row, entries_before: int) -> Mapping[str, object]:
    _, now, entries, has_work, ready_seq, due_at, due_seq, lease_at = row
    due_at, due_seq = (due_at, due_seq) if due_at is not None and due_at <= now else (now, 0)
    times = {"due_at": str(due_at), "lease_at": str(lease_at)}  # as text, because JSON has no infinity
    return {"is_used": has_work or entries > entries_before, "ready_seq": ready_seq, "due_seq": due_seq, **times}
