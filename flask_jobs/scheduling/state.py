"""The stored state of a schedule, and its transitions as pure functions.

Each schedule has a note that holds its next tick (scheduled run time). Firing a tick updates the note and pushes the
job in one compare-and-swap, so each tick produces one job even if several supervisors compete.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from itertools import takewhile
from typing import Any

from .._internal.cron import Timing

KEPT_TICKS = 20
"""The number of ticks kept in a schedule's history."""

MAX_CATCH_UP = 100
"""The maximum number of missed ticks to catch up on. If there are more, only the most recent are fired."""

ON_TIME = 60.0
"""How late a tick may be before it counts as missed, in seconds."""


class TickResult(Enum):
    """The outcome of a tick."""

    PUSHED = "pushed"
    RUN_NOW = "run-now"
    DROPPED = "dropped"
    PAUSED = "paused"
    MISSED = "missed"


_RESULTS = frozenset(result.value for result in TickResult)


@dataclass(frozen=True, slots=True)
class Tick:
    """A past tick. `job_id` is None if no job was dispatched. `DROPPED` means that the job was a duplicate."""

    at: int
    result: TickResult
    job_id: str | None = None


@dataclass(frozen=True, slots=True)
class StoredSchedule:
    """The stored state of a schedule.

    - `timing` is the active timing as text.
    - `declared_at` is the start time of the supervisor that declared the timing.
    - `replaced` holds the previous timing and its next tick, for use after a rollback. The next tick clears it.
    - `unclaimed_since` is when the timing was flagged as possibly unused. A supervisor that uses it clears the flag.
    - `problem` explains why the next tick's job cannot be constructed.
    - `fired_early` lists ticks that fired before the clock was set back, and must not fire again.
    - `rest` preserves unknown keys written by a newer release.
    """

    timing: str
    next: int
    declared_at: float
    replaced: tuple[str, int] | None = None
    unclaimed_since: float | None = None
    paused_since: float | None = None
    problem: str = ""
    ticks: tuple[Tick, ...] = ()
    fired_early: tuple[int, ...] = ()
    rest: Mapping[str, Any] = field(default_factory=dict)

    def dump(self) -> str:
        """Serialize the state for storage in a note."""
        parts = {
            "timing": self.timing,
            "next": self.next,
            "declared_at": self.declared_at,
            "replaced": self.replaced,
            "unclaimed_since": self.unclaimed_since,
            "paused_since": self.paused_since,
            "problem": self.problem,
            "ticks": [[tick.at, tick.result.value, tick.job_id] for tick in self.ticks],
            "fired_early": self.fired_early,
        }
        return json.dumps({**self.rest, **{name: part for name, part in parts.items() if part}}, separators=(",", ":"))

    @classmethod
    def load(cls, text: str) -> StoredSchedule | None:
        """Parse a note's text. Return None if it is corrupt."""
        try:
            parts: dict[str, Any] = json.loads(text)
            replaced = parts.pop("replaced", None)
            ticks = parts.pop("ticks", ())
            return cls(
                timing=parts.pop("timing"),
                next=int(parts.pop("next")),
                declared_at=parts.pop("declared_at", 0.0),
                replaced=None if replaced is None else (replaced[0], int(replaced[1])),
                unclaimed_since=parts.pop("unclaimed_since", None),
                paused_since=parts.pop("paused_since", None),
                problem=parts.pop("problem", ""),
                # A newer release may store tick results that this release does not know.
                ticks=tuple(Tick(at, TickResult(result), job) for at, result, job in ticks if result in _RESULTS),
                fired_early=tuple(map(int, parts.pop("fired_early", ()))),
                rest=parts,
            )
        except (ValueError, TypeError, KeyError, AttributeError):
            return None

    @property
    def first_missed(self) -> int | None:
        """The earliest tick that was missed since the schedule last fired or was paused."""
        scheduled = (tick for tick in reversed(self.ticks) if tick.result is not TickResult.RUN_NOW)
        missed = takewhile(lambda tick: tick.result is TickResult.MISSED, scheduled)
        return min((tick.at for tick in missed), default=None)

    def with_tick(self, tick: Tick) -> StoredSchedule:
        """Return a copy with the tick added to the history."""
        return replace(self, ticks=(*self.ticks, tick)[-KEPT_TICKS:])

    def after(self, tick: Tick, *, next_tick: int) -> StoredSchedule:
        """Return a copy that records `tick` in the history and moves on to `next_tick`."""
        return replace(self.with_tick(tick), next=next_tick, replaced=None, problem="")

    def next_unfired(self, timing: Timing, after: float) -> int:
        """Return the first tick after this timestamp, skipping any ticks in `fired_early`."""
        return next(tick for tick in timing.ticks(after) if tick not in self.fired_early)

    def restarted(self, timing: Timing, after: float) -> StoredSchedule:
        """Return a copy that resumes from this timestamp, skipping later ticks that are known to have fired."""
        fired = {tick.at for tick in self.ticks if tick.at > after and tick.result is TickResult.PUSHED}
        stored = replace(self, fired_early=tuple(sorted(fired.union(self.fired_early))[-MAX_CATCH_UP:]))
        return replace(stored, next=stored.next_unfired(timing, after))

    def is_ahead(self, timing: Timing, now: float) -> bool:
        """Whether the stored next tick is too far in the future because the clock was set back."""
        # A host with different time zone data can also store an unexpected tick. The second condition rules that out.
        return self.restarted(timing, now + ON_TIME).next < self.next and timing.after(self.next - 1) == self.next

    def has_all_ticks_since(self, timestamp: float) -> bool:
        """Whether the list of ticks is complete from this timestamp onward."""
        is_complete = len(self.ticks) < KEPT_TICKS
        return not self.ticks or self.ticks[0].at <= timestamp or (is_complete and self.declared_at <= timestamp)


