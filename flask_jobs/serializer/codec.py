"""The storage format for values that have no JSON type.

Each is stored as an object whose only key is a tag, such as ``{"$decimal": "1.10"}``. An application dict that looks
like a tagged value is tagged too. Tags may be added but never changed, because stored values must stay readable.
"""

from __future__ import annotations

import base64
import datetime as dt
import decimal
import math
import re
import uuid
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, Protocol, TypeAlias
from zoneinfo import ZoneInfo

from ..errors import JobsError

JSON: TypeAlias = Any
"""A value that `json` reads and writes."""

DEPTH = 32
"""The maximum nesting depth of containers, dataclasses and codecs."""

MAX_PLAIN_INT = 1 << 63
"""Integers beyond this limit are tagged and written in hex, because Python parses at most 4,300 decimal digits."""

_MAX_KEY_LENGTH = 40

# Matches between a high and a low surrogate. JSON would merge these two characters into one when decoding.
_SPLIT_SURROGATES = re.compile("(?<=[\ud800-\udbff])(?=[\udc00-\udfff])")


class Reference(NamedTuple):
    """A reference to a row: the stored name of its model, and its primary key."""

    model: str
    identity: tuple[Any, ...]

    def __str__(self) -> str:
        return f"{self.model}#{','.join(map(str, self.identity))}"


@dataclass(frozen=True, slots=True)
class ColumnValue:
    """A primary key value as its column type sends it to the database, such as an enum member's name.

    It needs its own tag. Earlier releases would misread an untagged value and report the row as deleted.
    """

    value: object

    def __str__(self) -> str:
        return str(self.value)


class LoadRows(Protocol):
    """Loads referenced rows. Implemented by `ModelReferences.load`, `RowLoader` and `AppRecords.load_rows`."""

    def __call__(self, references: Collection[Reference], /) -> Mapping[Reference, object]: ...


