"""When each job name last succeeded, failed and expired.

The history is bounded, so the leader keeps these times in one note. Readers add whatever is newer than the note.
Adding the same outcome twice changes nothing, so reads may overlap.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass, replace
from itertools import islice

from ...driver import Driver, KeepsHistory, StoresFailedJobs
from ...driver.notes import LONGEST_NOTE
from ...driver.stored import OutcomeSummary
from ...execution.attempt_log import DONE, FAILED
from .kinds import HOUR_STATS, LAST_OUTCOMES, NoteAccess
from .stats import HOUR, MINUTE, Stats, read_stats

# An outcome may be committed this many seconds after its timestamp.
_OVERLAP = 5.0

# Readers add nothing to a note that the leader has written within this many seconds.
_CURRENT_FOR = 15.0

# Callers pass statistics by minute for at least this many seconds.
_MINUTES_COVER = 10 * MINUTE

# How far back to read if there is no note, in seconds.
_FIRST_READ = 25 * HOUR

_MAX_DISCARDED_NAMES = 20


@dataclass(slots=True)
class NameOutcomes:
    """The latest outcomes of one job name. The times are the store's, or 0 if unknown.

    At least `expired` jobs have expired since the last success. `is_reported` means that there has been a finding since
    then. `pending_id` is a queued job that has been unsuccessful from `pending_since` on.
    """

    succeeded_at: float = 0.0
    failed_at: float = 0.0
    expired: int = 0
    first_expired_at: float = 0.0
    last_expired_at: float = 0.0
    expired_queue: str = ""
    is_reported: bool = False
    pending_id: str = ""
    pending_since: float = 0.0

    @property
    def is_suspect(self) -> bool:
        """Whether something has gone wrong since the last success."""
        return self.is_reported or bool(self.pending_id) or self.expired > 0 or self.failed_at > self.succeeded_at

    def add_success(self, at: float) -> None:
        """Record a success, which clears whatever preceded it."""
        if at > self.succeeded_at:
            self.succeeded_at = at
            self.is_reported = False
            self.pending_id = ""
            if at >= self.first_expired_at:
                self.expired, self.first_expired_at = int(self.last_expired_at > at), self.last_expired_at

    def add_expired(self, jobs: OutcomeSummary) -> None:
        """Record expired jobs, some of which may be known already or precede the last success."""
        known_until = max(self.succeeded_at, self.last_expired_at)
        if jobs.last_at <= known_until:
            return
        count, first_at = (jobs.count, jobs.first_at) if jobs.first_at > self.succeeded_at else (1, jobs.last_at)
        if not self.expired:
            self.first_expired_at = first_at
        self.expired = self.expired + count if first_at > known_until else max(self.expired + 1, count)
        self.last_expired_at = jobs.last_at
        self.expired_queue = jobs.queue


class LastOutcomes:
    """The latest outcomes of a connection's jobs. Successes before `known_since` may be missing.

    `discarded` has the time at which each name last lost a job for lack of a commit, if that was within an hour.
    """

    def __init__(self, notes: NoteAccess, *, now: float) -> None:
        self.by_name: defaultdict[str, NameOutcomes] = defaultdict(NameOutcomes)
        self.known_since = self._read_until = now - _FIRST_READ
        self._notes = notes
        self.now = now
        self._discarded_at = 0.0
        self.discarded: dict[str, float] = {}
        for note in notes.newest(LAST_OUTCOMES, limit=1):
            with suppress(ValueError, KeyError, TypeError, AttributeError):  # written by a different release
                document = json.loads(note.text)
                self.by_name.update({name: NameOutcomes(*row[:9]) for name, row in document["names"].items()})
                self.known_since = float(document["since"])
                self._read_until = min(now, document["until"])
                self._discarded_at = float(document.get("discarded", 0))
                self.discarded = {name: at for name, at in document.get("lost", {}).items() if now - at < HOUR}
        self._stored = {name: replace(last) for name, last in self.by_name.items()}, dict(self.discarded)

    @property
    def is_stale(self) -> bool:
        """Whether jobs may have ended since the note was written, too long ago to be in the recent statistics."""
        return self.now - self._read_until > _MINUTES_COVER

    @property
    def has_suspects(self) -> bool:
        """Whether something has gone wrong with any job name."""
        return bool(self.discarded) or any(last.is_suspect for last in self.by_name.values())

    def catch_up(self, driver: Driver, minutes: Mapping[float, Stats], *, is_leader: bool) -> None:
        """Add what has happened since the note was written. `minutes` are the recent statistics."""
        if not is_leader and self.now - self._read_until < _CURRENT_FOR:
            return
        since = max(self._read_until - _OVERLAP, self.now - HOUR_STATS.retention)
        for job in driver.failed(limit=20) if isinstance(driver, StoresFailedJobs) else ():
            if job.failed_at >= since:
                self._add_failure(job.name, job.failed_at)
        summaries = driver.summarize_outcomes(since) if isinstance(driver, KeepsHistory) else []
        for summary in sorted(summaries, key=lambda summary: summary.last_at):
            if summary.outcome in ("succeeded", "returned"):
                self.by_name[summary.name].add_success(summary.last_at)
            elif summary.outcome == "expired":
                self.by_name[summary.name].add_expired(summary)
            elif summary.outcome == "discarded" and self.now - summary.last_at < HOUR:
                self._discarded_at = self.discarded[summary.name] = summary.last_at
        self._add_stats(minutes, MINUTE)
        if since < self.now - _MINUTES_COVER:
            self._add_stats(read_stats(self._notes, since=since, span=HOUR), HOUR)

    def count_discarded(self, driver: Driver) -> int:
        """Count the jobs that were discarded in the last hour. This reads the history only if there are any."""
        since = self.now - HOUR
        if self._discarded_at < since or not isinstance(driver, KeepsHistory):
            return 0
        return sum(jobs.count for jobs in driver.summarize_outcomes(since) if jobs.outcome == "discarded")

    def save(self, by_name: Mapping[str, NameOutcomes]) -> None:
        """Write the note after `catch_up`. If it is too long, the healthiest and least active names are left out."""
        if (by_name, self.discarded) == self._stored and self.now - self._read_until < _MINUTES_COVER / 2:
            return
        names = sorted(by_name.items(), key=lambda item: (not item[1].is_suspect, -item[1].succeeded_at))
        rows = [(name, astuple(last) if last.is_suspect else (last.succeeded_at,)) for name, last in names]
        lost = dict(islice(self.discarded.items(), _MAX_DISCARDED_NAMES))
        times = {"since": self.known_since, "until": self.now, "discarded": self._discarded_at, "lost": lost}
        while len(text := json.dumps({**times, "names": dict(rows)})) > LONGEST_NOTE:
            del rows[len(rows) * 9 // 10 :]
        self._notes.write_if_possible(LAST_OUTCOMES, {"names": text})

    def _add_failure(self, name: str, at: float) -> None:
        self.by_name[name].failed_at = max(self.by_name[name].failed_at, at)

    def _add_stats(self, periods: Mapping[float, Stats], span: float) -> None:
        """Add the successes of workers that write no history, and the failures beyond the newest page."""
        for begins, period in periods.items():
            for _, name, stats in period:
                if stats.outcomes[DONE] and self.by_name[name].succeeded_at < begins:
                    # The order within a period is unknown, so assume that the success came last.
                    self.by_name[name].add_success(begins + span - 0.001)
                if stats.outcomes[FAILED]:
                    self._add_failure(name, begins)