def next_state(
    stored: StoredSchedule | None,
    timing: Timing,
    *,
    now: float,
    started_at: float,
    is_unclaimed: bool = False,
    missed: str = "latest",
    grace: float | None = None,
    begun: Sequence[int] = (),
) -> tuple[StoredSchedule, Sequence[int]]:
    """Return the schedule's updated state and the ticks to fire, given the timing declared in the code.

    `started_at` is this supervisor's start time. If supervisors disagree on the timing, the newest one wins.
    `is_unclaimed` means that no live supervisor declares the stored timing.

    `begun` lists ticks whose jobs are already being constructed. They take precedence over newer ticks. Otherwise, a
    schedule whose constructor takes longer than its interval would never dispatch a job.
    """
    if stored is None:
        return StoredSchedule(str(timing), timing.after(now), started_at), ()
    if stored.timing != str(timing):
        # Ignore a `declared_at` in the future, because it was written before the clock was set back.
        if started_at <= stored.declared_at <= now + ON_TIME and not is_unclaimed:
            return replace(stored, unclaimed_since=stored.unclaimed_since or now), ()
        stored = _redeclared(stored, timing, now=now, started_at=started_at)
    stored = _corrected(replace(stored, unclaimed_since=None), timing, now)
    if stored.next > now:
        return stored, ()
    following = stored.next_unfired(timing, now)
    if stored.paused_since is not None:
        return stored.after(Tick(stored.next, TickResult.PAUSED), next_tick=following), ()
    ticks = _ticks_to_fire(stored, timing, now=now, missed=missed, grace=grace, begun=begun)
    if stored.next not in ticks:
        following = ticks[0] if ticks else following
        stored = stored.after(Tick(stored.next, TickResult.MISSED), next_tick=following)
    return stored, ticks


def _corrected(stored: StoredSchedule, timing: Timing, now: float) -> StoredSchedule:
    """Rewind the schedule if the clock was set back. If a tick could then fire twice, `status` reports it instead."""
    if stored.next in stored.fired_early:  # written by an earlier release, which does not skip these ticks
        return replace(stored, next=stored.next_unfired(timing, stored.next))
    if stored.next > now and stored.has_all_ticks_since(now) and stored.is_ahead(timing, now):
        return stored.restarted(timing, now)
    return stored


def _redeclared(stored: StoredSchedule, timing: Timing, *, now: float, started_at: float) -> StoredSchedule:
    """Switch the schedule to a new timing, starting from now or from the old timing's overdue tick.

    If the change rolls back to the previous timing and no tick has passed since, that timing resumes where it left off.
    """
    earlier, next_tick = stored.replaced or ("", 0)
    since = next_tick - 1 if earlier == str(timing) else min(now, stored.next - 1)
    changed = replace(
        stored.restarted(timing, since),
        timing=str(timing),
        declared_at=started_at,
        replaced=(stored.timing, stored.next),
        problem="",
    )
    if changed.next <= max(now, stored.next) or stored.paused_since is not None:
        return changed
    lost = _tick_lost_by_change(stored, timing, now)
    return changed if lost is None else changed.with_tick(Tick(lost, TickResult.MISSED))


def _tick_lost_by_change(old: StoredSchedule, timing: Timing, now: float) -> int | None:
    """Return the tick that was missed because the timing changed, or None.

    This is the old timing's overdue tick if there is one, otherwise the new timing's latest tick since the last run.
    """
    if old.next <= now:
        return old.next
    last_run = old.ticks[-1].at if old.ticks else int(old.declared_at)
    passed = next(iter(timing.newest(last_run + 1, now, 1)), None)
    # Ignore a tick that is closer to the last run than to the pending tick, because the last run already covered it.
    return passed if passed is not None and (not old.ticks or old.next - passed < passed - last_run) else None


def due_ticks(timing: Timing, since: int, now: int, *, missed: str, grace: float | None) -> Sequence[int]:
    """Return the ticks to fire for a timing that was last checked at `since`."""
    stored = StoredSchedule(str(timing), timing.after(since), since)
    return () if stored.next > now else _ticks_to_fire(stored, timing, now=now, missed=missed, grace=grace, begun=())


def _ticks_to_fire(
    stored: StoredSchedule, timing: Timing, *, now: float, missed: str, grace: float | None, begun: Sequence[int]
) -> Sequence[int]:
    max_lateness = ON_TIME if grace is None and missed == "none" else grace
    earliest = stored.next if max_lateness is None else max(stored.next, now - max_lateness)
    ticks = [tick for tick in begun if earliest <= tick <= now]
    ticks = ticks or timing.newest(stored.next, now, MAX_CATCH_UP if missed == "all" else 1)
    return [tick for tick in ticks if tick >= earliest and tick not in stored.fired_early]
