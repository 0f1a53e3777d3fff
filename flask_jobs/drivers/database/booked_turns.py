"""Lists the turns that jobs have booked under rate limits. Each statement reads a bounded range of one index."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import sqlalchemy as sa

from ...driver import PORTION
from ...driver.locks import BookedTurn
from .base import DatabaseBase
from .compiler import Compiler, limited, parameter, placeholders
from .schema import bookings
from .statements import Row, Transaction, rows_in_chunks


class _TurnStatements:
    def __init__(self, compile_: Compiler) -> None:
        turns = sa.select(bookings.c.key, bookings.c.owner, bookings.c.until, bookings.c.name)
        owners = sa.select(bookings.c.owner)
        self.first = compile_(limited(turns.where(bookings.c.until > compile_.now).order_by(bookings.c.until)))
        self.last_owners = compile_(limited(owners.order_by(bookings.c.until.desc())))
        is_next = bookings.c.owner > parameter("owner", sa.String)
        self.next_owners = compile_(limited(owners.where(is_next).order_by(bookings.c.owner)))
        # With the expiry as a condition, the server might prefer its index, and read all bookings.
        with_time = turns.add_columns(compile_.now)
        self.of_owners = compile_.for_each_size(
            lambda size: with_time.where(bookings.c.owner.in_(placeholders("owner", size, sa.String)))
        )


class BookedTurns:
    """Reads the unexpired bookings."""

    def __init__(self, database: DatabaseBase) -> None:
        self._database = database
        self._statements = _TurnStatements(database.compile)

    def first(self, limit: int) -> list[BookedTurn]:
        """Return the turns that expire first."""
        with self._database.reading() as transaction:
            rows = transaction.rows(self._statements.first, {"limit": limit})
        return [BookedTurn(key, owner, float(until), name) for key, owner, until, name in rows]

    def last(self, limit: int) -> list[BookedTurn]:
        """Return all turns of the jobs whose turns expire last."""
        with self._database.reading() as transaction:
            return self._read(transaction, transaction.rows(self._statements.last_owners, {"limit": limit}))

    def scan(self) -> Iterator[list[BookedTurn]]:
        """Yield all turns, with one transaction per chunk of jobs."""
        after = ""
        while True:
            with self._database.reading() as transaction:
                owners = transaction.rows(self._statements.next_owners, {"owner": after, "limit": PORTION})
                turns = self._read(transaction, owners)
            yield turns
            if len(owners) < PORTION:
                return
            (after,) = owners[-1]

    def _read(self, transaction: Transaction, owners: Sequence[Row]) -> list[BookedTurn]:
        rows = rows_in_chunks(transaction, self._statements.of_owners, "owner", sorted({owner for (owner,) in owners}))
        return [BookedTurn(key, owner, float(until), name) for key, owner, until, name, now in rows if until > now]
