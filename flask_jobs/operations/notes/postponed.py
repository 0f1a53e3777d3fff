"""Samples of the jobs that workers have put back after an error, or without running them.

Such a job is delayed like any other, and a store cannot find it among a million reminders. Supervisors see every
release, so each of them notes a few ids per job name. A reader looks the jobs up to see whether they are still there.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from ...driver.notes import Note
from ...execution.attempt_log import RETRIED, EndedAttempt
from .kinds import POSTPONED_JOBS, NoteAccess

READ_SAMPLES = 50
"""The maximum number of notes read."""

_PER_NAME = 3
_MAX_JOBS = 100

# Seconds for which a job stays in the sample after it is due. By then, a job that is still stuck has been seen again.
_MARGIN = 30.0


class PostponedJob(NamedTuple):
    """A job that has been held back or failing since `since`, and is due at `until`. The times are the store's."""

    id: str
    name: str
    is_retry: bool
    since: float
    until: float


class PostponedSample:
    """Keeps the jobs of each name that have been postponed for longest, as one supervisor has seen them."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._groups: dict[tuple[str, str, bool], list[PostponedJob]] = {}

    def add(self, attempts: Iterable[EndedAttempt]) -> list[Note]:
        """Update the sample, and return the note to write if any of the attempts postponed its job."""
        now = 0.0
        for ended in attempts:
            if ended.postponed is not None:
                job = PostponedJob(*ended[:2], ended.outcome == RETRIED, *ended.postponed)
                now = ended.started
                group = self._groups.setdefault((ended.queue, job.name, job.is_retry), [])
                others = [other for other in group if other.id != job.id and other.until + _MARGIN > now]
                group[:] = sorted([*others, job], key=lambda each: each.since)[:_PER_NAME]
        if not now:
            return []
        self._groups = {key: jobs for key, jobs in self._groups.items() if _expiry(jobs) > now}
        jobs = sorted((job for group in self._groups.values() for job in group), key=lambda each: each.since)
        return [Note(POSTPONED_JOBS.name, self._source, json.dumps(jobs[:_MAX_JOBS]), _expiry(jobs) - now)]


def read_postponed(notes: NoteAccess, *, now: float) -> Iterator[PostponedJob]:
    """Yield the sampled jobs of all supervisors. A job may have run or been removed since."""
    for note in notes.newest(POSTPONED_JOBS, limit=READ_SAMPLES):
        with suppress(ValueError, TypeError):  # written by a different release
            jobs = [PostponedJob(*row[:5]) for row in json.loads(note.text)]
            yield from (job for job in jobs if job.until + _MARGIN > now)


def _expiry(jobs: Iterable[PostponedJob]) -> float:
    return max(job.until for job in jobs) + _MARGIN
