"""Formats Markdown tables, with the median and the spread of the runs in each cell."""

from __future__ import annotations

import statistics
from collections.abc import Sequence


def format_table(lines: Sequence[Sequence[str]]) -> str:
    """A Markdown table with aligned columns. The first line is the header."""
    head, *others = lines
    ruled = [head, ["-", *("-:" for _ in head[1:])], *others]
    widths = [max(len(line[column]) for line in ruled) for column in range(len(head))]
    return "\n".join(_line(line, widths) for line in ruled)


def _line(cells: Sequence[str], widths: Sequence[int]) -> str:
    first, *others = [
        cell.replace("-", "-" * (width - len(cell) + 1)) if cell in ("-", "-:") else cell
        for cell, width in zip(cells, widths, strict=True)
    ]
    padded = [first.ljust(widths[0]), *(cell.rjust(width) for cell, width in zip(others, widths[1:], strict=True))]
    return f"| {' | '.join(padded)} |"


def format_cell(found: Sequence[float | str]) -> str:
    """Format the median ± half the range as a percentage of it. Without any number, show the reason instead."""
    values = [value for value in found if not isinstance(value, str)]
    if not values:
        return str(found[0]) if found else "–"
    median = statistics.median(values)
    spread = 50 * (max(values) - min(values)) / median if median else 0
    failures = "".join(f"; once {value}" for value in found if isinstance(value, str))
    return _format_number(median) + (f" ±{spread:.0f}%" if len(values) > 1 else "") + failures


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"
