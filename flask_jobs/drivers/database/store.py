"""The database `Store`: locks, rate limits and counters."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import Any, ClassVar

import sqlalchemy as sa

from ... import clock
from ...driver.locks import (
    BookedTurn,
    Granted,
    Held,
    Hold,
    Holder,
    InspectableStore,
    Place,
    Taken,
    Tally,
    Turn,
    stored_key,
)
from ...driver.rate_limits import Quota
from ...driver.validation import seconds as length
from ...errors import StoreRefused
from .base import DatabaseBase
from .locks import Locks
from .schema import tallies
from .servers.errors import retry_on_conflict
from .statements import Compiler, OwnTransaction, chunked, limited, padded, parameter, placeholders

# The number of rate limit reservations or counter updates between sweeps of expired rows.
_SWEEP_THRESHOLD = 50


class DatabaseStore(InspectableStore):
    """Runs each lock, rate limit and counter operation in a separate driver transaction."""

    locks_class: ClassVar[type[Locks]] = Locks

    def __init__(self, database: DatabaseBase) -> None:
        self._locks = self.locks_class(database, retry_after=database.retry_after)
        self._counts = Counts(database)
        self._database = database
        self._bookings = database.bookings
        self._calls = _SWEEP_THRESHOLD

    def acquire(self, key: str, holder: Holder, *, places: int = 1, seconds: float) -> Held | Taken:
        """Acquire one of the lock's slots. If all are taken, return the holder whose slot expires first."""
        self._locks.sweep()
        return self._locks.acquire(stored_key(key), holder, places, length(seconds, what="seconds"))

    def extend(self, key: str, holder: Holder, *, seconds: float) -> bool:
        """Extend the slot to `seconds` from now. Return False if the holder has lost it."""
        return self._locks.extend(stored_key(key), holder, length(seconds, what="seconds"))

    def release(self, key: str, holder: Holder) -> bool:
        """Release the holder's slot, leaving the lock's other slots untouched."""
        return self._locks.release(stored_key(key), holder.id)

    def book(self, quotas: Sequence[Quota], *, owner: str, name: str, ahead: bool = True) -> Granted | Turn:
        """Charge the quotas if they all allow a job to start now. Otherwise return the next available start time."""
        self._calls += 1
        if self._calls >= _SWEEP_THRESHOLD:
            self._calls = 0
            self._sweep_bookings()
        result = self._book([_with_stored_key(quota) for quota in quotas], owner, stored_key(name), ahead)
        if isinstance(result, Turn):
            return result
        return Granted(tuple([Place(quota, place.number) for quota, place in zip(quotas, result.places, strict=True)]))

    @retry_on_conflict
    def give_back(self, owner: str | None, places: Sequence[Place] = ()) -> bool:
        """Cancel the owner's reserved slots, and restore the unused capacity in `places` to its quotas."""
        stored_places = [Place(_with_stored_key(place.quota), place.number) for place in places]
        with self._database.writing(durable=False) as transaction:
            was_booked = owner is not None and self._bookings.release(transaction, owner)
            self._bookings.return_places(transaction, stored_places)
            return was_booked

    def holds(self, *, after: tuple[str, int] = ("", -1), limit: int = 50) -> list[Hold]:
        """Return a page of held slots, ordered by key and slot."""
        return self._locks.page(after, limit)

    def free(self, hold: Hold) -> bool:
        """Release a slot on behalf of its holder. Return False if the slot is no longer held."""
        return self._locks.release(hold.key, hold.holder)

    def turns(self, *, limit: int = 50) -> list[BookedTurn]:
        """Return the start times that jobs have reserved and that have not expired, earliest expiry first."""
        with self._database.reading() as transaction:
            return self._bookings.turns(transaction, limit)

    def tally(self, key: str, add: int = 1, *, seconds: float) -> Tally:
        """Add to a counter, and return its new value."""
        if not add:
            return self._counts.read(stored_key(key))
        return self._counts.add(stored_key(key), add, length(seconds, what="seconds"))

    def counts(self, keys: Collection[str]) -> Mapping[str, int]:
        """Read several counters. An expired counter reads as 0."""
        found = self._counts.read_many([stored_key(key) for key in keys])
        return {key: found.get(stored_key(key), 0) for key in keys}

    def clear(self, key: str) -> bool:
        """Delete the counter. Return whether it existed."""
        return self._counts.clear(stored_key(key))

    @retry_on_conflict
    def _book(self, quotas: Sequence[Quota], owner: str, name: str, ahead: bool) -> Granted | Turn:
        with self._database.writing(durable=False) as transaction:
            return self._bookings.book(transaction, quotas, owner=owner, name=name, ahead=ahead)

    @retry_on_conflict
    def _sweep_bookings(self) -> None:
        with self._database.writing(durable=False) as transaction:
            self._bookings.sweep(transaction)


