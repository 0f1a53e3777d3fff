"""Records how many jobs each queue has, and computes how many arrive in a minute: dispatching counts nothing."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import astuple, dataclass, fields

from ... import clock
from ...driver import PORTION, Driver, Inspectable, KeepsNotes, StoresFailedJobs
from ...operator_capabilities import MeasuresQueues
from ...pushes import LONGEST_NOTE
from ...stored import Levels, Sizes, StoredNote
from .heartbeats import SupervisorReport
from .notes import QUEUE_SIZES, NoteStore
from .stats import MINUTE, Stats, read_stats, sum_stats

COUNTED = 10_000
"""How many jobs of a state are counted for a command or a page. Beyond that the last level is shown.

Several queues share this number.
"""

_FEWEST_COUNTED = 100

_EVERY_JOB = 2**31 - 1

# For how many seconds a noted level is shown instead of counting again.
_TRUSTED_FOR = 120.0


# In place of a queue, the levels have the number of failed jobs under this name, if these are more than `COUNTED`.
_FAILED = ""


# Seconds between two levels, or so many times what counting took.
_COUNT_EVERY, _TIMES_ITS_COST = 28.0, 50.0

_MOST_QUEUES = 500

# The minutes over which rates are averaged.
_RATE_MINUTES = 5

# Supervisors write their stats every ten seconds, so that less time says nothing.
_SHORTEST = 10.0

# In less than a minute fewer jobs than this say nothing about the rest of the minute.
_FEWEST_JOBS = 10


@dataclass(frozen=True, slots=True)
class QueueRates:
    """How many jobs have come into a queue and have ended in each of the last minutes, on average.

    `added` is None as long as the levels of earlier minutes are unknown.
    """

    ended: float = 0.0
    added: float | None = None


class QueueSizeRecorder:
    """Notes the levels of all queues each time it is called, unless counting them took too long for that."""

    def __init__(self, driver: Inspectable) -> None:
        self._driver = driver
        self._due = clock.monotonic()

    def __call__(self) -> None:
        driver, began = self._driver, clock.monotonic()
        if began < self._due or not isinstance(driver, KeepsNotes):
            return
        levels = {queue: astuple(driver.size(queue)) for queue in driver.queues()[:_MOST_QUEUES]}
        failed = driver.count_failed() if isinstance(driver, StoresFailedJobs) else 0
        self._due = began + max(_COUNT_EVERY, _TIMES_ITS_COST * (clock.monotonic() - began))
        text = json.dumps(levels if failed <= COUNTED else {**levels, _FAILED: [failed]})
        if len(text) <= LONGEST_NOTE:
            # The last level of each minute stays.
            driver.write_notes([QUEUE_SIZES.note(f"{clock.now() // MINUTE:.0f}", text)])


def read_queue_sizes(source: Driver | NoteStore, *, since: float) -> Mapping[float, Mapping[str, Sizes]]:
    """Return how many jobs each queue had, by the instant at which they were counted. The latest one comes first."""
    return {note.at: _parse(note) for note in NoteStore.of(source).newest(QUEUE_SIZES, since=since, limit=PORTION)}


def last_counted(source: Driver | NoteStore) -> float | None:
    """Return when a supervisor has counted the queues last; None if that is long ago, because none does it any more."""
    latest = next(iter(NoteStore.of(source).newest(QUEUE_SIZES, limit=1)), None)
    return None if latest is None or latest.age > 2 * _COUNT_EVERY else latest.at


def read_rates(
    driver: Driver,
    *,
    now: float,
    supervisors: Sequence[SupervisorReport] = (),
    minutes: Mapping[float, Stats] | None = None,
    levels: Mapping[float, Mapping[str, Sizes]] | None = None,
) -> Mapping[str, QueueRates]:
    """Return the rates of the queues that have had jobs in the last minutes. `now` is the store's time.

    The time before the first of the `supervisors` was started does not count, unless there were others.

    `minutes` has the stats of the last ten minutes, and `levels` is the answer of `recent_queue_sizes`, if the caller has
    read them already.
    """
    first = _first_of_rates(now)
    minutes = read_stats(driver, since=first) if minutes is None else minutes
    recent = {begins: stats for begins, stats in minutes.items() if begins >= first}
    levels = recent_queue_sizes(driver, now=now) if levels is None else levels
    started = min((now - report.started_ago for report in supervisors), default=first)
    earlier = [begins for begins in recent if begins + MINUTE <= started]
    seconds = now - max(first, min([started, *earlier]))
    return rates(sum_stats(recent.values()), levels, seconds=max(seconds, _SHORTEST))


def recent_queue_sizes(source: Driver | NoteStore, *, now: float) -> Mapping[float, Mapping[str, Sizes]]:
    """Read the levels of the minutes over which rates are averaged."""
    return read_queue_sizes(source, since=_first_of_rates(now))


def _first_of_rates(now: float) -> float:
    return (now // MINUTE - _RATE_MINUTES) * MINUTE


def rates(stats: Stats, levels: Mapping[float, Mapping[str, Sizes]], *, seconds: float) -> dict[str, QueueRates]:
    """Reckon what has come into each queue from what has ended within these seconds, and how its level has changed."""
    instants = sorted(levels)
    first, last = (levels[instants[0]], levels[instants[-1]]) if instants else ({}, {})
    minutes = (instants[-1] - instants[0]) / MINUTE if instants else 0.0
    found = {}
    for queue in sorted({*first, *last, *(queue for queue, _, _ in stats)} - {_FAILED}):
        count = stats.total(queue=queue).ended
        ended = count * MINUTE / (seconds if count >= _FEWEST_JOBS else max(seconds, MINUTE))
        grown = _total(last.get(queue)) - _total(first.get(queue))
        found[queue] = QueueRates(ended, max(0.0, ended + grown / minutes) if minutes >= 1.0 else None)
    return found


def measure_queues(
    driver: Inspectable, queues: Collection[str], noted: Mapping[float, Mapping[str, Sizes]] | None = None
) -> Mapping[str, Levels | None]:
    """Return how full and how late each queue is, in a time that does not grow with the queues.

    Of a queue with many jobs this is the last level that was noted. If there is none, or the queue was short then,
    all its jobs are counted. None if the driver cannot measure queues. `noted` is the answer of `recent_queue_sizes`, if the
    caller has read it already.
    """
    if not isinstance(driver, MeasuresQueues):
        return dict.fromkeys(queues)
    upto = max(min(COUNTED, _FEWEST_COUNTED), COUNTED // max(len(queues), 1))
    found = dict(driver.levels_of(queues, upto=upto))
    long = [] if driver.counts_all else [queue for queue in found if max(astuple(found[queue].sizes)) >= upto]
    if long:
        last = _last_recorded(driver, noted)
        sizes = {queue: _complete(found[queue].sizes, last.get(queue, Sizes()), upto) for queue in long}
        found |= {queue: Levels(size, found[queue].oldest) for queue, size in sizes.items() if size is not None}
        if unknown := [queue for queue in long if sizes[queue] is None]:
            found |= driver.levels_of(unknown, upto=_EVERY_JOB)
    return found


def _complete(counted: Sizes, noted: Sizes, upto: int) -> Sizes | None:
    """Raise the counts that stopped at `upto` to the noted ones. None if one of those is evidently outdated."""
    pairs = list(zip(astuple(counted), astuple(noted), strict=True))
    if any(before < upto <= now for now, before in pairs):
        return None
    return Sizes(*(now if now < upto else max(now, before) for now, before in pairs))


def count_failed(
    driver: StoresFailedJobs,
    levels: Mapping[float, Mapping[str, Sizes]] | None = None,
    *,
    queue: str | None = None,
) -> int:
    """Return how many failed jobs there are, of one queue or of all. Of very many this is the last noted number.

    `levels` is the answer of `recent_queue_sizes`, if the caller has read it already.
    """
    noted = None if queue is not None else _last_recorded(driver, levels).get(_FAILED)
    return driver.count_failed(queue=queue) if noted is None else noted.ready


def _last_recorded(driver: Driver, levels: Mapping[float, Mapping[str, Sizes]] | None) -> Mapping[str, Sizes]:
    """Return the latest levels, unless they are too old."""
    since = clock.now() - _TRUSTED_FOR
    found = read_queue_sizes(driver, since=since) if levels is None else levels
    return next((noted for at, noted in found.items() if at >= since), {})


def _total(sizes: Sizes | None) -> int:
    return 0 if sizes is None else sizes.ready + sizes.delayed + sizes.reserved + sizes.waiting


def _parse(note: StoredNote) -> Mapping[str, Sizes]:
    known = len(fields(Sizes))
    try:
        return {str(queue): Sizes(*map(int, counts[:known])) for queue, counts in json.loads(note.text).items()}
    except (ValueError, TypeError, AttributeError):  # written by another release
        return {}
