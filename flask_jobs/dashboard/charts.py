"""Server-rendered SVG charts. Colours come from the style sheet, so that they follow the colour scheme."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from markupsafe import Markup

from ..execution.attempt_log import DONE, FAILED, SKIPPED
from ..operations.formatting import plain
from ..operations.notes.deploys import Deploy
from ..operations.notes.stats import MINUTE, Stats

_MINUTES = 60

# Heights in SVG units of the area above a chart's baseline, the area below it, and a sparkline.
_ABOVE, _BELOW, _SPARK = 48.0, 16.0, 16.0

# Heights in pixels of the row of version labels and of the whole chart.
_LABELS, _CHART = 16, 80

# The minimum spacing between version labels in minutes, and the maximum label length in characters.
_LABEL_SPACING, _LABEL = 10, 12

_ROWS = 12
"""The number of rows in a chart's data table."""


@dataclass(frozen=True, slots=True)
class Hour:
    """Counts of done and failed jobs for each of the last 60 minutes, oldest first.

    `begins` is the timestamp of the first minute. `deploys` may include deploys from before this hour.
    """

    begins: float
    done: Sequence[int]
    failed: Sequence[int]
    deploys: Sequence[Deploy] = ()

    @classmethod
    def of(
        cls, minutes: Mapping[float, Stats], now: float, *, queue: str | None = None, deploys: Sequence[Deploy] = ()
    ) -> Hour:
        """Count the jobs of all queues, or of one queue."""
        begins = now // MINUTE * MINUTE - (_MINUTES - 1) * MINUTE
        outcomes = [
            minutes[at].total(queue=queue).outcomes if at in minutes else {}
            for at in (begins + number * MINUTE for number in range(_MINUTES))
        ]
        done = [counted.get(DONE, 0) + counted.get(SKIPPED, 0) for counted in outcomes]
        return cls(begins, done, [counted.get(FAILED, 0) for counted in outcomes], deploys)

    @property
    def rows(self) -> list[tuple[float, int, int, list[str]]]:
        """Return a row for each five-minute interval: start time, done count, failed count and deployed versions."""
        step = _MINUTES // _ROWS
        return [
            (
                self.begins + at * MINUTE,
                sum(self.done[at : at + step]),
                sum(self.failed[at : at + step]),
                [deploy.version for offset, deploy in self._marks() if at <= offset < at + step],
            )
            for at in range(0, _MINUTES, step)
        ]

    @property
    def peak(self) -> int:
        """The height of the tallest bar, which is the highest number of done or failed jobs in one minute."""
        return max(*self.done, *self.failed)

    def chart(self) -> Markup:
        """Draw a bar per minute, with done jobs above the baseline and failed jobs below. Lines mark the deploys."""
        scale = min(_ABOVE / max(1, *self.done), _BELOW / max(1, *self.failed))
        top = _LABELS if (marks := self._marks()) else 0
        return Markup(
            '<svg class="chart" aria-hidden="true"><svg y="{}" width="100%" height="{}" viewBox="0 0 {} {:g}" '
            'preserveAspectRatio="none">{}{}</svg>{}</svg>'
        ).format(
            top,
            _CHART - top,
            _MINUTES,
            _ABOVE + _BELOW,
            _bars("done", [(_ABOVE - count * scale, count * scale) for count in self.done]),
            _bars("failed", [(_ABOVE + 1, count * scale) for count in self.failed]),
            _lines(marks),
        )

    def sparkline(self) -> Markup:
        """Draw a sparkline of the jobs processed per minute, whether done or failed."""
        return sparkline([done + failed for done, failed in zip(self.done, self.failed, strict=True)])

    def _marks(self) -> list[tuple[float, Deploy]]:
        """Return this hour's deploys with their offsets in minutes, oldest first."""
        offsets = [((deploy.at - self.begins) / MINUTE, deploy) for deploy in self.deploys]
        return sorted(((at, deploy) for at, deploy in offsets if 0 <= at < _MINUTES), key=lambda mark: mark[0])


def sparkline(counts: Sequence[int], kind: str = "ended") -> Markup:
    """Draw a sparkline of these counts."""
    scale = (_SPARK - 2) / max(1, *counts)
    points = " ".join(f"{at},{_SPARK - 1 - count * scale:.3g}" for at, count in enumerate(counts))
    return Markup(
        '<svg class="spark {}" viewBox="0 0 {} {:g}" preserveAspectRatio="none" aria-hidden="true">'
        '<polyline points="{}"/></svg>'
    ).format(kind, len(counts) - 1, _SPARK, points)


def _lines(marks: Sequence[tuple[float, Deploy]]) -> Markup:
    """Draw a line for each deploy, labelled with its version unless labels would overlap."""
    drawn, free_from = Markup(), 0.0
    for at, deploy in marks:
        x = f"{at / _MINUTES:.2%}"
        drawn += Markup('<line x1="{}" x2="{}" y2="100%"/>').format(x, x)
        if at >= free_from:
            is_late, free_from = at > _MINUTES - _LABEL_SPACING, at + _LABEL_SPACING
            version = deploy.version if len(deploy.version) <= _LABEL else f"{deploy.version[: _LABEL - 1]}…"
            drawn += Markup('<text x="{}" y="11" dx="{}" class="{}">{}</text>').format(
                x, -5 if is_late else 5, "before" if is_late else "after", plain(version)
            )
    return drawn


def _bars(kind: str, bars: Sequence[tuple[float, float]]) -> Markup:
    """Draw all bars as one path, given each bar's top and height."""
    drawn = "".join(f"M{at}.1 {top:.3g}h.8v{height:.3g}h-.8z" for at, (top, height) in enumerate(bars) if height)
    return Markup('<path class="{}" d="{}"/>').format(kind, drawn)
