"""A sample of recently finished jobs. Many jobs share one note, which keeps recording cheap."""

from __future__ import annotations

import heapq
import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from operator import attrgetter

from ... import clock
from ...driver import Driver
from ...driver.envelope import At
from ...driver.notes import LONGEST_NOTE, Note
from ...driver.operator_capabilities import RemembersEnds
from ...driver.stored import StoredNote
from ...execution.attempt_log import DONE, SKIPPED, EndedAttempt
from .kinds import FINISHED_BODIES, FINISHED_JOBS, NoteAccess

MAX_FINISHED = 10_000
"""The maximum number of finished jobs per connection, across all supervisors."""


_JOBS_PER_NOTE = 150
_SECONDS_PER_NOTE = 60.0

# Page sizes, in notes.
_PAGE_SIZE = 20
_BODY_PAGE_SIZE = 100

# Tolerance between the timestamps of a job and its body, in seconds.
_ROUNDING = 0.001

# Ends the row of a job that expired. Earlier releases ignore it, and read the job as skipped.
_EXPIRED = "expired"


@dataclass(frozen=True, slots=True)
class EndedJob:
    """A job that finished without an error. `outcome` is "done" or "skipped".

    Timestamps use the store's clock; `due_at` is 0 if unknown. `host` and `seconds` describe the last attempt.
    `earlier_seconds` is the run time of the attempts that it resumed.
    """

    id: str
    name: str
    queue: str
    outcome: str
    attempts: int
    due_at: float
    started_at: float
    seconds: float
    host: str
    earlier_seconds: float = 0.0
    has_expired: bool = False

    @property
    def label(self) -> str:
        """The outcome to display: "succeeded", "skipped" or "expired"."""
        if self.has_expired:
            return _EXPIRED
        return "succeeded" if self.outcome == DONE else self.outcome

    @property
    def run_seconds(self) -> float:
        """The job's total run time."""
        return self.earlier_seconds + self.seconds

    @property
    def ended_at(self) -> float:
        """When the last attempt ended."""
        return self.started_at + self.seconds

    @property
    def waited(self) -> float | None:
        """The queue latency of the last attempt in seconds, or None if unknown."""
        return max(0.0, self.started_at - self.due_at) if self.due_at else None


class FinishedNotes:
    """Samples one supervisor's finished jobs and packs them into notes.

    A token bucket holds `max_jobs / 2` jobs and refills over `keep` seconds, so at most `max_jobs` are ever stored.
    """

    def __init__(self, source: str, *, host: str, keep: float, keep_fields: bool = False) -> None:
        self._source = source
        self._host = host
        self._keep = keep
        self._keep_fields = keep_fields
        self._number = 0
        # The JSON fragments of the current note, and the number of jobs in it.
        self._parts: list[str] = []
        self._size = 0
        self._first = self._last = 0.0
        self.max_jobs = MAX_FINISHED
        self._tokens = self.max_jobs / 2
        self._refilled_at = clock.monotonic()
        # Jobs per name in the current note.
        self._names: Counter[str] = Counter()

    def add(self, attempts: Iterable[EndedAttempt]) -> list[Note]:
        """Record the attempts that finished their jobs, and return the notes to write."""
        now = clock.monotonic()
        refill = (now - self._refilled_at) * self.max_jobs / 2 / self._keep
        self._tokens = min(self._tokens + refill, self.max_jobs / 2)
        self._refilled_at = now
        if self._tokens < 1:
            return []
        finished = [ended for ended in attempts if ended.outcome in (DONE, SKIPPED)]
        chosen = sample_jobs(finished, int(self._tokens), self._names)
        self._tokens -= len(chosen)
        notes: list[Note] = []
        while chosen:
            count = self._add(chosen)
            notes.append(self._note())
            notes += self._bodies(chosen[:count])
            chosen = chosen[count:]
        return notes

    @property
    def _key(self) -> str:
        return f"{self._source}:{self._number}"

    def _add(self, chosen: Sequence[EndedAttempt]) -> int:
        """Add as many jobs as fit, and return the count. Starts a new note if the current note is full or too old."""
        first = _ended_at(chosen[0])
        if self._size >= _JOBS_PER_NOTE or (self._size and first - self._first > _SECONDS_PER_NOTE):
            self._number = self._number + 1
            self._size = 0
            self._parts.clear()
            self._names.clear()
        if not self._size:
            self._first = self._last = first
        fitting = chosen[: _JOBS_PER_NOTE - self._size]
        self._size += len(fitting)
        self._last = max(self._last, *map(_ended_at, fitting))
        self._names.update(ended.name for ended in fitting)
        # Use integers, because formatting floats would dominate the cost.
        rows = [
            (*ended[:5], int(ended.due * 1e6), int(ended.started * 1e6), int(ended.seconds * 1e6))
            + ((int(ended.earlier_seconds * 1e6),) if ended.earlier_seconds else ())
            + ((_EXPIRED,) if ended.has_expired else ())
            for ended in fitting
        ]
        self._parts.append(json.dumps(rows)[1:-1])
        return len(fitting)

    def _note(self) -> Note:
        text = f'{{"host": {json.dumps(self._host)}, "jobs": [{", ".join(self._parts)}]}}'
        return Note(FINISHED_JOBS.name, self._key, text, self._keep, At(self._last))

    def _bodies(self, chosen: Sequence[EndedAttempt]) -> Iterator[Note]:
        for ended in chosen if self._keep_fields else ():
            if ended.body and len(text := json.dumps(ended.body)) <= LONGEST_NOTE:
                yield Note(FINISHED_BODIES.name, ended.id, text, self._keep, At(_ended_at(ended)))