def _with_stored_key(quota: Quota) -> Quota:
    return replace(quota, key=stored_key(quota.key))


_COUNT_KEY = parameter("tally_key", sa.String)
_OF_COUNT = tallies.c.key == _COUNT_KEY

# Maximum counters deleted per sweep.
_SWEEP_LIMIT = 20

_MAX_ATTEMPTS = 100


class Counts:
    """Stores expiring counters in a table."""

    def __init__(self, database: DatabaseBase) -> None:
        compile_ = database.compile
        dialect = compile_.dialect
        self._database = database
        self._find = compile_(sa.select(tallies.c.count, tallies.c.until).where(_OF_COUNT))
        count, until = (
            sa.select(column).where(_OF_COUNT).scalar_subquery() for column in (tallies.c.count, tallies.c.until)
        )
        self._read = compile_(sa.select(compile_.now, count, until))
        self._read_many = cache(lambda size: compile_(_live_counts(compile_, size)))
        self._lock = compile_(dialect.for_update(sa.select(tallies.c.count, tallies.c.until).where(_OF_COUNT)))
        self._select_now = compile_(sa.select(compile_.now))
        self._add = compile_(_add_count(compile_))
        self._write = compile_(_write_count())
        self._remove = compile_(sa.delete(tallies).where(_OF_COUNT))
        self._old = compile_(dialect.skip_locked(limited(_ended_counts(compile_))))
        self._calls = _SWEEP_THRESHOLD

    @retry_on_conflict
    def read(self, key: str) -> Tally:
        """Return the counter without changing it."""
        now, count, until = self._database.read_autocommit(self._read, {"tally_key": key})[0]
        return Tally(0, now, 0.0) if until is None or until <= now else Tally(count, until, until - now)

    @retry_on_conflict
    def read_many(self, keys: Sequence[str]) -> dict[str, int]:
        """Return the values of the unexpired counters with these keys."""
        found: dict[str, int] = {}
        with self._database.reading() as transaction:
            for chunk in chunked(keys):
                params = padded("tally_key", chunk)
                found.update(transaction.rows(self._read_many(len(params)), params))
        return found

    @retry_on_conflict
    def add(self, key: str, add: int, seconds: float) -> Tally:
        """Increment the counter. Only the first increment sets its expiry."""
        self._sweep()
        with self._database.writing(durable=False) as transaction:
            for _ in range(_MAX_ATTEMPTS):
                for before, until in transaction.rows(self._lock, {"tally_key": key}):
                    now = self._now(transaction)
                    ends = until if until > now else now + seconds
                    count = add + (before if until > now else 0)
                    transaction.run(self._write, {"tally_key": key, "count_now": count, "until_now": ends})
                    return Tally(count, ends, ends - now)
                transaction.run(self._add, {"tally_key": key})
        raise StoreRefused(
            f"The counter {key!r} was not updated: it was deleted concurrently on every attempt. Nothing was written."
        )

    @retry_on_conflict
    def clear(self, key: str) -> bool:
        """Delete the counter. Return whether it existed."""
        with self._database.writing(durable=False) as transaction:
            now = self._now(transaction)
            found = transaction.rows(self._find, {"tally_key": key})
            gone = transaction.run(self._remove, {"tally_key": key}) if found else 0
            return gone > 0 and float(found[0][1]) > now

    def _sweep(self) -> None:
        self._calls += 1
        if self._calls < _SWEEP_THRESHOLD:
            return
        self._calls = 0
        with self._database.writing(durable=False) as transaction:
            for (key,) in transaction.rows(self._old, {"limit": _SWEEP_LIMIT}):
                transaction.run(self._remove, {"tally_key": key})

    def _now(self, transaction: OwnTransaction) -> float:
        return float(transaction.rows(self._select_now, {"now": clock.now()})[0][0])


def _add_count(compile_: Compiler) -> sa.Insert:
    values = {"key": _COUNT_KEY, "count": sa.literal_column("0", sa.BigInteger), "until": compile_.now}
    row = sa.select(*values.values()).where(sa.true())
    return compile_.dialect.insert_new(tallies, list(values), row, unique=tallies.c.key)


def _live_counts(compile_: Compiler, size: int) -> sa.Select[Any]:
    keys = placeholders("tally_key", size, sa.String)
    return sa.select(tallies.c.key, tallies.c.count).where(tallies.c.key.in_(keys), tallies.c.until > compile_.now)


def _write_count() -> sa.Update:
    count, until = parameter("count_now", sa.BigInteger), parameter("until_now", sa.Double)
    return sa.update(tallies).where(_OF_COUNT).values(count=count, until=until)


def _ended_counts(compile_: Compiler) -> sa.Select[Any]:
    return sa.select(tallies.c.key).where(tallies.c.until < compile_.now).order_by(tallies.c.until)
