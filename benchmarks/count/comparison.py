"""Compares new readings with the accepted ones, and with the maintainers' targets."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict, astuple

from ..report import format_table
from .readings import REQUESTS, SETUPS, STORE_NAMES, Reading, Row, Traffic

MAX_RISE = 0.01

TRAFFIC_MARGIN = 0.25
"""The round trips or statements per job by which any count of traffic may rise, because of polls and heartbeats."""

MAX_RATIO_TO_HUEY = {
    "default": ("huey", {"Redis": 1.02, "PostgreSQL": 1.02}),
    "prefetch_rows": ("huey", {"Redis": 0.89, "PostgreSQL": 0.89}),
    "typical-id": ("typical-huey", {"Redis": 1.0, "PostgreSQL": 1.0}),
    "typical-row": ("typical-huey", {"Redis": 1.1, "PostgreSQL": 1.1}),
    "typical-request": ("typical-huey-request", {"Redis": 1.1, "PostgreSQL": 1.25}),
}
"""For a row of flask_jobs, the row of Huey that it is compared with, and the maximum ratio on each store."""

MAX_INSTRUCTIONS = {
    Row("Redis", "request"): 2_950_000,
    Row("PostgreSQL", "request"): 3_600_000,
    Row("Redis", "lock"): 3_550_000,
    Row("PostgreSQL", "lock"): 3_780_000,
    Row("Redis", "limit"): 2_720_000,
    Row("PostgreSQL", "limit"): 2_950_000,
    Row("Redis", "all"): 3_900_000,
    Row("PostgreSQL", "all"): 4_420_000,
}

MAX_ROUND_TRIPS = {
    Row("PostgreSQL", "five-queues"): {"worker": 6.5},
    Row("PostgreSQL", "other-queue"): {"worker": 0.2},
    Row("PostgreSQL", "free-limit"): {"worker": 10, "request": 10.5},
}

_TRAFFIC_LINE = "{:<28}{:>22}{:>22}{:>22}"
TRAFFIC_HEADER = _TRAFFIC_LINE.format("per job (change)", "request round trips", "worker round trips", "statements")

_LINE = "{:<32}{:>14}{:>10}{:>14}{:>10}"
HEADER = _LINE.format("per job or request", "instructions", "change", "round trips", "change")

_METHOD = """\
`make bench-count` runs the shop workload under valgrind, so these counts hardly depend on the machine's load. They
include the supervisor's instructions but not the servers', and the round trips to all servers. "All three" is
a lock, a rate limit and `ThrottlesExceptions`."""


def render_section(readings: Mapping[Row, Reading]) -> list[str]:
    """Return the method and a table for each store, as paragraphs of RESULTS.md."""
    parts = [_METHOD]
    for store in STORE_NAMES:
        lines = [[store, "instructions", "round trips"]]
        for row, reading in readings.items():
            if row.store == store:
                label = f"{'request' if row.name in REQUESTS else 'job'}: {row.contender.name}"
                lines.append([label, f"{round(reading.instructions, -3):,}", f"{reading.round_trips:.1f}"])
        parts.append(format_table(lines))
    return parts


def format_reading(row: Row, reading: Reading, accepted: Reading | None) -> str:
    """Return the row's line of the table, with the changes since the accepted reading."""
    return _LINE.format(
        str(row),
        f"{reading.instructions:,}",
        f"{_compute_change(accepted.stable_instructions, reading.stable_instructions):+.2%}" if accepted else "new",
        f"{reading.round_trips:.2f}",
        f"{_compute_change(accepted.round_trips, reading.round_trips):+.2%}" if accepted else "new",
    )


def find_regressions(measured: Mapping[Row, Reading], accepted: Mapping[Row, Reading]) -> Iterator[str]:
    """Yield a line for each count of flask_jobs that rose by more than `MAX_RISE`, or has no accepted reading."""
    for row, reading in measured.items():
        if not row.is_ours:
            continue
        if row not in accepted:
            yield f"{row}: no accepted reading"
            continue
        changes = {
            "instructions": _compute_change(accepted[row].stable_instructions, reading.stable_instructions),
            "round trips": _compute_change(accepted[row].round_trips, reading.round_trips),
        }
        for name, change in changes.items():
            if change > MAX_RISE:
                yield f"{row}: {name} rose by {change:.2%}"


def compare_with_targets(measured: Mapping[Row, Reading], references: Mapping[Row, Reading]) -> Iterator[str]:
    """Yield a line for each measured row that has a target. Huey's readings are taken from `references`."""
    for row, reading in measured.items():
        reference, maximums = MAX_RATIO_TO_HUEY.get(row.name, ("", {}))
        if row in MAX_INSTRUCTIONS:
            verdict = _judge(reading.instructions, MAX_INSTRUCTIONS[row])
            yield f"{row}: {reading.instructions:,} instructions ({verdict})"
        elif huey := references.get(Row(row.store, reference)):
            ratio = reading.instructions / huey.instructions
            yield (
                f"{row}: {ratio:.3f} × Huey's instructions ({_judge(ratio, maximums[row.store])}), "
                f"{reading.round_trips / huey.round_trips:.2f} × its round trips"
            )


def format_traffic(row: Row, traffic: Traffic, accepted: Traffic | None) -> str:
    """Return the row's line of the table of traffic, with the changes since the accepted reading."""
    if accepted is None:
        return _TRAFFIC_LINE.format(str(row), *(f"{count:.2f} (new)" for count in astuple(traffic)))
    pairs = zip(astuple(accepted), astuple(traffic), strict=True)
    return _TRAFFIC_LINE.format(str(row), *(f"{after:.2f} ({after - before:+.2f})" for before, after in pairs))


def find_traffic_regressions(measured: Mapping[Row, Traffic], accepted: Mapping[Row, Traffic]) -> Iterator[str]:
    """Yield a line for each count that rose by more than its noise, or has no accepted reading."""
    for row, traffic in measured.items():
        if row not in accepted:
            yield f"{row}: no accepted reading"
            continue
        for name, after in asdict(traffic).items():
            before = getattr(accepted[row], name)
            tolerance = 0 if name == "request_round_trips" else SETUPS[row.name].tolerance
            if round(after - before, 2) > max(TRAFFIC_MARGIN, before * tolerance):
                yield f"{row}: {name.replace('_', ' ')} rose from {before:.2f} to {after:.2f}"


def compare_traffic_with_targets(measured: Mapping[Row, Traffic]) -> Iterator[str]:
    """Yield a line for each measured count of round trips that has a target."""
    for row, traffic in measured.items():
        counts = {"request": traffic.request_round_trips, "worker": traffic.worker_round_trips}
        for side, maximum in MAX_ROUND_TRIPS.get(row, {}).items():
            yield f"{row}: {counts[side]:.2f} round trips in the {side} ({_judge(counts[side], maximum)})"


def _compute_change(before: float, after: float) -> float:
    return round(after / before - 1, 4)  # as printed, so that a rise of 1.00 % passes


def _judge(value: float, maximum: float) -> str:
    return f"target ≤ {maximum:,}, {'met' if value <= maximum else 'missed'}"
