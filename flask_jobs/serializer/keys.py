"""Uses column types to convert primary key values that have no storage format, such as enum members."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeDecorator, TypeEngine

from .codec import SCALAR_CLASSES, ColumnValue
from .datetimes import unfrozen


def to_stored(value: Any, column_type: TypeEngine[Any], find_dialect: Callable[[], sa.Dialect]) -> object:
    """Convert a key value to a scalar or `ColumnValue`. Raises `TypeError`, or whatever the column type raises."""
    if value is None or unfrozen(type(value)) in SCALAR_CLASSES:
        return value
    dialect = find_dialect()
    column_type = column_type.dialect_impl(dialect)
    if isinstance(column_type, TypeDecorator):
        with suppress(NotImplementedError):
            value = column_type.process_bind_param(value, dialect)
        return ColumnValue(to_stored(value, column_type.impl_instance, find_dialect))
    if _is_enum(column_type) and (process := column_type.bind_processor(dialect)):
        return ColumnValue(process(value))
    if isinstance(value, Enum):
        return to_stored(value.value, column_type, find_dialect)
    if type(value).__module__ == "ipaddress":  # psycopg returns these for INET and CIDR
        return str(value)
    if isinstance(value, tuple(SCALAR_CLASSES)):
        return value
    raise TypeError(f"{type(column_type).__name__} does not convert {type(value).__qualname__} to a scalar")


def from_stored(stored: object, column_type: TypeEngine[Any], find_dialect: Callable[[], sa.Dialect]) -> object:
    """Reverse `to_stored`. Errors from the column type, which may have changed since, are not caught."""
    if not isinstance(stored, ColumnValue):
        return stored
    dialect = find_dialect()
    column_type = column_type.dialect_impl(dialect)
    if isinstance(column_type, TypeDecorator):
        value = from_stored(stored.value, column_type.impl_instance, find_dialect)
        with suppress(NotImplementedError):
            return column_type.process_result_value(value, dialect)
        return value
    if _is_enum(column_type) and (process := column_type.result_processor(dialect, None)):
        return process(stored.value)
    return from_stored(stored.value, column_type, find_dialect)


def _is_enum(column_type: TypeEngine[Any]) -> bool:
    return isinstance(column_type, sa.Enum)
