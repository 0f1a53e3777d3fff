"""The rows that a transaction has inserted on SQLite. Unless it commits, SQLite gives their ids to the next rows."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState, Mapper


class InsertedRows:
    """A flush reports the key of each new row. Of any other insert, only the table is known."""

    def __init__(self) -> None:
        self._keys: set[object] = set()
        self._flushed: list[InstanceState[object]] = []
        # Tables with rows whose keys are unknown, from before and after the start of the latest flush.
        self._earlier_tables: set[str] = set()
        self._recent_tables: set[str] = set()
        # For each of those tables, the keys of the rows that were in the session before the insert.
        self._older_keys: dict[str, tuple[object, ...]] = {}

    def record_insert(self, table: str, loaded_keys: Iterable[object]) -> None:
        """Record an INSERT statement, which may be part of a flush, and rows that are known to predate it."""
        if table not in self._earlier_tables and table not in self._recent_tables:
            self._older_keys[table] = tuple(loaded_keys)
        self._recent_tables.add(table)

    def begin_flush(self) -> None:
        """Record that the rows reported from now on do not account for the inserts so far."""
        self._earlier_tables |= self._recent_tables

    def record_flushed(self, rows: Iterable[InstanceState[object]]) -> None:
        """Record the new rows of a flush, which get their keys when it ends."""
        self._flushed = list(rows)

    def end_flush(self) -> None:
        """Record the keys of the rows that the flush has inserted."""
        mappers = {row.key: row.mapper for row in self._flushed if row.key is not None}
        self._flushed = []
        self._keys.update(mappers)
        for mapper in set(mappers.values()):
            self._recent_tables -= _table_names(mapper)

    def may_include(self, model: type, identity: tuple[object, ...]) -> bool:
        """Whether the row with this primary key is, or could be, an inserted row with a generated id."""
        from sqlalchemy import inspect  # an app without sessions never imports SQLAlchemy

        mapper: Mapper[object] | None = inspect(model, raiseerr=False)
        if mapper is None or not any(isinstance(part, int) for part in identity):
            return False
        key = mapper.identity_key_from_primary_key(identity)
        tables = _table_names(mapper) & (self._earlier_tables | self._recent_tables)
        return key in self._keys or any(key not in self._older_keys[table] for table in tables)


def _table_names(mapper: Mapper[object]) -> set[str]:
    return {table.name.lower() for table in mapper.tables}
