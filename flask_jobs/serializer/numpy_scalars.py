"""Converts NumPy scalars to the Python values that they represent, without importing NumPy."""

from __future__ import annotations

import datetime as dt
import sys
from typing import Any

# Python has no type for a year, a month or a week of the calendar.
_PERIODS = ("datetime64[Y]", "datetime64[M]", "datetime64[W]")


def is_scalar(value: object) -> bool:
    """Whether the value has one of NumPy's own scalar types. A subclass does not count, as it may hold more state."""
    return type(value).__module__ == "numpy" and isinstance(value, getattr(sys.modules.get("numpy"), "generic", ()))


def to_python(scalar: Any) -> object | None:
    """Return the scalar's exact Python equivalent, or None if there is none that can be stored."""
    match scalar.dtype.kind:
        case "b":
            return bool(scalar)
        case "i" | "u":
            return int(scalar)
        case "f":
            # The encoder rejects NaN with its own message. Any other difference is the precision of a `longdouble`.
            number = float(scalar)
            return None if number < scalar or number > scalar else number
        case "U":
            return str.__str__(scalar)  # NumPy's own conversions drop trailing null characters
        case "S":
            return bytes.__bytes__(scalar)
        case "M" | "m":
            return _to_time(scalar)
        case _:
            return None


def _to_time(scalar: Any) -> dt.date | dt.timedelta | None:
    name = scalar.dtype.name
    rounded = scalar.astype(name.replace("[ns]", "[us]"))
    if name in _PERIODS or rounded != scalar:
        return None
    value = rounded.item()  # an integer if the unit or the range is beyond Python's
    return value if isinstance(value, dt.date | dt.timedelta) else None
