"""Maps the date classes and time zones of other libraries to those of the standard library."""

from __future__ import annotations

import datetime as dt
from zoneinfo import ZoneInfo


def unfrozen(cls: type) -> type:
    """Return the real class behind freezegun's `date` or `datetime`, and any other class unchanged."""
    return cls.__mro__[1] if cls.__module__ == "freezegun.api" else cls


def with_standard_zone(value: dt.datetime | dt.time) -> dt.datetime | dt.time:
    """Return the same local time and offset in a `ZoneInfo` or `timezone`.

    A zone with neither a name nor a fixed offset has no equivalent, and is left in place.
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
    # This includes a named zone whose rules disagree, as after pytz arithmetic: the absolute time must not change.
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
    except (AttributeError, TypeError):  # it needs a date
        return False
