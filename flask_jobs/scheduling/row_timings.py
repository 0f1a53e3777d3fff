"""Reads timings that an app's users have typed, and finds their ticks."""

from __future__ import annotations

import datetime as dt
from decimal import Decimal
from enum import Enum
from itertools import islice

from .. import clock
from .._internal.cron import Cron, Interval, Timing, cron_text, time_zone, zones_by_lower_case
from ..driver import validation
from ..errors import InvalidArgument

RESOLUTION = 60
"""How often rows are checked, and so their shortest interval, in seconds."""

_MAX_LENGTH = 200
_MAX_INTERVAL = 366 * 86_400
_MAX_RUNS = 100


def read_timing(cron: object, every: object, timezone: object, *, default_zone: str) -> Timing | None:
    """Return a row's timing, or None if it has none. Raises `InvalidArgument`."""
    cron = _clean(cron, "cron expression")
    every = _clean(every, "interval")
    if cron is None and every is None:
        return None
    if cron is not None and every is not None:
        raise InvalidArgument("Give either a cron expression or an interval, not both.")
    zone = _read_zone(str(_clean(timezone, "time zone") or default_zone))
    return Interval(_read_interval(every), zone) if cron is None else Cron(cron_text(str(cron)), zone)


def list_runs(timing: Timing | None, *, after: dt.datetime | None, count: int) -> list[dt.datetime]:
    """Return the next ticks as datetimes in the timing's zone."""
    if after is not None and (not isinstance(after, dt.datetime) or after.utcoffset() is None):
        raise InvalidArgument("after must be an aware datetime, such as datetime.now(timezone.utc).")
    if type(count) is not int or not 1 <= count <= _MAX_RUNS:
        raise InvalidArgument(f"count must be a whole number from 1 to {_MAX_RUNS}, not {count!r}.")
    if timing is None:
        return []
    ticks = timing.ticks(clock.now() if after is None else after.timestamp())
    return [timing.local(tick) for tick in islice(ticks, count)]


def _clean(value: object, what: str) -> object:
    """Strip text, and treat an empty form field as NULL."""
    value = value.value if isinstance(value, Enum) else value
    if not isinstance(value, str):
        return value
    if len(value := value.strip()) > _MAX_LENGTH:
        raise InvalidArgument(f"The {what} is longer than {_MAX_LENGTH} characters.")
    return value or None


def _read_interval(every: object) -> int:
    if isinstance(every, str):
        text = every
        every = validation.parse_duration(every)
        if every is None:
            raise InvalidArgument(f"{text!r} is not an interval. Write seconds, or a duration such as '1h30m'.")
    seconds = validation.seconds(float(every) if isinstance(every, Decimal) else every, what="The interval")
    if seconds % 1 or not RESOLUTION <= seconds <= _MAX_INTERVAL:
        raise InvalidArgument(f"The interval must be whole seconds from a minute to a year, not {seconds:g} s.")
    return int(seconds)


def _read_zone(text: str) -> str:
    name = zones_by_lower_case().get(text.lower().replace(" ", "_"), text)
    time_zone(name)
    return name
