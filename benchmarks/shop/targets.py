"""The maintainers' performance targets. They are printed after each section, and are not part of the report."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ..contenders import NO_QUEUE, OURS
from ..report import format_cell
from .measurements import EMPTY_JOBS, HELD, JOBS, LOCKS, MEASURED, MEMORY, OVERHEAD, REQUESTS, VARIANTS
from .sections import BARE, DEFAULTS, DRAMATIQ_8, HUEY, PGQUEUER, PREFETCHING, THREADED, Results
from .throughput import BEHIND, NORMAL, ROUND_TRIPS
from .turns import TURN_RATES, compute_ratios, format_ratios

BEST_PEER = "the peer with the highest median"


@dataclass(frozen=True, slots=True)
class Target:
    """A bound on a cell, or on its ratio to the row `versus`. A store without a bound is skipped.

    A bound of 0 prints the ratio for information only.
    """

    row: str
    column: str
    versus: str | None = None
    redis: float | None = None
    postgresql: float | None = None
    is_maximum: bool = False
    versus_column: str | None = None


TARGETS = {
    "throughput": [
        Target(PREFETCHING.label, JOBS, BEST_PEER, redis=1.2, postgresql=1.1),
        Target(PREFETCHING.label, JOBS, BARE.label, redis=0.92, postgresql=0.9),
        Target(DEFAULTS.label, JOBS, HUEY.label, redis=1.0, postgresql=1.05),
        Target(DEFAULTS.label, MEMORY, DRAMATIQ_8.label, redis=1.3, is_maximum=True),
    ],
    "latency": [
        Target(THREADED.label, JOBS, BEST_PEER, redis=1.25, postgresql=1.15),
        Target(DEFAULTS.label, JOBS, HUEY.label, redis=1.2, postgresql=1.2),
        Target(PREFETCHING.label, JOBS, HUEY.label, redis=1.4, postgresql=1.4),
        *(Target(each.label, ROUND_TRIPS, redis=3.3, is_maximum=True) for each in (PREFETCHING, THREADED)),
    ],
    "long-transaction": [
        Target(DEFAULTS.label, BEHIND, DEFAULTS.label, postgresql=0.8, versus_column=NORMAL),
        Target(DEFAULTS.label, BEHIND, PGQUEUER.label, postgresql=0),
    ],
    "features": [
        Target(VARIANTS[variant], column, VARIANTS["plain"], redis=bound, postgresql=bound)
        for variant, column, bound in (
            ("limit", JOBS, 0.85),
            ("lock", JOBS, 0.8),
            ("all", JOBS, 0.7),
            ("partition", JOBS, 0.85),
            ("partition", REQUESTS, 0.85),
            ("unique", REQUESTS, 0.85),
        )
    ],
    "contention": [
        *(Target(f"{title}: {HELD}", MEASURED, redis=85, postgresql=85) for title in LOCKS.values()),
        Target(
            EMPTY_JOBS["limited-empty"],
            MEASURED,
            EMPTY_JOBS["ordered-empty"],
            redis=1.5,
            postgresql=1.5,
            is_maximum=True,
        ),
    ],
    "overhead": [Target(OURS, OVERHEAD, postgresql=2, is_maximum=True)],
    "bulk": [Target(OURS, JOBS, PGQUEUER.name, postgresql=0.8)],
}


def compare_with_targets(section: str, results: Results) -> Iterator[str]:
    """Yield a line for each target of a measured row, with the median of the ratios within each round or run."""
    for store, rows in results.items():
        for target in TARGETS.get(section, []):
            bound = {"Redis": target.redis, "PostgreSQL": target.postgresql}.get(store)
            if bound is None or target.row not in rows:
                continue
            subject, values = f"{store}: {target.column} of {target.row}", rows[target.row][target.column]
            text = format_cell(values)
            if target.versus:
                column = target.versus_column or target.column
                versus = _find_best_peer(results, store, column) if target.versus == BEST_PEER else target.versus
                if versus not in rows:
                    continue
                subject += f" relative to {target.versus_column or versus}"
                if column == JOBS and TURN_RATES in rows[versus]:
                    ratios = compute_ratios(rows[target.row][TURN_RATES], rows[versus][TURN_RATES])
                    values, text = list(ratios), format_ratios(ratios)
                else:
                    values = [_divide(ours, theirs) for ours, theirs in zip(values, rows[versus][column], strict=True)]
                    text = format_cell(values)
            yield f"{subject}: {text} ({_judge(values, bound, is_maximum=target.is_maximum)})"


def _find_best_peer(results: Results, store: str, column: str) -> str:
    medians = {
        name: statistics.median(numbers)
        for name, row in results[store].items()
        if not name.startswith((OURS, NO_QUEUE)) and (numbers := _keep_numbers(row.get(column, [])))
    }
    return max(medians, key=medians.__getitem__, default="")


def _divide(ours: float | str, theirs: float | str) -> float | str:
    return "failed" if isinstance(ours, str) or isinstance(theirs, str) else ours / theirs


def _judge(values: Sequence[float | str], bound: float, *, is_maximum: bool) -> str:
    if not bound:
        return "no target"
    target = f"target {'≤' if is_maximum else '≥'} {bound:.2f}"
    if not (numbers := _keep_numbers(values)):
        return target
    median = statistics.median(numbers)
    return f"{target}, {'met' if (median <= bound if is_maximum else median >= bound) else 'missed'}"


def _keep_numbers(values: Sequence[float | str]) -> list[float]:
    return [value for value in values if not isinstance(value, str)]
