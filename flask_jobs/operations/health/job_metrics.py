"""Throughput, failure rate, wait time and run time by job name, from the stored statistics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .. import documents
from ..notes.kinds import NoteAccess
from ..notes.stats import HOUR, MINUTE, JobStats, Row, read_rows, sum_rows


@dataclass(frozen=True, slots=True)
class Period:
    """A time range of `count` intervals of `step` seconds. The last interval is the current one."""

    label: str
    step: float
    count: int


PERIODS = {
    "1h": Period("Last hour", MINUTE, 60),
    "1d": Period("Last day", HOUR, 24),
    "2w": Period("Last two weeks", 6 * HOUR, 56),
}

Measures = dict[str, Any]


def read_job_metrics(
    notes: NoteAccess, period: Period, *, now: float, name: str | None = None
) -> tuple[Mapping[str, Measures], Mapping[float, Measures]]:
    """Return the period's totals by job name, and a time series for `name` or all jobs, keyed by interval start."""
    start = (now // period.step - period.count + 1) * period.step
    by_name: defaultdict[str, list[Row]] = defaultdict(list)
    by_time: dict[float, list[Row]] = {start + index * period.step: [] for index in range(period.count)}
    for at, row in read_rows(notes, since=start, span=min(period.step, HOUR)):
        by_name[row[1]].append(row)
        if name in (None, row[1]):
            by_time[min(at, now) // period.step * period.step].append(row)
    return (
        {job: _measure(sum_rows(rows), now - start) for job, rows in by_name.items()},
        {at: _measure(sum_rows(rows), min(period.step, now - at)) for at, rows in by_time.items()},
    )


def _measure(stats: JobStats, seconds: float) -> Measures:
    per_minute = stats.ended * MINUTE / max(seconds, MINUTE)
    return {**documents.stats(stats), "per_minute": per_minute, "failure_rate": stats.failure_rate}
