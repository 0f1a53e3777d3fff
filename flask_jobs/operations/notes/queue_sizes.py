"""Snapshots of queue sizes. Arrival rates are derived from them, so dispatching does not have to count jobs."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import astuple, dataclass, field, fields, replace

from ... import clock
from ...driver import PORTION, Driver, Inspectable, KeepsNotes, StoresFailedJobs
from ...driver.notes import LONGEST_NOTE
from ...driver.operator_capabilities import MeasuresQueues
from ...driver.stored import Levels, Sizes, StoredNote
from .heartbeats import SupervisorReport
from .kinds import QUEUE_SIZES, NoteAccess
from .stats import MINUTE, Stats, read_stats, sum_stats

COUNTED = 10_000
"""How many jobs per state the CLI or dashboard counts across queues. Longer queues use the latest snapshot."""

_MIN_COUNTED = 100

_NO_LIMIT = 2**31 - 1

# Maximum age of a usable snapshot, in seconds.
_MAX_SNAPSHOT_AGE = 120.0


# The pseudo-queue under which a snapshot stores the number of failed jobs, if it exceeds `COUNTED`.
_FAILED = ""


# The snapshot interval in seconds. If this multiple of the counting time is longer, it is used instead.
_SNAPSHOT_INTERVAL = 28.0
_COST_MULTIPLIER = 50.0

_MAX_QUEUES = 500

# The minutes over which rates are averaged.
_RATE_MINUTES = 5

# Statistics are written every ten seconds, so shorter periods are meaningless.
_MIN_PERIOD = 10.0

_TREND_SECONDS = 150.0

# Fewer jobs than this are not extrapolated to a full minute.
_MIN_JOBS = 10


@dataclass(frozen=True, slots=True)
class QueueRates:
    """Average jobs per minute that left and entered a queue. `added` is None until there are enough snapshots.

    `trend` is the change in ready jobs per minute, over the last minute or two only.
    """

    ended: float = 0.0
    added: float | None = None
    trend: float | None = field(default=None, compare=False)


class QueueSizeRecorder:
    """Takes snapshots of all queue sizes, less often if counting is slow."""

    def __init__(self, driver: Inspectable) -> None:
        self._driver = driver
        self._due = clock.monotonic()
        self.failed: int | None = None
        """The number of failed jobs at the last snapshot."""

    def __call__(self) -> None:
        driver = self._driver
        began = clock.monotonic()
        if began < self._due or not isinstance(driver, KeepsNotes):
            return
        snapshots = {queue: astuple(driver.size(queue)) for queue in driver.queues()[:_MAX_QUEUES]}
        self.failed = failed = driver.count_failed() if isinstance(driver, StoresFailedJobs) else 0
        self._due = began + max(_SNAPSHOT_INTERVAL, _COST_MULTIPLIER * (clock.monotonic() - began))
        text = json.dumps(snapshots if failed <= COUNTED else {**snapshots, _FAILED: [failed]})
        if len(text) <= LONGEST_NOTE:
            # There is one key per minute, so the last snapshot of each minute wins.
            driver.write_notes([QUEUE_SIZES.note(f"{clock.now() // MINUTE:.0f}", text)])


def read_queue_sizes(source: Driver | NoteAccess, *, since: float) -> Mapping[float, Mapping[str, Sizes]]:
    """Return the snapshots by timestamp, newest first."""
    return {note.at: _parse(note) for note in NoteAccess.of(source).newest(QUEUE_SIZES, since=since, limit=PORTION)}


def last_counted(source: Driver | NoteAccess) -> float | None:
    """Return the time of the latest snapshot, or None if it is stale."""
    latest = next(iter(NoteAccess.of(source).newest(QUEUE_SIZES, limit=1)), None)
    return None if latest is None or latest.age > 2 * _SNAPSHOT_INTERVAL else latest.at


def read_rates(
    driver: Driver,
    *,
    now: float,
    supervisors: Sequence[SupervisorReport] = (),
    minutes: Mapping[float, Stats] | None = None,
    snapshots: Mapping[float, Mapping[str, Sizes]] | None = None,
    backlogs: Mapping[str, tuple[int, float]] | None = None,
) -> Mapping[str, QueueRates]:
    """Return the rates of recently active queues, excluding the time before any supervisor ran.

    `now` is the store's time. Pass the per-minute statistics and the snapshots if they are already loaded.
    `backlogs` holds the ready jobs and the latency of the queues whose trend is wanted.
    """
    first = _rate_window_start(now)
    minutes = read_stats(driver, since=first) if minutes is None else minutes
    recent = {begins: stats for begins, stats in minutes.items() if begins >= first}
    snapshots = recent_queue_sizes(driver, now=now) if snapshots is None else snapshots
    started = min((now - report.started_ago for report in supervisors), default=first)
    earlier = [begins for begins in recent if begins + MINUTE <= started]
    seconds = now - max(first, min([started, *earlier]))
    found = rates(sum_stats(recent.values()), snapshots, seconds=max(seconds, _MIN_PERIOD))
    for queue, (ready, latency) in (backlogs or {}).items():
        if ready and queue in found:
            sizes = {at: snapshot.get(queue, Sizes()).ready for at, snapshot in snapshots.items()}
            found[queue] = replace(found[queue], trend=backlog_trend(sizes, ready=ready, latency=latency, now=now))
    return found


def recent_queue_sizes(source: Driver | NoteAccess, *, now: float) -> Mapping[float, Mapping[str, Sizes]]:
    """Read the snapshots of the period over which rates are averaged."""
    return read_queue_sizes(source, since=_rate_window_start(now))


def _rate_window_start(now: float) -> float:
    return (now // MINUTE - _RATE_MINUTES) * MINUTE


def rates(stats: Stats, snapshots: Mapping[float, Mapping[str, Sizes]], *, seconds: float) -> dict[str, QueueRates]:
    """Derive each queue's arrival rate from its throughput over `seconds` and its change in size."""
    timestamps = sorted(snapshots)
    first, last = (snapshots[timestamps[0]], snapshots[timestamps[-1]]) if timestamps else ({}, {})
    minutes = (timestamps[-1] - timestamps[0]) / MINUTE if timestamps else 0.0
    found = {}
    for queue in sorted({*first, *last, *(queue for queue, _, _ in stats)} - {_FAILED}):
        count = stats.total(queue=queue).ended
        ended = count * MINUTE / (seconds if count >= _MIN_JOBS else max(seconds, MINUTE))
        grown = _total(last.get(queue)) - _total(first.get(queue))
        added = max(0.0, ended + grown / minutes) if minutes >= 1.0 else None
        found[queue] = QueueRates(ended, added)
    return found


