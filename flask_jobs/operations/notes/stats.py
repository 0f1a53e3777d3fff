"""Job statistics: outcome counts, wait times and run times.

Each supervisor writes its raw statistics every ten seconds. The leader rolls them up by minute and by hour, so the cost
of reading them does not depend on the number of supervisors.
"""

from __future__ import annotations

import json
import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from operator import mul
from typing import Any

from ...driver import PORTION, Driver, KeepsNotes
from ...driver.envelope import At
from ...driver.notes import LONGEST_NOTE, Note
from ...driver.stored import StoredNote
from ...execution.attempt_log import DONE, FAILED, RETRIED, SKIPPED, EndedAttempt
from .kinds import HOUR_STATS, MINUTE_STATS, RAW_STATS, NoteAccess, NoteKind

BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 1_800.0, 7_200.0)
"""Upper bounds of the histogram buckets, in seconds. A final bucket holds the overflow."""

OTHERS = "others"
"""The placeholder queue and job name used once there are more than `MAX_JOBS` distinct pairs."""

MAX_JOBS = 200

_MAX_CAUSES = 200

MINUTE = 60.0
HOUR = 3_600.0

Row = Sequence[Any]
"""A stored `JobStats`: queue, name, outcomes, wait buckets and sum, run buckets and sum, longest wait and run.

The number of expired jobs follows, unless it is 0.
"""

_ROLLUPS = {MINUTE: MINUTE_STATS, HOUR: HOUR_STATS}

# Each total lists the raw notes it last merged, so an interrupted roll-up is safe to repeat. This caps the list.
_ROLLUP_CHUNK = 300

# Skipped and released attempts do not reflect how long a job takes.
_TIMED = {DONE, FAILED, RETRIED}


@dataclass(slots=True)
class Histogram:
    """The number of values in each bucket of `BOUNDS`, with their sum and maximum in seconds.

    `longest` is infinite if some values were recorded by an earlier release, which did not track the maximum.
    """

    counts: list[int] = field(default_factory=lambda: [0] * (len(BOUNDS) + 1))
    seconds: float = 0.0
    longest: float = 0.0

    @property
    def total(self) -> int:
        """The number of values."""
        return sum(self.counts)

    def add(self, seconds: float) -> None:
        """Count a value."""
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds
        self.longest = max(self.longest, seconds)

    def merge(self, other: Histogram) -> None:
        """Add the values of another histogram."""
        self.counts = [mine + others for mine, others in zip(self.counts, other.counts, strict=True)]
        self.seconds += other.seconds
        self.longest = max(self.longest, other.longest)

    def quantile(self, share: float) -> float | None:
        """Estimate a quantile in seconds by interpolation. Return None if there are no values."""
        # The values in a bucket cannot exceed its lower bound by more than the combined excess of all values.
        excess = self.seconds - sum(map(mul, self.counts, (0.0, *BOUNDS)))
        rank = math.ceil(share * self.total)
        low = 0.0
        for count, bound in zip(self.counts, (*BOUNDS, math.inf), strict=True):
            if 0 < rank <= count:
                if math.isinf(width := min(bound, self.longest) - low):
                    return low
                return low + min(width * rank / count, excess / (count - rank + 1) if excess > 0 else width)
            rank = rank - count
            low = bound
        return None


@dataclass(slots=True)
class JobStats:
    """Statistics for one job name in one queue. `attempt_log` defines the `outcomes`.

    `expired` is the number of skipped jobs that are known to have expired. Earlier releases do not record it.
    """

    outcomes: Counter[str] = field(default_factory=Counter)
    waits: Histogram = field(default_factory=Histogram)
    runs: Histogram = field(default_factory=Histogram)
    expired: int = 0

    @property
    def ended(self) -> int:
        """The number of jobs that left the queue permanently."""
        return sum(self.outcomes[outcome] for outcome in (DONE, SKIPPED, FAILED))

    @property
    def errors(self) -> int:
        """The number of failed attempts, whether retried or not."""
        return self.outcomes[FAILED] + self.outcomes[RETRIED]

    @property
    def failure_rate(self) -> float | None:
        """The fraction of attempts that failed, excluding skipped and released attempts. None if there were none."""
        attempts = self.errors + self.outcomes[DONE]
        return self.errors / attempts if attempts else None

    def merge(self, other: JobStats) -> None:
        """Add the statistics in `other` to this instance."""
        self.outcomes.update(other.outcomes)
        self.waits.merge(other.waits)
        self.runs.merge(other.runs)
        self.expired += other.expired


