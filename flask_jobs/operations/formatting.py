"""Formats durations, counts, timestamps and untrusted text for display."""

from __future__ import annotations

from .. import clock

_FIRST, _LAST = -62_135_596_800.0, 253_402_300_799.0
"""The range of timestamps that `datetime` supports, from year 1 to year 9999."""


def short(seconds: float) -> str:
    """Format a duration that may be under a second: "3 ms", "0.25 s", "12 s"."""
    if seconds < 0.1:
        return f"{seconds * 1_000:.2g} ms"
    return f"{seconds:.2g} s" if seconds < 10 else duration(seconds)


def relative(timestamp: float, now: float) -> str:
    """Format a timestamp relative to `now`: "in 5 min", "2 h ago", "now"."""
    if abs(timestamp - now) < 1:
        return "now"
    return f"in {duration(timestamp - now)}" if timestamp > now else f"{duration(now - timestamp)} ago"


def duration(seconds: float) -> str:
    """Format a duration in a suitable unit: "45 s", "5 min", "3 h", "12 d"."""
    seconds = max(seconds, 0.0)
    if round(seconds) < 100:
        return f"{round(seconds)} s"
    if round(seconds / 60) < 100:
        return f"{round(seconds / 60)} min"
    if round(seconds / 3600) < 48:
        return f"{round(seconds / 3600)} h"
    return f"{round(seconds / 86_400):,} d"


def format_job_count(count: int, kind: str = "") -> str:
    """Format a job count: ``1 failed job``, ``1,200 jobs``."""
    return " ".join(filter(None, (f"{count:,}", kind, "job" if count == 1 else "jobs")))


def iso(timestamp: float | None) -> str | None:
    """Format a timestamp as ISO 8601 in UTC, with millisecond precision."""
    if timestamp is None:
        return None
    text = clock.as_datetime(min(max(timestamp, _FIRST), _LAST)).isoformat(timespec="milliseconds")
    return text.replace("+00:00", "Z")


def plain(value: object, *, keep: str = "") -> str:
    """Convert the value to text, escaping all control characters except those in `keep`."""
    text = "-" if value is None else str(value)
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or c in keep else _escaped(c) for c in text)


def _escaped(character: str) -> str:
    return " " if character == "\t" else character.encode("unicode_escape").decode("ascii")
