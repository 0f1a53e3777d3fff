"""The data of the last hour's chart, and sparklines. Colours come from the style sheet."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from markupsafe import Markup

from ..execution.attempt_log import DONE, FAILED, RETRIED
from ..operations.health.job_metrics import PERIODS
from ..operations.notes.deploys import Deploy
from ..operations.notes.stats import MINUTE, Stats
from .metric_views import label_times, place_deploys, round_up

_MINUTES = 60

# The height of a sparkline in SVG units.
_SPARK = 16.0


@dataclass(frozen=True, slots=True)
class Hour:
    """Counts of succeeded, retried and failed attempts for each of the last 60 minutes, oldest first.

    `begins` is the timestamp of the first minute. `deploys` are this hour's, newest first.
    """

    begins: float
    counts: Sequence[Sequence[int]]
    deploys: Sequence[Deploy] = ()

    @classmethod
    def of(
        cls, minutes: Mapping[float, Stats], now: float, *, queue: str | None = None, deploys: Sequence[Deploy] = ()
    ) -> Hour:
        """Count the attempts of all queues, or of one queue."""
        begins = now // MINUTE * MINUTE - (_MINUTES - 1) * MINUTE
        outcomes = [
            minutes[at].total(queue=queue).outcomes if at in minutes else {}
            for at in (begins + number * MINUTE for number in range(_MINUTES))
        ]
        counts = [[counted.get(outcome, 0) for outcome in (DONE, RETRIED, FAILED)] for counted in outcomes]
        return cls(begins, counts, [deploy for deploy in deploys if begins <= deploy.at < begins + _MINUTES * MINUTE])

    def axes(self) -> dict[str, Any]:
        """Return the maximum of the vertical axis, and the labels and deploy marks of the time axis."""
        maximum = round_up(max(2, *map(sum, self.counts)))
        marks = place_deploys(self.deploys, PERIODS["1h"], self.begins)
        return {"maximum": maximum, "times": label_times("1h", self.begins), "marks": marks}

    def sparkline(self) -> Markup:
        """Draw a sparkline of the attempts per minute."""
        return sparkline([*map(sum, self.counts)])


def sparkline(counts: Sequence[int], kind: str = "ended") -> Markup:
    """Draw a sparkline of these counts."""
    scale = (_SPARK - 2) / max(1, *counts)
    points = " ".join(f"{at},{_SPARK - 1 - count * scale:.3g}" for at, count in enumerate(counts))
    return Markup(
        '<svg class="spark {}" viewBox="0 0 {} {:g}" preserveAspectRatio="none" aria-hidden="true">'
        '<polyline points="{}"/></svg>'
    ).format(kind, len(counts) - 1, _SPARK, points)
