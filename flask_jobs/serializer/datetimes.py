"""Converts third-party date classes and time zones to their standard library equivalents."""

from __future__ import annotations

import datetime as dt
from zoneinfo import ZoneInfo


def unfrozen(cls: type) -> type:
    """Return the real class behind freezegun's `date` or `datetime`. Other classes are returned unchanged."""
    return cls.__mro__[1] if cls.__module__ == "freezegun.api" else cls


def with_standard_zone(value: dt.datetime | dt.time) -> dt.datetime | dt.time:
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