def backlog_trend(sizes: Mapping[float, int], *, ready: int, latency: float, now: float) -> float | None:
    """Return the change in ready jobs per minute, or None if it is unknown or its direction has just changed.

    `sizes` are earlier counts by time. Those from before the oldest job was due say nothing about this backlog.
    """
    points = sorted((at, size) for at, size in sizes.items() if at > now - min(latency, _TREND_SECONDS))
    # The size of a long queue is itself the latest snapshot.
    end = points.pop()[0] if len(points) > 1 and points[-1][1] == ready else now
    changes = [(ready - size, end - at) for at, size in points if end - at >= _MIN_PERIOD]
    # A queue that is fed as fast as it drains still fluctuates, by about the square root of its size.
    trends = [change * MINUTE / seconds if change**2 > ready else 0.0 for change, seconds in changes]
    return trends[0] if trends and min(trends) * max(trends) >= 0 and (end < now or trends[0]) else None


def measure_queues(
    driver: Inspectable, queues: Collection[str], recorded: Mapping[float, Mapping[str, Sizes]] | None = None
) -> Mapping[str, Levels | None]:
    """Return each queue's size and latency, or None if the driver cannot measure them.

    A long queue's size comes from the latest snapshot. The queue is only counted in full if the snapshot is missing or
    outdated. Pass `recent_queue_sizes()` as `recorded` if it is already loaded.
    """
    if not isinstance(driver, MeasuresQueues):
        return dict.fromkeys(queues)
    upto = max(min(COUNTED, _MIN_COUNTED), COUNTED // max(len(queues), 1))
    found = dict(driver.levels_of(queues, upto=upto))
    long = [] if driver.counts_all else [queue for queue in found if max(astuple(found[queue].sizes)) >= upto]
    if long:
        last = _last_recorded(driver, recorded)
        sizes = {queue: _complete(found[queue].sizes, last.get(queue, Sizes()), upto) for queue in long}
        found |= {queue: Levels(size, found[queue].oldest) for queue, size in sizes.items() if size is not None}
        if unknown := [queue for queue in long if sizes[queue] is None]:
            found |= driver.levels_of(unknown, upto=_NO_LIMIT)
    return found


def _complete(counted: Sizes, recorded: Sizes, upto: int) -> Sizes | None:
    """Replace counts that were capped at `upto` with the snapshot's. Return None if the snapshot is clearly stale."""
    pairs = list(zip(astuple(counted), astuple(recorded), strict=True))
    if any(before < upto <= now for now, before in pairs):
        return None
    return Sizes(*(now if now < upto else max(now, before) for now, before in pairs))


def count_failed(
    driver: StoresFailedJobs,
    snapshots: Mapping[float, Mapping[str, Sizes]] | None = None,
    *,
    queue: str | None = None,
) -> int:
    """Count the failed jobs of one queue or all queues. A very large total comes from the latest snapshot."""
    recorded = None if queue is not None else _last_recorded(driver, snapshots).get(_FAILED)
    return driver.count_failed(queue=queue) if recorded is None else recorded.ready


def _last_recorded(driver: Driver, snapshots: Mapping[float, Mapping[str, Sizes]] | None) -> Mapping[str, Sizes]:
    """Return the latest snapshot, unless it is stale."""
    since = clock.now() - _MAX_SNAPSHOT_AGE
    found = read_queue_sizes(driver, since=since) if snapshots is None else snapshots
    return next((recorded for at, recorded in found.items() if at >= since), {})


def _total(sizes: Sizes | None) -> int:
    return 0 if sizes is None else sizes.ready + sizes.delayed + sizes.reserved + sizes.waiting


def _parse(note: StoredNote) -> Mapping[str, Sizes]:
    known = len(fields(Sizes))
    try:
        return {str(queue): Sizes(*map(int, counts[:known])) for queue, counts in json.loads(note.text).items()}
    except (ValueError, TypeError, AttributeError):  # written by a different release
        return {}