_SECONDS = attrgetter("seconds")


def _ended_at(ended: EndedAttempt) -> float:
    return ended.started + ended.seconds


def sample_jobs(finished: Sequence[EndedAttempt], limit: int, known: Counter[str]) -> Sequence[EndedAttempt]:
    """Return up to `limit` jobs, preferring the slowest job of each name and the names that are rare in `known`."""
    if len(finished) <= limit:
        return finished
    by_name: defaultdict[str, list[EndedAttempt]] = defaultdict(list)
    for ended in finished:
        by_name[ended.name].append(ended)
    ranked = [
        (known[name] + rank, -ended.seconds, ended.id, ended)
        for name, attempts in by_name.items()
        for rank, ended in enumerate(heapq.nlargest(limit, attempts, key=_SECONDS))
    ]
    return [ended for *_, ended in heapq.nsmallest(limit, ranked)]


def finished_jobs(driver: Driver, *, queue: str | None = None, after: EndedJob | None = None) -> Iterator[EndedJob]:
    """Yield finished jobs lazily, newest first. `after` is the last job of the previous page."""
    waiting: list[tuple[float, str, EndedJob]] = []
    # A note's timestamp is the end time of its last job.
    before = None if after is None else (after.ended_at + _SECONDS_PER_NOTE + 1.0, "")
    for note in NoteAccess(driver).scan(FINISHED_JOBS, page_size=_PAGE_SIZE, before=before):
        # All jobs in this note and the remaining notes finished at or before `note.at`.
        while waiting and -waiting[0][0] >= note.at:
            yield heapq.heappop(waiting)[-1]
        for job in _parse(note):
            is_later = after is None or _order(job) > _order(after)
            if is_later and queue in (None, job.queue):
                heapq.heappush(waiting, (*_order(job), job))
    while waiting:
        yield heapq.heappop(waiting)[-1]


def _order(job: EndedJob) -> tuple[float, str]:
    return -job.ended_at, job.id


def find_finished(driver: Driver, job_id: str, *, ended_at: float | None = None) -> EndedJob | None:
    """Return the finished job with this id, if it is retained. `ended_at` limits the search to nearby notes."""
    before = None if ended_at is None else (ended_at + _SECONDS_PER_NOTE + 1.0, "")
    notes: Iterable[StoredNote] = NoteAccess(driver).scan(FINISHED_JOBS, page_size=_PAGE_SIZE, before=before)
    if ended_at is not None:
        notes = takewhile(lambda note: note.at > ended_at - _SECONDS_PER_NOTE, notes)
    found = (job for note in notes if job_id in note.text for job in _parse(note) if job.id == job_id)
    return next(found, None)


def ended_at(driver: Driver, job_id: str) -> float | None:
    """Return when a job ended, or None if the store no longer remembers its id."""
    return driver.ended_at(job_id) if isinstance(driver, RemembersEnds) else None


def finished_body(driver: Driver, job_id: str) -> str | None:
    """Return the signed body of a finished job, if `keep_fields` is enabled for the connection."""
    note = NoteAccess(driver).find(FINISHED_BODIES, job_id)
    return None if note is None else str(json.loads(note.text))


class FinishedBodies:
    """Streams the signed bodies of finished jobs. Jobs must be looked up newest first."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._notes: Iterator[StoredNote] | None = None
        self._read_until = float("inf")
        # Prefetched bodies, newest first.
        self._bodies: dict[str, StoredNote] = {}

    def of(self, job: EndedJob) -> str:
        """Return the job's body, or an empty string."""
        if self._notes is None:
            before = job.ended_at + _ROUNDING, ""
            self._notes = NoteAccess(self._driver).scan(FINISHED_BODIES, page_size=_BODY_PAGE_SIZE, before=before)
        while self._read_until >= job.ended_at - _ROUNDING:
            if (note := next(self._notes, None)) is None:
                break
            self._bodies[note.key], self._read_until = note, note.at
        found = self._bodies.get(job.id)
        while self._bodies and (first := next(iter(self._bodies.values()))).at > job.ended_at + _ROUNDING:
            del self._bodies[first.key]
        return "" if found is None else str(json.loads(found.text))


def _parse(note: StoredNote) -> Iterator[EndedJob]:
    """Yield a note's jobs, or nothing if its format is unknown."""
    try:
        document = json.loads(note.text)
        for job_id, name, queue, outcome, attempts, *microseconds in document["jobs"]:
            due, start, seconds, *more = (
                number / 1e6 for number in microseconds[:4] if isinstance(number, int | float)
            )
            host = document["host"]
            has_expired = _EXPIRED in microseconds
            yield EndedJob(
                id=job_id,
                name=name,
                queue=queue,
                outcome=outcome,
                attempts=attempts,
                due_at=due,
                started_at=start,
                seconds=seconds,
                host=host,
                earlier_seconds=sum(more),
                has_expired=has_expired,
            )
    except (ValueError, KeyError, TypeError):
        return
