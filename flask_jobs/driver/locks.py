"""The store interface: locks, rate limits and counts that running jobs share.

Each operation is one atomic step by the store's own clock (the local one, where a connection asks for it). Its cost is
bounded, however many keys there are. Each operation also removes a few expired entries. If the store is unavailable, an
operation raises `ConnectionLost` or `StoreRefused`.

A key is any non-empty string, compared exactly. Locks, limits and counts have separate keys.
"""

from __future__ import annotations

import hashlib
import re
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from ..errors import InvalidArgument
from .envelope import Reservation
from .rate_limits import Quota

READABLE = 100
"""The longest key that is stored as it is, in characters. A longer key, or one with spaces or non-ASCII, is hashed."""

_AS_IT_IS = re.compile(rf"[!-\"$-~][!-~]{{0,{READABLE - 1}}}")


def stored_key(key: str) -> str:
    """Return what a store saves for the key: the same text for the same key, and different texts for different keys."""
    if not isinstance(key, str) or not key:
        raise InvalidArgument(f"A key must be a non-empty string, not {key!r}.")
    if _AS_IT_IS.fullmatch(key):
        return key
    return f"#{hashlib.sha256(key.encode('utf-8', 'surrogatepass')).hexdigest()}"


@dataclass(frozen=True, slots=True)
class Holder:
    """The owner of a lock: one reservation of a job.

    With `delivery`, the reservation itself, the lock lasts exactly as long as that reservation's lease; the reservation
    must belong to the connection that provides the store. Without `delivery` the lock has its own expiry, which
    `extend` postpones.
    """

    job_id: str
    receipt: str
    delivery: Reservation | None = None

    @property
    def id(self) -> str:
        """The text that identifies the holder; two reservations of one job are two holders."""
        return stored_key(f"{self.job_id}/{self.receipt}")


@dataclass(frozen=True, slots=True)
class Held:
    """Result of `acquire`: the caller holds the lock."""


@dataclass(frozen=True, slots=True)
class Taken:
    """Result of `acquire`: a reservation of this job holds the lock, which expires at `until` (store's clock)."""

    job_id: str
    until: float


@dataclass(frozen=True, slots=True)
class Place:
    """One start that a rate limit has counted."""

    quota: Quota
    number: int


@dataclass(frozen=True, slots=True)
class Granted:
    """Result of `book`: the job may start now, and each rate limit has counted one start."""

    places: tuple[Place, ...]


@dataclass(frozen=True, slots=True)
class Turn:
    """Result of `book`: the job may start at this instant, in `wait` seconds.

    `blocker` is the index of the rate limit that makes the job wait.
    """

    at: float
    wait: float
    blocker: int


@dataclass(frozen=True, slots=True)
class Tally:
    """A counter that expires at `ends`, in `left` seconds. A missing counter is 0 and expires now."""

    count: int
    ends: float
    left: float


class Store(ABC):
    """Shared locks, rate limits and counts. Safe to call from several threads and processes."""

    @abstractmethod
    def acquire(self, key: str, holder: Holder, *, places: int = 1, seconds: float) -> Held | Taken:
        """Take one of the lock's `places`, or return the holder whose lock ends first.

        A holder without a reservation gets the lock for `seconds`. A holder that has the lock already keeps it.
        """

    @abstractmethod
    def extend(self, key: str, holder: Holder, *, seconds: float) -> bool:
        """Hold the lock for `seconds` from now; false if the holder has lost it. Never revives an expired lock."""

    @abstractmethod
    def release(self, key: str, holder: Holder) -> bool:
        """Release the holder's own place and no other, and return whether it existed."""

    @abstractmethod
    def book(self, quotas: Sequence[Quota], *, owner: str, name: str, ahead: bool = True) -> Granted | Turn:
        """Ask several rate limits for one start, and count the start with each of them only if all allow it.

        No two quotas may have the same key. If the start is not allowed now, the owner (a job's id) books the earliest
        turn that all limits allow, under `name`. Asking before that turn returns the same turn. Asking within that turn
        is granted. Asking later is a new request. Without `ahead` nothing is booked. The starts that are granted and
        booked together never exceed a quota.
        """

    @abstractmethod
    def give_back(self, owner: str | None, places: Sequence[Place] = ()) -> bool:
        """Cancel the turns booked by `owner`, if given, and refund these unused starts.

        Returns whether the owner had booked anything.
        """

    @abstractmethod
    def tally(self, key: str, add: int = 1, *, seconds: float) -> Tally:
        """Increment and return a counter that expires `seconds` after its creation. Adding 0 only reads it."""

    def counts(self, keys: Collection[str]) -> Mapping[str, int]:
        """Read several counters; expired ones are 0. Uses one round trip if the store supports it."""
        return {key: self.tally(key, 0, seconds=1.0).count for key in keys}

    @abstractmethod
    def clear(self, key: str) -> bool:
        """Reset the counter, and return whether it existed."""


@dataclass(frozen=True, slots=True)
class Hold:
    """A place of a lock that is held, until this instant (store's clock) unless the holder extends it.

    `key` and `holder` are texts as the store has them (see `stored_key`). The places of a key are numbered from 0.
    """

    key: str
    place: int
    holder: str
    job_id: str
    until: float


@dataclass(frozen=True, slots=True)
class BookedTurn:
    """The turn that a rate-limited job is waiting for. It expires at `until` (store's clock).

    `key` is that of the limit's quota, as the store has it.
    """

    key: str
    job_id: str
    until: float


class InspectableStore(Store):
    """A store that lists who holds its locks and who waits for its limits."""

    @abstractmethod
    def holds(self, *, after: tuple[str, int] = ("", -1), limit: int = 50) -> list[Hold]:
        """Return a page of the held places, by key and place; `after` has both of the last one on the previous page."""

    @abstractmethod
    def free(self, hold: Hold) -> bool:
        """Release the place on behalf of its holder; false if it is no longer held."""

    @abstractmethod
    def turns(self, *, limit: int = 50) -> list[BookedTurn]:
        """Return the unexpired booked turns, earliest expiry first."""
