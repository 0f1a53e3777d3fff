"""The rows that a transaction has inserted on SQLite. Unless it commits, SQLite gives their ids to the next rows."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState, Mapper


class InsertedRows:
    """A flush reports the key of each new row. Of any other insert, only the table is known."""

    def __init__(self) -> None:
        self._keys: set[object] = set()
        # Tables with rows whose keys are unknown, from before and after the start of the latest flush.
        self._earlier_tables: set[str] = set()
        self._recent_tables: set[str] = set()

    def record_insert(self, table: str) -> None:
        """Record an INSERT statement, which may be part of a flush."""
        self._recent_tables.add(table)

    def begin_flush(self) -> None:
        """Record that the rows reported from now on do not account for the inserts so far."""
        self._earlier_tables |= self._recent_tables

    def record_flushed(self, row: InstanceState[object]) -> None:
        """Record a row that the flush has inserted."""
        self._keys.add(row.identity_key)
        if self._recent_tables:
            self._recent_tables -= _table_names(row.mapper)

    def may_include(self, model: type, identity: tuple[object, ...]) -> bool:
        """Whether the row with this primary key is, or could be, one of the inserted rows."""
        from sqlalchemy import inspect  # an app without sessions never imports SQLAlchemy

        mapper: Mapper[object] | None = inspect(model, raiseerr=False)
        if mapper is None:
            return False
        if mapper.identity_key_from_primary_key(identity) in self._keys:
            return True
        return bool(_table_names(mapper) & (self._earlier_tables | self._recent_tables))


def _table_names(mapper: Mapper[object]) -> set[str]:
    return {table.name.lower() for table in mapper.tables}
