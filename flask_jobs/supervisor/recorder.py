"""Writes finished jobs to the store every second, and statistics at least every ten seconds."""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from contextlib import suppress

from .. import clock
from .._internal import log
from .._internal.ids import new_id
from .._internal.threads import PeriodicThread, RunsPeriodically
from ..driver import PORTION, KeepsNotes
from ..driver.notes import Note
from ..errors import SchemaMissing
from ..execution.attempt_log import EndedAttempt, read_attempts
from ..operations.notes.finished import MAX_FINISHED, FinishedNotes
from ..operations.notes.heartbeats import read_heartbeats
from ..operations.notes.postponed import PostponedSample
from ..operations.notes.stats import MINUTE, Stats, raw_note
from ..operations.schedules import record_failed_runs

logger = logging.getLogger(__name__)

_RECORD_EVERY = 1.0
_STATS_EVERY = 10.0
_COUNT_SUPERVISORS_EVERY = 60.0

# Failures are flushed sooner, so that the statistics agree with alerts and the list of failed jobs.
_FAILURES_EVERY = 2.0

# The number of worker messages buffered while the store is slow.
_MAX_MESSAGES = 2_000

_MAX_FAILED_IDS = 10_000


class Recorder(RunsPeriodically):
    """Records job attempts in a background thread.

    Finished jobs are retained for `keep_finished` seconds, and 0 disables retention. If `keep_fields` is set, their
    serialized arguments are retained too.
    """

    def __init__(
        self, driver: KeepsNotes, *, host: str, keep_finished: float = 3_600.0, keep_fields: bool = False
    ) -> None:
        self.totals = Stats()
        """The cumulative statistics since this supervisor started."""
        self._driver = driver
        # The pid would not be unique, because an earlier supervisor may have had the same one.
        self._source = new_id()
        self._finished = (
            FinishedNotes(self._source, host=host, keep=keep_finished, keep_fields=keep_fields)
            if keep_finished
            else None
        )
        self._postponed = PostponedSample(self._source)
        self._messages: deque[bytes] = deque()
        self._minutes: defaultdict[float, Stats] = defaultdict(Stats)
        self._unwritten: list[Note] = []
        self._failed_ids: deque[str] = deque(maxlen=_MAX_FAILED_IDS)
        self._number = 0
        self._stats_at = float("-inf")
        self._count_due = clock.monotonic()
        self._thread = PeriodicThread(
            self._record,
            every=_RECORD_EVERY,
            name="recorder",
            problem="Could not record job outcomes",
            at_end=self._record_last,
        )

    def add(self, message: bytes) -> bool:
        """Buffer an `AttemptLog` message without blocking. Return False if the buffer is full."""
        has_room = len(self._messages) < _MAX_MESSAGES
        if has_room:
            self._messages.append(message)
        return has_room

    def _record(self) -> None:
        attempts = self._drain_messages()
        self._unwritten += self._postponed.add(attempts)
        if self._finished is not None and attempts:
            if clock.monotonic() >= self._count_due:
                supervisors = sum(report.position == 0 for report in read_heartbeats(self._driver))
                self._finished.max_jobs = MAX_FINISHED // max(1, supervisors)
                self._count_due = clock.monotonic() + _COUNT_SUPERVISORS_EVERY
            self._unwritten += self._finished.add(attempts)
        if self._minutes:
            has_failures = any(stats.causes for stats in self._minutes.values())
            if clock.monotonic() >= self._stats_at + (_FAILURES_EVERY if has_failures else _STATS_EVERY):
                self._add_stats()
        self._write()
        if self._failed_ids:
            record_failed_runs(self._driver, self._failed_ids)
            self._failed_ids.clear()

    def _record_last(self) -> None:
        self._stats_at = float("-inf")
        self._record()

    def _drain_messages(self) -> list[EndedAttempt]:
        """Add the attempts that finished since the last call to the statistics, and return them."""
        all_attempts: list[EndedAttempt] = []
        added: defaultdict[float, Stats] = defaultdict(Stats)
        while self._messages:
            lost, attempts = read_attempts(self._messages.popleft())
            # The attempts in one message finished at about the same time.
            last = attempts[-1]
            stats = added[(last.started + last.seconds) // MINUTE * MINUTE]
            stats.add(attempts)
            stats.lost += lost
            all_attempts += attempts
            if stats.causes:
                self._failed_ids.extend(ended.id for ended in attempts if ended.cause)
        for minute, stats in added.items():
            self._minutes[minute].merge(stats)
            self.totals.merge(stats)
        return all_attempts

    def _add_stats(self) -> None:
        self._stats_at = clock.monotonic()
        if lost := sum(stats.lost for stats in self._minutes.values()):
            message = (
                "%d attempts are missing from the statistics: the workers were faster than their supervisor could read."
            )
            log.write(logger, logging.WARNING, message, lost)
        for minute, stats in self._minutes.items():
            self._number += 1
            self._unwritten.append(raw_note(f"{self._source}:{self._number}", minute, stats))
        self._minutes.clear()

    def _write(self) -> None:
        """Write the pending notes to the store. The write is idempotent, so it is safe to retry after an error."""
        while self._unwritten:
            with suppress(SchemaMissing):  # already reported at startup
                self._driver.write_notes(self._unwritten[:PORTION])
            del self._unwritten[:PORTION]