class Stats:
    """Statistics by queue and job name.

    `causes` counts permanent failures by cause. `lost` counts attempts dropped because the supervisor fell behind.
    """

    def __init__(self) -> None:
        self.lost = 0
        self.causes: Counter[str] = Counter()
        self._jobs: dict[tuple[str, str], JobStats] = {}

    def __iter__(self) -> Iterator[tuple[str, str, JobStats]]:
        """Yield ``(queue, name, stats)`` tuples."""
        return iter([(queue, name, stats) for (queue, name), stats in list(self._jobs.items())])

    def add(self, attempts: Iterable[EndedAttempt]) -> None:
        """Add these attempts to the statistics."""
        last = None
        outcomes = Counter[str]()
        waits = Histogram()
        runs = Histogram()
        # Inlined, because the supervisor runs this for every job.
        for _, name, queue, outcome, _, due, started, seconds, cause, _, earlier, _, has_expired in attempts:
            if last != (queue, name):
                last = (queue, name)
                stats = self._at(queue, name)
                outcomes = stats.outcomes
                waits = stats.waits
                runs = stats.runs
            outcomes[outcome] += 1
            if outcome in _TIMED:
                seconds += earlier  # a resumed job's run time is its total
                runs.counts[bisect_left(BOUNDS, seconds)] += 1
                runs.seconds += seconds
                if seconds > runs.longest:
                    runs.longest = seconds
                if due and started > due:
                    waits.counts[bisect_left(BOUNDS, started - due)] += 1
                    waits.seconds += started - due
                    if started - due > waits.longest:
                        waits.longest = started - due
                elif due:
                    waits.counts[0] += 1
            elif has_expired:
                self._at(queue, name).expired += 1
            if cause:
                self.causes[cause] += 1

    def merge(self, other: Stats) -> None:
        """Add the statistics in `other` to this instance."""
        self.lost += other.lost
        self.causes.update(other.causes)
        for queue, name, stats in other:
            self._at(queue, name).merge(stats)

    def total(self, *, queue: str | None = None, name: str | None = None) -> JobStats:
        """Return the sum for a queue, a job name, both, or all jobs."""
        total = JobStats()
        for its_queue, its_name, stats in self:
            if queue in (None, its_queue) and name in (None, its_name):
                total.merge(stats)
        return total

    def text(self, *sources: str) -> str:
        """Serialize to JSON. If the result is too long for a note, the least frequent jobs are merged into `OTHERS`.

        `sources` are the keys of the raw notes that these statistics include.
        """
        rows = sorted(self, key=lambda row: -row[2].outcomes.total())
        max_rows = len(rows)
        more = {
            **({"lost": self.lost} if self.lost else {}),
            **({"causes": dict(self.causes.most_common(_MAX_CAUSES))} if self.causes else {}),
            **({"sources": sources} if sources else {}),
        }
        while len(text := json.dumps({"jobs": _rows(rows, max_rows), **more})) > LONGEST_NOTE and max_rows:
            max_rows //= 2
        return text

    def _at(self, queue: str, name: str) -> JobStats:
        found = self._jobs.get((queue, name))
        if found is None:
            if len(self._jobs) >= MAX_JOBS:
                queue = queue if len(self._jobs) < 2 * MAX_JOBS else OTHERS
                name = OTHERS
            found = self._jobs.setdefault((queue, name), JobStats())
        return found


def _rows(rows: Sequence[tuple[str, str, JobStats]], max_rows: int) -> list[list[Any]]:
    kept = [*rows[:max_rows]]
    if rest := rows[max_rows:]:
        others = JobStats()
        for _, _, stats in rest:
            others.merge(stats)
        kept.append((OTHERS, OTHERS, others))
    return [
        [
            queue,
            name,
            stats.outcomes,
            _trimmed(stats.waits.counts),
            round(stats.waits.seconds, 3),
            _trimmed(stats.runs.counts),
            round(stats.runs.seconds, 3),
            *(None if math.isinf(each.longest) else round(each.longest, 6) for each in (stats.waits, stats.runs)),
            *([stats.expired] if stats.expired else []),
        ]
        for queue, name, stats in kept
    ]


def _trimmed(counts: Sequence[int]) -> Sequence[int]:
    used = max((position for position, count in enumerate(counts, start=1) if count), default=0)
    return counts[:used]


def _parse(note: StoredNote) -> tuple[Stats, list[str]]:
    """Return a note's statistics and sources. Both are empty if its format is unknown."""
    stats = Stats()
    try:
        document = json.loads(note.text)
        for row in document["jobs"]:
            stats._at(row[0], row[1]).merge(_load_row(*row[2:9], expired=_count_expired(row)))
        stats.lost = int(document.get("lost", 0))
        stats.causes.update(document.get("causes", {}))
        return stats, list(document.get("sources", ()))
    except (ValueError, KeyError, TypeError, AttributeError):
        return Stats(), []


def _count_expired(row: Row) -> int:
    count = row[9] if len(row) > 9 else 0
    return count if isinstance(count, int) else 0


