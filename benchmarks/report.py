"""The results as a table for each store, with medians and spreads, and the comparison with the other libraries."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from .contenders import BARE, OURS, Contender
from .workloads import RECOVERY, START, TEN_PROCESSES, Figures

COMPARED_COLUMNS = (
    ("dispatch/s", "dispatch_many/s", "drain/s, 1 process"),
    ("drain/s, 2 processes", "10 ms jobs/s, 32 at once"),
    ("pick-up p50, ms", "pick-up p99, ms", "idle, % of a core"),
)
"""The columns of each table that compares libraries."""

OWN_COLUMNS = (START, "idle, MB", TEN_PROCESSES, RECOVERY)
"""Shown for flask_jobs only, because the peers load no app here. The shop workload compares them."""

SLOW = 5.0
"""If recovering a killed job takes longer than this many seconds, it is measured in one run only."""


@dataclass(slots=True)
class Row:
    """The results of one contender on one store."""

    contender: Contender
    figures: dict[str, list[float | str]] = field(default_factory=dict)

    def add(self, figures: Figures) -> None:
        """Add the results of one run."""
        for name, value in figures.items():
            self.figures.setdefault(name, []).append(value)

    def should_skip(self, measure: str) -> bool:
        """Whether to skip repeating this measurement, because it is slow or would give the same result."""
        slow = [value for value in self.figures.get(RECOVERY, []) if isinstance(value, str) or value > SLOW]
        return bool(slow if measure == "death" else measure == "ten processes" and self.figures.get(TEN_PROCESSES))

    def median(self, name: str) -> float | None:
        """The median of all runs, or None if no run produced a number."""
        numbers = _numbers(self.figures.get(name, []))
        return statistics.median(numbers) if numbers else None


@dataclass(slots=True)
class Sheet:
    """The results of all contenders on one store."""

    store: str
    rows: list[Row]


def tables(sheet: Sheet) -> list[str]:
    """The tables of one store, with the comparison in their last rows."""
    ours = [row for row in sheet.rows if row.contender.peer == "flask_jobs"]
    found = []
    for columns in (*COMPARED_COLUMNS, OWN_COLUMNS):
        rows = [row for row in (ours if columns is OWN_COLUMNS else sheet.rows) if row.figures.keys() & set(columns)]
        lines = [[row.contender.name, *(format_cell(row.figures.get(name, [])) for name in columns)] for row in rows]
        lines += [[f"**{who}**", *cells] for who, cells in _comparisons(rows, columns)]
        if lines:
            found.append(format_table([[sheet.store, *columns], *lines]))
    return found


def format_table(lines: Sequence[Sequence[str]]) -> str:
    """A Markdown table with aligned columns. The first line is the header."""
    head, *others = lines
    ruled = [head, ["-", *("-:" for _ in head[1:])], *others]
    widths = [max(len(line[column]) for line in ruled) for column in range(len(head))]
    return "\n".join(_line(line, widths) for line in ruled)


def _comparisons(rows: Sequence[Row], columns: Sequence[str]) -> list[tuple[str, list[str]]]:
    """The comparisons of flask_jobs with the best library in each column, and with the bare loop."""
    others = [
        ("times the best peer", _is_peer),
        ("times the best confirmed peer", _is_confirmed),
        ("times the bare loop", _is_bare),
    ]
    return [
        (who, [_ratio_to_best(rows, name, is_other) for name in columns])
        for who, is_other in others
        if any(is_other(row) for row in rows)
    ]


def _line(cells: Sequence[str], widths: Sequence[int]) -> str:
    first, *others = [
        cell.replace("-", "-" * (width - len(cell) + 1)) if cell in ("-", "-:") else cell
        for cell, width in zip(cells, widths, strict=True)
    ]
    padded = [first.ljust(widths[0]), *(cell.rjust(width) for cell, width in zip(others, widths[1:], strict=True))]
    return f"| {' | '.join(padded)} |"


def _numbers(values: Sequence[float | str]) -> list[float]:
    return [value for value in values if not isinstance(value, str)]


def format_cell(found: Sequence[float | str]) -> str:
    """Format the median ± half the range as a percentage of it. Without any number, show the reason instead."""
    values = _numbers(found)
    if not values:
        return str(found[0]) if found else "–"
    median = statistics.median(values)
    spread = 50 * (max(values) - min(values)) / median if median else 0
    failures = "".join(f"; once {value}" for value in found if isinstance(value, str))
    return _format_number(median) + (f" ±{spread:.0f}%" if len(values) > 1 else "") + failures


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def _is_bare(row: Row) -> bool:
    return row.contender.name == BARE


def _is_peer(row: Row) -> bool:
    return row.contender.peer not in ("flask_jobs", "bare")


def _is_confirmed(row: Row) -> bool:
    return row.contender.option == "confirmed"


def _ratio_to_best(rows: Sequence[Row], name: str, is_other: Callable[[Row], bool]) -> str:
    """The result of flask_jobs as a multiple of the best other result."""
    ours = next((row.median(name) for row in rows if row.contender.name == OURS), None)
    medians = [(row.median(name), row.contender.name) for row in rows if is_other(row)]
    theirs = [(value, who) for value, who in medians if value is not None]
    if not ours or not theirs:
        return "–"
    is_rate = "/s" in name
    value, who = (max if is_rate else min)(theirs)
    times = ours / value if is_rate else value / ours
    return f"{times:.2f}" + ("" if who == BARE else f" ({who})")
