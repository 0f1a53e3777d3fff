"""Compiles SQLAlchemy Core statements once per server, then runs them as text.

Compiling a statement takes longer than running it. A worker repeats the same few statements, and most statements are
never used by a given process, so each is compiled on first use.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, cached_property
from typing import Any

import sqlalchemy as sa

from ..transitions import chunked
from .servers.dialect import NOW, Dialect, Statement

# SQLite before 3.32 allows 999 parameters, and a statement has a few besides its list of values.
_VALUE_CHUNK_SIZE = 512


def parameter(name: str, type_: sa.types.TypeEngine[Any] | type[sa.types.TypeEngine[Any]]) -> sa.BindParameter[Any]:
    """Return a bind parameter.

    In an UPDATE, `name` must not match a column name. Otherwise Core treats the parameter as that column's new value.
    """
    return sa.bindparam(name, type_=type_)


def column_parameters(table: sa.Table, *names: str, suffix: str = "") -> dict[str, sa.BindParameter[Any]]:
    """Map each of these columns to a parameter with the column's type, named after the column plus `suffix`."""
    return {name: parameter(f"{name}{suffix}", table.c[name].type) for name in names}


def update_columns(table: sa.Table, *names: str) -> sa.Update:
    """Build an UPDATE that sets each of these columns to the parameter `<column>_now`."""
    return sa.update(table).values(column_parameters(table, *names, suffix="_now"))


def constant(value: int) -> sa.ColumnElement[int]:
    """Return an inline integer literal, so that the query planner sees its value."""
    return sa.literal_column(str(value), sa.Integer)


def padded(name: str, values: Sequence[object], *, step: int | None = None) -> dict[str, object]:
    """Return the values as numbered parameters.

    The list is padded with its last value to a power of two, or a multiple of `step`, so that a few statements cover
    all sizes.
    """
    size = 1 << (len(values) - 1).bit_length() if step is None else -(-len(values) // step) * step
    return {f"{name}{index}": values[min(index, len(values) - 1)] for index in range(size)}


def in_chunks(name: str, values: Sequence[object], size: int = _VALUE_CHUNK_SIZE) -> list[dict[str, object]]:
    """Split the values into chunks that fit into one statement, and return each as `padded` parameters."""
    return [padded(name, chunk) for chunk in chunked(values, size)]


def placeholders(name: str, size: int, type_: type[sa.types.TypeEngine[Any]]) -> list[sa.BindParameter[Any]]:
    """Return the bind parameters for the values from `padded`."""
    return [parameter(f"{name}{index}", type_) for index in range(size)]


def limited(select: sa.Select[Any]) -> sa.Select[Any]:
    """Apply a LIMIT taken from the `limit` parameter."""
    # Without an explicit offset, Core adds an offset parameter with a generated name.
    return select.limit(parameter("limit", sa.Integer)).offset(constant(0))


def lowest(column: sa.Column[Any], *conditions: sa.ColumnElement[bool]) -> sa.ScalarSelect[Any]:
    """Select the lowest value of an indexed column, or NULL."""
    # For `min()`, PostgreSQL reads all matching rows if stale statistics say that there are few.
    found = sa.select(column).where(*conditions).order_by(column).limit(constant(1)).offset(constant(0))
    return found.correlate_except(column.table).scalar_subquery()


class Compiler:
    """Compiles statements for one server.

    `now` is the current time in statements: the server's clock, or a parameter with `local_clock`.
    """

    def __init__(self, dialect: Dialect, engine: sa.Engine, *, local_clock: bool) -> None:
        self.dialect = dialect
        self.local_clock = local_clock
        self.now = dialect.as_double(parameter(NOW, sa.Double)) if local_clock else dialect.server_time
        self._engine = engine

    def __call__(self, statement: sa.sql.ClauseElement) -> Statement:
        """Wrap the statement so that it is compiled on first use."""
        return _CompiledStatement(statement, self._engine.dialect)

    def for_each_size(self, build: Callable[[int], sa.sql.ClauseElement]) -> Callable[[int], Statement]:
        """Return a function that builds and compiles the statement once per number of `placeholders`."""
        return cache(lambda size: self(build(size)))

    def timestamp(self, name: str) -> sa.ColumnElement[float]:
        """Return an SQL expression for a timestamp, whose values come from `rows.timestamp_parameters`."""
        # Some servers recompute the time at each reference. The CASE avoids that for absolute timestamps.
        is_relative = parameter(f"{name}_relative", sa.Integer) == constant(1)
        since = sa.case((is_relative, self.now), else_=sa.literal_column("0.0", sa.Double))
        return parameter(f"{name}_amount", sa.Double) + since

    def select_expired(self, table: sa.Table) -> sa.Select[Any]:
        """Select and lock the primary keys of up to `limit` rows whose `until` has passed, oldest first."""
        expired = sa.select(*table.primary_key).where(table.c.until < self.now).order_by(table.c.until)
        return self.dialect.skip_locked(limited(expired))


class _CompiledStatement(Statement):
    """A statement that is compiled on first use."""

    def __init__(self, element: sa.sql.ClauseElement, dialect: sa.Dialect) -> None:
        self._element = element
        self._dialect = dialect

    # mypy treats a cached property as read-only.
    @cached_property
    def text(self) -> str:  # type: ignore[override]
        return str(self._compiled)

    @cached_property
    def names(self) -> tuple[str, ...] | None:  # type: ignore[override]
        positions = self._compiled.positiontup
        return None if positions is None else tuple(positions)

    @cached_property
    def _compiled(self) -> sa.sql.compiler.SQLCompiler:
        compiled = self._element.compile(dialect=self._dialect)
        assert isinstance(compiled, sa.sql.compiler.SQLCompiler)
        return compiled