class InvalidValue(Exception):
    """Raised for a value that cannot be encoded or decoded. The value's path is built up as the error propagates."""

    def __init__(self, reason: str, error: type[JobsError] | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.error = error
        self._steps: list[str] = []

    def add_step(self, step: str) -> None:
        """Prepend a step to the path."""
        self._steps.append(step)

    @property
    def field(self) -> str:
        """The name of the field that holds the value."""
        return self._steps[-1]

    @property
    def path(self) -> str:
        """The path to the value, such as ``items[3].price``."""
        return "".join(reversed(self._steps)) or "the payload"


def path_step(key: object, position: int) -> str:
    """Format a dict key as a path step. Non-identifiers may be user data, so show their 1-based position instead."""
    is_name = type(key) is str and key.isidentifier() and len(key) <= _MAX_KEY_LENGTH
    return f"[{key!r}]" if is_name else f"[key {position}]"


@dataclass(frozen=True, slots=True)
class ScalarType:
    """Describes how a scalar type is stored. `read` raises one of `READ_ERRORS` if a value has the wrong type."""

    tag: str
    cls: type
    write: Callable[[Any], JSON]
    read: Callable[[Any], object]


READ_ERRORS = (ValueError, TypeError, KeyError, AttributeError, ArithmeticError, OSError)
"""The errors that invalid stored values can raise, including `ArithmeticError` (numbers) and `OSError` (time zones)."""


def expect(cls: type, raw: JSON) -> JSON:
    """Return the stored value, or raise `TypeError` unless it has exactly this type."""
    if type(raw) is not cls:
        raise TypeError(f"expected {cls.__name__}")
    return raw


def unfrozen(cls: type) -> type:
    """Return the real class behind freezegun's `date` or `datetime`. Other classes are returned unchanged."""
    return cls.__mro__[1] if cls.__module__ == "freezegun.api" else cls


def is_plain(text: str) -> bool:
    """Whether the string survives a JSON round trip."""
    return text.isascii() or _SPLIT_SURROGATES.search(text) is None


def write_split_text(text: str) -> JSON:
    """Encode a string that contains separate surrogates, splitting it so that JSON does not join them."""
    return {"$str": _SPLIT_SURROGATES.split(text)}


def write_int(value: int) -> JSON:
    """Encode an integer of any size."""
    return value if -MAX_PLAIN_INT <= value < MAX_PLAIN_INT else {"$int": f"{value:x}"}


def write_key_part(value: Any) -> JSON:
    """Encode part of a primary key. Codecs do not apply, and a subclass of a scalar is stored as its base class."""
    if type(value) is int:
        return write_int(value)
    if isinstance(value, ColumnValue):
        return {"$column": write_key_part(value.value)}
    if kind := next(filter(None, map(SCALARS_BY_CLASS.get, type(value).__mro__)), None):
        return {kind.tag: kind.write(value)}
    if isinstance(value, float) and not math.isfinite(value):
        raise InvalidValue("has a primary key that is infinite or not a number.")
    return write_int(value) if isinstance(value, int) else value


def read_key_part(raw: JSON) -> Any:
    """Reverse `write_key_part`. Raises one of `READ_ERRORS` for invalid data."""
    if not isinstance(raw, dict):
        return raw
    ((tag, stored),) = raw.items()
    return SCALAR_READERS[tag](stored)


def _write_bytes(value: bytes) -> JSON:
    return base64.b64encode(value).decode("ascii")


def _read_bytes(raw: JSON) -> bytes:
    return base64.b64decode(expect(str, raw), validate=True)


def _write_time(value: dt.time | dt.datetime) -> JSON:
    value = _with_standard_zone(value)
    if not value.fold and _iso_is_enough(value.tzinfo):
        return value.isoformat()
    return [value.replace(tzinfo=None).isoformat(), value.fold, _write_zone(value.tzinfo)]


def _read_time(cls: type[dt.time | dt.datetime], raw: JSON) -> dt.time | dt.datetime:
    if isinstance(raw, str):
        return cls.fromisoformat(raw)
    iso, fold, zone = expect(list, raw)
    return cls.fromisoformat(iso).replace(fold=fold, tzinfo=_read_zone(zone))


def _with_standard_zone(value: dt.datetime | dt.time) -> dt.datetime | dt.time:
    """Convert the value's time zone to a `ZoneInfo` or `timezone`, keeping the local time and offset.

    A zone with neither a name nor a fixed offset has no equivalent, and is left unchanged.
    """
    zone = value.tzinfo
    if zone is None or type(zone) in (dt.timezone, ZoneInfo) or (offset := value.utcoffset()) is None:
        return value
    if (named := _find_named_zone(zone)) is not None:
        for fold in (value.fold, 1 - value.fold):  # pytz resolves an ambiguous time without setting `fold`
            if (converted := value.replace(tzinfo=named, fold=fold)).utcoffset() == offset:
                return converted
    elif not _has_fixed_offset(zone):
        return value
    # Fall back to a fixed offset. This keeps the time correct even if the named zone disagrees, as after pytz
    # arithmetic.
    return value.replace(tzinfo=dt.timezone(offset))


def _find_named_zone(zone: dt.tzinfo) -> ZoneInfo | None:
    # Subclasses of ZoneInfo have `key` and pytz has `zone`. dateutil only records the file that it read.
    name = getattr(zone, "key", None) or getattr(zone, "zone", None) or getattr(zone, "_filename", "")
    key = str(name).rpartition("zoneinfo/")[2]
    try:
        return None if key in ("", "localtime") else ZoneInfo(key)
    except (KeyError, ValueError, OSError):
        return None


def _has_fixed_offset(zone: dt.tzinfo) -> bool:
    try:
        return zone.utcoffset(None) is not None
    except (AttributeError, TypeError):  # the zone's offset depends on the date
        return False


def _iso_is_enough(zone: dt.tzinfo | None) -> bool:
    """Whether ISO 8601 can fully represent the time zone. Only true for None and for unnamed fixed offsets."""
    if zone is None:
        return True
    if type(zone) is not dt.timezone or zone.tzname(None) != _nameless(zone).tzname(None):
        return False
    return not zone.utcoffset(None).microseconds  # Python reads an offset of less than a second as UTC


def _write_zone(zone: dt.tzinfo | None) -> JSON:
    if zone is None:
        return None
    if type(zone) is dt.timezone:
        offset = zone.utcoffset(None) // dt.timedelta(microseconds=1)
        name = zone.tzname(None)
        if not is_plain(name):
            raise InvalidValue("has a time zone whose name is not valid text.")
        return [offset] if name == _nameless(zone).tzname(None) else [offset, name]
    if type(zone) is ZoneInfo and _is_known(zone.key):
        return zone.key
    raise InvalidValue(
        f"has a time zone of type {type(zone).__qualname__} that cannot be named: use zoneinfo.ZoneInfo."
    )


def _read_zone(raw: JSON) -> dt.tzinfo | None:
    if raw is None:
        return None
    if isinstance(raw, str):
        return ZoneInfo(raw)
    offset, *name = expect(list, raw)
    return dt.timezone(dt.timedelta(microseconds=offset), *name)


def _nameless(zone: dt.timezone) -> dt.timezone:
    return dt.timezone(zone.utcoffset(None))


def _is_known(key: str | None) -> bool:
    try:
        return key is not None and ZoneInfo(key).key == key
    except READ_ERRORS:
        return False


def _write_timedelta(value: dt.timedelta) -> JSON:
    return [value.days, value.seconds, value.microseconds]


def _read_timedelta(raw: JSON) -> dt.timedelta:
    days, seconds, microseconds = expect(list, raw)
    return dt.timedelta(days, seconds, microseconds)


SCALAR_TYPES = (
    ScalarType("$bytes", bytes, _write_bytes, _read_bytes),
    ScalarType("$date", dt.date, dt.date.isoformat, lambda raw: dt.date.fromisoformat(expect(str, raw))),
    ScalarType("$time", dt.time, _write_time, lambda raw: _read_time(dt.time, raw)),
    ScalarType("$datetime", dt.datetime, _write_time, lambda raw: _read_time(dt.datetime, raw)),
    ScalarType("$timedelta", dt.timedelta, _write_timedelta, _read_timedelta),
    ScalarType("$decimal", decimal.Decimal, str, lambda raw: decimal.Decimal(expect(str, raw))),
    ScalarType("$uuid", uuid.UUID, str, lambda raw: uuid.UUID(expect(str, raw))),
    ScalarType("$path", type(Path()), Path.as_posix, Path),
)

# This module may be imported while freezegun is active.
SCALARS_BY_CLASS = {unfrozen(kind.cls): kind for kind in SCALAR_TYPES}
"""The tagged scalar types, by exact class."""

SCALAR_CLASSES = frozenset({bool, int, float, str, *SCALARS_BY_CLASS})

SCALAR_READERS: dict[str, Callable[[Any], object]] = {
    "$str": lambda raw: "".join(expect(list, raw)),
    "$int": lambda raw: int(expect(str, raw), 16),
    "$column": lambda raw: ColumnValue(read_key_part(raw)),
    **{kind.tag: kind.read for kind in SCALAR_TYPES},
}
"""The functions that decode scalars, by tag."""
