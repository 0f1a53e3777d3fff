"""Locks, rate limits and counters in Redis. Each operation is one script."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from ...driver import locks
from ...driver.locks import stored_key
from ...driver.rate_limits import Quota, reopens
from ...driver.validation import seconds as length
from .failover import PrimaryReplaced
from .scripts import Argument, Scripts, member
from .values import decoded

# How many locks one script reads.
_LOCK_CHUNK_SIZE = 100

# How many jobs' rate limit reservations one script reads.
_TURN_CHUNK_SIZE = 1_000


class RedisLockBackend(locks.InspectableStore):
    """Stores locks, rate limits and counters under the connection's key prefix."""

    def __init__(self, scripts: Scripts) -> None:
        self._scripts = scripts

    def acquire(self, key: str, holder: locks.Holder, *, places: int = 1, seconds: float) -> locks.Held | locks.Taken:
        """Acquire one of the lock's slots. If all are taken, return the holder whose slot expires first."""
        return self._acquire({key: holder}, places, seconds)[0]

    def acquire_pair(self, holders: Mapping[str, locks.Holder], *, seconds: float) -> list[locks.Held | locks.Taken]:
        """Acquire both locks in one script."""
        return self._acquire(holders, 1, seconds)

    def release_pair(self, holders: Mapping[str, locks.Holder]) -> None:
        """Release both locks in one script."""
        self._change_lock("release", *[part for key, each in holders.items() for part in (stored_key(key), each.id)])

    def _acquire(
        self, holders: Mapping[str, locks.Holder], places: int, seconds: float
    ) -> list[locks.Held | locks.Taken]:
        slots = [part for key, holder in holders.items() for part in (stored_key(key), *_holder_arguments(holder))]
        acquired, *taken = self._change_lock("acquire", places, repr(length(seconds, what="seconds")), *slots)
        held: list[locks.Held | locks.Taken] = [locks.Held()] * acquired
        return [*held, locks.Taken(decoded(taken[0]), float(taken[1]), decoded(taken[2]))] if taken else held

    def extend(self, key: str, holder: locks.Holder, *, seconds: float) -> bool:
        """Extend the holder's slot to `seconds` from now. Returns false if the holder has lost it."""
        return bool(self._change_lock("extend", stored_key(key), holder.id, repr(length(seconds, what="seconds"))))

    def hand_over(self, key: str, holder: locks.Holder, to: locks.Holder, *, seconds: float) -> bool:
        """Pass the holder's slot to `to` without freeing it. Returns whether `to` now has a slot."""
        lifetime = repr(length(seconds, what="seconds"))
        return bool(self._change_lock("hand_over", stored_key(key), holder.id, *_holder_arguments(to), lifetime))

    def release(self, key: str, holder: locks.Holder) -> bool:
        """Release the holder's slot. Returns whether a slot was held."""
        return bool(self._change_lock("release", stored_key(key), holder.id))

    def _change_lock(self, script: str, *arguments: Argument) -> Any:
        """Run a lock's script, and repeat it on the new primary after a failover. It is idempotent for its holder."""
        try:
            return self._scripts.run(script, *arguments)
        except PrimaryReplaced:
            return self._scripts.run(script, *arguments)

    def book(self, quotas: Sequence[Quota], *, owner: str, name: str, ahead: bool = True) -> locks.Granted | locks.Turn:
        """Count one job start against every quota. If any quota is exhausted, none of them is changed."""
        return self._admit(quotas, owner, name, ahead=ahead, has_waited=False)

    def claim(self, quotas: Sequence[Quota], *, owner: str, name: str) -> locks.Granted | locks.Turn:
        """Like `book`, but once the job's turn has begun, only job starts can hold it back."""
        return self._admit(quotas, owner, name, ahead=True, has_waited=True)

    def _admit(
        self, quotas: Sequence[Quota], owner: str, name: str, *, ahead: bool, has_waited: bool
    ) -> locks.Granted | locks.Turn:
        arguments: list[Argument] = [owner, stored_key(name), "1" if ahead else "", int(has_waited), len(quotas)]
        for quota in quotas:
            arguments += [stored_key(quota.key), quota.amount, repr(quota.length), quota.span]
        is_granted, *reply = self._scripts.run("book", *arguments)
        if is_granted:
            places = [locks.Place(quota, int(number)) for quota, number in zip(quotas, reply, strict=True)]
            return locks.Granted(tuple(places))
        at, wait, blocker = reply
        return locks.Turn(float(at), float(wait), int(blocker))

    def give_back(self, owner: str | None, places: Sequence[locks.Place] = ()) -> bool:
        """Release the rate limit slots reserved by `owner`, and the unused slots listed in `places`."""
        arguments: list[Argument] = [owner or "", len(places)]
        for place in places:
            arguments += [stored_key(place.quota.key), place.number, reopens(place.quota, place.number)]
        return bool(self._scripts.run("give_back", *arguments))

    def holds(self, *, after: tuple[str, int] = ("", -1), limit: int = 50) -> list[locks.Hold]:
        """Return a page of the held lock slots, ordered by key and slot. Reads the names of all locks."""
        found: list[locks.Hold] = []
        names = sorted(decoded(name) for name in self._scripts.run("lock_keys"))
        remaining = [name for name in names if name >= after[0]]
        for key, held in zip(remaining, self._scripts.run_in_chunks("holds", remaining, _LOCK_CHUNK_SIZE), strict=True):
            found += [hold for hold in _holds(key, held) if (hold.key, hold.place) > after]
            if len(found) >= limit:
                break
        return found[:limit]

    def free(self, hold: locks.Hold) -> bool:
        """Force-release a lock slot. Returns false if its holder no longer holds a slot."""
        return bool(self._change_lock("release", hold.key, hold.holder))

    def turns(self, *, limit: int = 50) -> list[locks.BookedTurn]:
        """Return the unexpired rate limit reservations, ordered by expiry."""
        turns: list[locks.BookedTurn] = []
        for skipped in range(0, limit, _TURN_CHUNK_SIZE):
            jobs, *found = self._scripts.run("turns", min(limit - skipped, _TURN_CHUNK_SIZE), skipped)
            turns += _turns(found)
            if jobs < _TURN_CHUNK_SIZE:
                break
        return sorted(turns, key=lambda turn: turn.until)[:limit]

    def last_turns(self, *, limit: int) -> list[locks.BookedTurn]:
        """Return the reservations of up to `limit` jobs whose turns expire last."""
        return _turns(self._scripts.run("last_turns", limit)) if limit else []

    def scan_turns(self) -> Iterator[list[locks.BookedTurn]]:
        """Yield all unexpired reservations, with one script per chunk."""
        cursor = b"0"
        while True:
            cursor, *found = self._scripts.run("scan_turns", cursor, _TURN_CHUNK_SIZE)
            yield _turns(found)
            if int(cursor) == 0:
                return

    def tally(self, key: str, add: int = 1, *, seconds: float) -> locks.Tally:
        """Increment a counter and return its new value."""
        count, ends, left = self._scripts.run("tally", stored_key(key), add, repr(length(seconds, what="seconds")))
        return locks.Tally(count, float(ends), float(left))

    def counts(self, keys: Collection[str]) -> Mapping[str, int]:
        """Read several counters. An expired counter reads as 0."""
        return dict(zip(keys, self._scripts.run_in_chunks("counts", [*map(stored_key, keys)]), strict=True))

    def clear(self, key: str) -> bool:
        """Delete the counter. Returns whether it existed."""
        return bool(self._scripts.run("end_tally", stored_key(key)))


def _turns(found: Sequence[bytes]) -> list[locks.BookedTurn]:
    rows = zip(found[::4], found[1::4], found[2::4], found[3::4], strict=True)
    return [
        locks.BookedTurn(decoded(key), decoded(job_id), float(until), decoded(name))
        for key, job_id, until, name in rows
    ]


def _holds(key: str, held: Sequence[bytes]) -> list[locks.Hold]:
    """Parse a lock's (holder, job, expiry) triples. Slots are numbered in the order of their holder ids."""
    rows = sorted(zip(held[::3], held[1::3], held[2::3], strict=True))
    return [
        locks.Hold(key, slot, decoded(holder), decoded(job_id), float(until))
        for slot, (holder, job_id, until) in enumerate(rows)
    ]


def _holder_arguments(holder: locks.Holder) -> list[Argument]:
    reservation = holder.delivery
    if reservation is None:
        return [holder.id, holder.job_id, "", ""]
    job = reservation.envelope
    return [holder.id, holder.job_id, job.queue, member(reservation.receipt, job.id)]