def _load_row(outcomes: Mapping[str, int], *numbers: Any, expired: int) -> JobStats:
    """Parse the columns that follow the queue and job name. Rows from earlier releases lack the two maximums."""
    waits = _histogram(*numbers[:2], *numbers[4:5])
    runs = _histogram(*numbers[2:4], *numbers[5:])
    return JobStats(Counter(outcomes), waits, runs, expired)


def _histogram(counts: Sequence[int], seconds: float, longest: float | None = None) -> Histogram:
    padded = [*counts, *[0] * (len(BOUNDS) + 1 - len(counts))]
    return Histogram(padded, seconds, math.inf if longest is None else longest)


def raw_note(key: str, minute: float, stats: Stats) -> Note:
    """Return a note with one supervisor's statistics for part of a minute. `key` must be unique."""
    return RAW_STATS.note(key, stats.text(), At(minute))


def roll_up(driver: KeepsNotes) -> None:
    """Merge raw statistics into the minute and hour totals. Only the leader calls it."""
    while rows := driver.notes(RAW_STATS.name, limit=_ROLLUP_CHUNK):
        driver.write_notes([note for span in _ROLLUPS for note in _rolled_up(driver, rows, span)])
        driver.delete_notes(RAW_STATS.name, [note.key for note in rows])
        if len(rows) < _ROLLUP_CHUNK:
            return


def _rolled_up(driver: KeepsNotes, rows: Sequence[StoredNote], span: float) -> Iterator[Note]:
    """Yield the updated totals at this resolution."""
    stats = _read(NoteAccess(driver), span, since=min(note.at for note in rows), rows=rows)
    sources: defaultdict[float, list[str]] = defaultdict(list)
    for note in rows:
        sources[note.at // span * span].append(note.key)
    for begins, keys in sources.items():
        yield _ROLLUPS[span].note(f"{begins:.0f}", stats[begins].text(*keys), At(begins))


def prefetch_limits(span: float, count: int) -> Mapping[NoteKind, int]:
    """Return the `NoteAccess` prefetch limits that cover the last `count` minutes or hours."""
    return {RAW_STATS: PORTION, _ROLLUPS[span]: count + 1}


def read_stats(source: Driver | NoteAccess, *, since: float, span: float = MINUTE) -> Mapping[float, Stats]:
    """Return the statistics of all supervisors, keyed by the start of each minute or hour from `since` on."""
    reader = NoteAccess.of(source)
    # Read raw notes first, so that a concurrent roll-up cannot hide them.
    rows = reader.newest(RAW_STATS, since=since // span * span, limit=PORTION)
    return _read(reader, span, since=since, rows=rows)


def _read(reader: NoteAccess, span: float, *, since: float, rows: Sequence[StoredNote]) -> dict[float, Stats]:
    """Read the totals at this resolution, plus the raw notes not yet rolled up."""
    notes = reader.newest(_ROLLUPS[span], since=since // span * span, limit=PORTION)
    sums = {note.at: _parse(note) for note in notes}
    for note in rows:
        stats, contained = sums.setdefault(note.at // span * span, (Stats(), []))
        if note.key not in contained:
            stats.merge(_parse(note)[0])
    return {begins: sums[begins][0] for begins in sorted(sums)}


def read_rows(reader: NoteAccess, *, since: float, span: float) -> Iterator[tuple[float, Row]]:
    """Yield the stored rows that `read_stats` is based on, with their timestamps. Add them up with `sum_rows`."""
    raw = reader.newest(RAW_STATS, since=since, limit=PORTION)
    rolled_up = set()
    for note in (*reader.newest(_ROLLUPS[span], since=since, limit=PORTION), *raw):
        with suppress(ValueError, KeyError, TypeError, AttributeError):  # an unknown format
            document = json.loads(note.text)
            rolled_up.update(document.get("sources", ()))
            if note.key not in rolled_up:
                yield from ((note.at, row) for row in document["jobs"] if len(row) >= 7)


def sum_rows(rows: Sequence[Row]) -> JobStats:
    """Add up stored rows column by column, which is several times faster than merging them one by one."""
    if not rows:
        return JobStats()
    _, _, outcomes, waits, waited, runs, ran, *longest = zip_longest(*rows)
    return _load_row(
        {outcome: sum(each.get(outcome, 0) for each in outcomes) for outcome in set().union(*outcomes)},
        [*map(sum, zip_longest(*waits, fillvalue=0))],
        sum(waited),
        [*map(sum, zip_longest(*runs, fillvalue=0))],
        sum(ran),
        *(None if None in column else max(column) for column in longest[:2]),
        expired=sum(map(_count_expired, rows)),
    )


def sum_stats(stats: Iterable[Stats]) -> Stats:
    """Merge statistics into one total."""
    total = Stats()
    for each in stats:
        total.merge(each)
    return total
