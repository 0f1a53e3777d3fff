"""The Metrics page: charts over time, and a sortable table of job names."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from flask import Response, request

from .. import clock
from ..operations.formatting import iso, short
from ..operations.health.job_metrics import PERIODS, Measures, Period, read_job_metrics
from ..operations.notes.deploys import Deploy, read_deploys
from ..operations.notes.kinds import NoteAccess, store_time
from ..operations.notes.stats import HOUR, MINUTE
from .rendering import browser_zone
from .responses import DashboardRequest

_DEPLOYS = 200

# The width of a deploy's label, as a percentage of the chart's width.
_LABEL_WIDTH = 28.0

# Maps each period to the spacing, in seconds, and the format of its time axis labels.
_TIME_AXES = {"1h": (900, "%H:%M"), "1d": (6 * 3_600, "%H:%M"), "2w": (3 * 86_400, "%d %b")}


@dataclass(frozen=True, slots=True)
class Column:
    """A column of the table. If `chart` is set, the column also gets a chart with that title."""

    label: str
    format: Callable[[float], str]
    chart: str = ""


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else "<0.001" if 0 < value < 0.001 else f"{value:.2g}"


_COLUMNS = {
    "done": Column("Succeeded", _format_number),
    "retried": Column("Retried", _format_number),
    "failed": Column("Failed", _format_number),
    "expired": Column("Expired", _format_number),
    "skipped": Column("Skipped", _format_number),
    "per_minute": Column("Jobs/min", _format_number, "Throughput (jobs/min)"),
    "failure_rate": Column("Failure rate", lambda rate: f"{_format_number(100 * rate)}%", "Failure rate (of attempts)"),
    "wait_p95": Column("Wait p95", short, "Wait time (p95)"),
    "run_p95": Column("Run p95", short, "Run time (p95)"),
}


def job_metrics(current: DashboardRequest) -> Response:
    """Show throughput, failure rate, wait time and run time, over time and by job name."""
    key = _choice("period", [*PERIODS])
    sort = _choice("sort", ["per_minute", "name", *_COLUMNS])
    order = _choice("order", ["asc", "desc"] if sort == "name" else ["desc", "asc"])
    period = PERIODS[key]
    name = request.args.get("name") or None
    notes = NoteAccess(current.driver)
    totals, series = read_job_metrics(notes, period, now=store_time(current.driver), name=name)
    jobs = _sort(totals, sort, reverse=order == "desc")
    start = min(series)
    deploys = [deploy for deploy in read_deploys(notes, limit=_DEPLOYS) if deploy.at >= start]
    document = {
        "period": key,
        "name": name,
        "jobs": jobs,
        "series": [{"at": iso(at), **measures} for at, measures in series.items()],
        "deploys": [{"version": deploy.version, "at": iso(deploy.at)} for deploy in deploys],
    }
    # The table counts each job in one column, whereas "skipped" in JSON includes the expired jobs.
    shown = {job: {**row, "skipped": row["skipped"] - row["expired"]} for job, row in totals.items()}
    return current.show(
        "job_metrics.html",
        document,
        periods=PERIODS,
        period=key,
        job_name=name,
        sort=sort,
        order=order,
        columns=_choose_columns(shown),
        rows=_sort(shown, sort, reverse=order == "desc"),
        series=series,
        maximums={measure: _axis_maximum(measure, series) for measure, column in _COLUMNS.items() if column.chart},
        times=label_times(key, start),
        marks=place_deploys(deploys, period, start),
    )


def _choose_columns(totals: Mapping[str, Measures]) -> dict[str, Column]:
    unused = {key for key in ("expired", "skipped") if not any(row[key] for row in totals.values())}
    return {key: column for key, column in _COLUMNS.items() if key not in unused}


def _choice(parameter: str, choices: Sequence[str]) -> str:
    value = request.args.get(parameter, "")
    return value if value in choices else choices[0]


def _sort(totals: Mapping[str, Measures], column: str, *, reverse: bool) -> list[Measures]:
    rows = [{"name": name, **totals[name]} for name in sorted(totals)]
    return sorted(rows, key=lambda row: -1 if row[column] is None else row[column], reverse=reverse)


def _axis_maximum(measure: str, series: Mapping[float, Measures]) -> float:
    largest = max(point[measure] or 0 for point in series.values()) or 1
    unit = next((unit for unit in (HOUR, MINUTE) if measure.endswith("_p95") and largest > unit), 1.0)
    return round_up(largest, unit)


def round_up(largest: float, unit: float = 1.0) -> float:
    """Round the largest value up, so that the axis has round labels at its top and middle."""
    power = unit * 10.0 ** math.floor(math.log10(largest / unit))
    return next((factor * power for factor in (1, 2, 4, 6, 8) if factor * power >= largest), 10 * power)


def _position(at: float, period: Period, start: float) -> float:
    return round(100 * (at - start) / (period.step * period.count), 2)


def label_times(key: str, start: float) -> list[tuple[float, str]]:
    """Return the position and text of each time axis label. Labels fall on round times in the browser's time zone."""
    (every, pattern), period = _TIME_AXES[key], PERIODS[key]
    midnight = clock.as_datetime(start).astimezone(browser_zone()).replace(hour=0, minute=0)
    times = (midnight + timedelta(seconds=after) for after in range(0, int(period.step * period.count) + 86_400, every))
    labels = ((_position(time.timestamp(), period, start), time.strftime(pattern)) for time in times)
    return [(x, label) for x, label in labels if 0 <= x <= 96]


def place_deploys(deploys: Sequence[Deploy], period: Period, start: float) -> list[tuple[float, Deploy, bool]]:
    """Return a ``(position, deploy, has_label)`` tuple per deploy. If labels would overlap, the newer one is shown."""
    marks = []
    free_until = math.inf
    for deploy in deploys:
        x = _position(deploy.at, period, start)
        marks.append((x, deploy, x <= free_until))
        if x <= free_until:
            free_until = x - _LABEL_WIDTH
    return marks
