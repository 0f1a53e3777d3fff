"""The queries of a schedule with `for_each`.

The statement is not inspected until it is used, because that configures the mappers, and some may not be imported yet.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import Mapper, Query, Session, load_only
from sqlalchemy.sql import visitors

from .. import clock
from ..errors import ConfigurationError, InvalidArgument
from ..sessions.own_reads import own_reads

PAGE_SIZE = 500

# With more due values than this, reading every row is cheaper than listing them.
_MAX_LISTED = 500

# A number within this many seconds of the current time looks like a timestamp.
_TIMESTAMP_RANGE = 400 * 86_400

Values = tuple[Any, ...]


class RowQuery:
    """Selects rows with their timings. `columns` maps ``cron``, ``every`` or ``timezone`` to a column."""

    def __init__(self, for_each: object, columns: Mapping[str, Any]) -> None:
        if isinstance(for_each, type) and isinstance(sa.inspect(for_each, raiseerr=False), Mapper):
            for_each = sa.select(for_each)
        elif isinstance(for_each, Query):
            for_each = for_each.statement
        if not isinstance(for_each, sa.Select):
            raise InvalidArgument(
                f"for_each must be a model or a select() or query of one, or a function that returns one, not "
                f"{type(for_each).__name__}."
            )
        if not for_each.compare(for_each.limit(None).offset(None)):
            raise InvalidArgument("The query of for_each is read in pages. Replace limit() and offset() with where().")
        self._rows: sa.Select[Any] = for_each.order_by(None)
        self.columns = columns
        if any(isinstance(each, sa.ColumnElement) and isinstance(each.type, sa.JSON) for each in self.columns.values()):
            raise InvalidArgument("A timing cannot be JSON. Add .as_string(), as in User.settings['cron'].as_string().")

    @property
    def model_name(self) -> str:
        """The name of the selected class."""
        return str(self._rows.column_descriptions[0]["name"])

    def find_model(self) -> type:
        """Return the selected class. Raises `ConfigurationError` unless it is one model with its timings."""
        model: type = sa.inspect(self._with_timings.column_descriptions[0]["entity"]).mapper.class_
        return model

    def find_fixed_time(self) -> object:
        """Return a value in the query that looks like a date or time, or None."""
        values = (each.value for each in visitors.iterate(self._rows) if isinstance(each, sa.BindParameter))
        return next(filter(_is_time, values), None)

    def try_out(self, session: Session) -> None:
        """Let the database validate the query, without reading a row."""
        self._read(session, self._with_timings.order_by(*self._key).limit(0))

    @own_reads()
    def read_timings(self, session: Session) -> list[Values]:
        """Return the distinct values of the timing columns."""
        query = self._with_timings.with_only_columns(*self.columns.values(), maintain_column_froms=True)
        return [tuple(values) for values in session.execute(query.distinct())]

    def read_page(self, session: Session, timings: Collection[Values], *, after: object) -> Sequence[Any]:
        """Return the next rows that may have one of these timings, each followed by its values."""
        query = self._with_timings.order_by(*self._key).limit(PAGE_SIZE)
        for column, values in zip(self.columns.values(), map(set, zip(*timings, strict=True)), strict=True):
            # Any other type may convert values, so that a value that was read does not match its own row.
            if len(values) <= _MAX_LISTED and isinstance(column.type, sa.String | sa.Integer | sa.Interval):
                is_listed = column.in_(values - {None})
                query = query.where(sa.or_(is_listed, column.is_(None)) if None in values else is_listed)
        if after is not None:
            query = query.where(sa.tuple_(*self._key) > _identity(after))
        page = self._read(session, query)
        # A join can give a row several timings, and the page may end among them.
        return [*page, *self.read_row(session, page[-1][0])] if page else page

    def read_row(self, session: Session, row: object) -> Sequence[Any]:
        """Like `read_page`, for one row. The result is empty if the query no longer selects it."""
        is_row = (column == value for column, value in zip(self._key, _identity(row), strict=True))
        return self._read(session, self._with_timings.where(*is_row))

    @own_reads()
    def _read(self, session: Session, query: sa.Select[Any]) -> Sequence[Any]:
        try:
            return session.execute(query).unique().all()
        except (LookupError, ValueError):  # one row's unreadable value must not hold up the page
            return session.execute(query.options(load_only(*self._key))).unique().all()

    @cached_property
    def _key(self) -> list[Any]:
        entity = self._rows.column_descriptions[0]["entity"]
        mapper = sa.inspect(entity).mapper
        return [getattr(entity, mapper.get_property_by_column(column).key) for column in mapper.primary_key]

    @cached_property
    def _with_timings(self) -> sa.Select[Any]:
        first, *others = self._rows.column_descriptions
        if others or first["expr"] is not first.get("entity"):
            raise ConfigurationError("The query of for_each must select one model, as in select(User).where(...).")
        query: sa.Select[Any] = self._rows.add_columns(*self.columns.values())
        if len(query.get_final_froms()) > len(self._rows.get_final_froms()):
            raise ConfigurationError("A timing column belongs to another table. Join it in the query of for_each.")
        return query


def _identity(row: object) -> Values:
    identity: Values = sa.inspect(row, raiseerr=True).identity
    return identity


def _is_time(value: object) -> bool:
    if isinstance(value, list | tuple):
        return any(map(_is_time, value))
    if isinstance(value, str):
        return re.match(r"\d{4}-\d\d-\d\d\b", value) is not None
    if isinstance(value, int | float):
        return abs(value - clock.now()) < _TIMESTAMP_RANGE
    return isinstance(value, dt.date | dt.time)
