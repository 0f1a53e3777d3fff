"""Rate limit arithmetic: when may the next job start? `Store.book` uses it in every store. No I/O except `Read`.

Time is divided into slices, numbered from the epoch. A quota says how many jobs may start within a number of
consecutive slices: a fixed window is one long slice, a rolling window is eleven short ones. A turn is one slice of each
quota. Booking a turn counts a start in those slices, so the counts are all that must be stored.

The counts alone guarantee that no quota is exceeded. The `frontier` and the `last` slice, which a store keeps beside
the counts, only say where to begin the search. They keep a search short, however many turns are booked.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

SEEN_AT_ONCE = 100
"""How many slices of a quota one search reads. If none has room, the search continues after the last booked slice."""

HOPS = 50
"""How many steps a search over several quotas takes before it continues after the last booked slice of all."""

Read = Callable[[int, int], Mapping[int, int]]
"""Returns the number of starts in each slice, from a first to a last one. Slices without a start may be missing."""


@dataclass(frozen=True, slots=True)
class Quota:
    """A rate limit: at most `amount` starts within any `span` consecutive slices, each `length` seconds long."""

    key: str
    amount: int
    length: float
    span: int = 1

    def slice_at(self, instant: float) -> int:
        """Return the number of the slice that contains the instant."""
        number = math.floor(instant / self.length)
        # The quotient may have been rounded over the edge.
        if self.begin(number + 1) <= instant:
            return number + 1
        return number - 1 if self.begin(number) > instant else number

    def begin(self, number: int) -> float:
        """Return when the slice begins, in epoch seconds."""
        return number * self.length

    def end(self, number: int) -> float:
        """Return when the starts of this slice no longer count against the quota."""
        return (number + self.span) * self.length


class Line:
    """The starts counted for one quota, as far as they have been read.

    No slice between the present one and the `frontier` has room, and no slice after `last` has a start.
    """

    def __init__(self, quota: Quota, now: float, read: Read, *, frontier: int | None = None, last: int | None = None):
        present = quota.slice_at(now)
        self.quota = quota
        self.frontier = present if frontier is None else max(present, frontier)
        self.last = present - quota.span if last is None else last
        self._read = read
        self._seen: range = range(0)
        self._taken: Mapping[int, int] = {}

    def next_room(self, instant: float) -> float:
        """Return the first instant from this one on at which the quota has room, as far as a short search finds it."""
        wanted = self.quota.slice_at(instant)
        first = max(wanted, self.frontier)
        is_whole = first == self.frontier
        for number in range(first, first + SEEN_AT_ONCE):
            if self._has_room(number):
                if is_whole:
                    self.frontier = number
                return instant if number == wanted else self.quota.begin(number)
        if is_whole:
            self.frontier = first + SEEN_AT_ONCE
        return self.quota.begin(self.behind_all(wanted))

    def behind_all(self, number: int) -> int:
        """Return a slice, not before this one, that certainly has room: no start is counted near it."""
        return max(number, self.last + self.quota.span)

    def take(self, instant: float) -> int:
        """Count one more start in the slice of this instant, and return the slice's number."""
        number = self.quota.slice_at(instant)
        self.last = max(self.last, number)
        return number

    def _has_room(self, number: int) -> bool:
        span = self.quota.span
        first, last = number - span + 1, number + span - 1
        if first not in self._seen or last not in self._seen:
            self._look(first, last)
        taken = [self._taken.get(place, 0) for place in range(first, last + 1)]
        return all(sum(taken[at : at + span]) < self.quota.amount for at in range(span))

    def _look(self, first: int, last: int) -> None:
        self._seen = range(first, last + SEEN_AT_ONCE)
        self._taken = self._read(self._seen[0], self._seen[-1])


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a search. `blocker` is the index of the quota that makes the job wait, None if none does."""

    at: float
    blocker: int | None


def reopens(quota: Quota, number: int) -> int:
    """Return the first slice that may have room again after a start in slice `number` is given back."""
    return number - quota.span + 1


def earliest(now: float, lines: Sequence[Line]) -> Found:
    """Return the earliest instant at which all quotas have room: the present, if they have room now."""
    at, blocker = now, None
    for _ in range(HOPS):
        before = at
        for place, line in enumerate(lines):
            room = line.next_room(at)
            if room > at:
                at, blocker = room, place
        if at == before:
            return Found(at, blocker)
    for place, line in enumerate(lines):
        room = line.quota.begin(line.behind_all(line.quota.slice_at(at)))
        if room > at:
            at, blocker = room, place
    return Found(at, blocker)


def is_now(quotas: Sequence[Quota], slices: Sequence[int], now: float) -> bool:
    """Whether a turn with these slices is the present one."""
    return all(quota.slice_at(now) == number for quota, number in zip(quotas, slices, strict=True))


def turn_begins(quotas: Sequence[Quota], slices: Sequence[int]) -> float:
    """Return when a turn with these slices begins."""
    return max(quota.begin(number) for quota, number in zip(quotas, slices, strict=True))
