"""Converts settings written as text, typically environment variables, to their canonical keys and values.

Nothing is validated here: a value that cannot be converted passes through, to be rejected where it is read.
"""

from __future__ import annotations

import datetime as dt
import json
import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any
from zoneinfo import ZoneInfo, available_timezones

from .._internal.cron import UTC, time_zone
from ..driver.validation import parse_duration
from ..errors import ConfigurationError, InvalidArgument

DriverKeys = Callable[[str], Collection[str]]
"""Returns the names of a driver's own options, or raises `ConfigurationError` for an unknown driver."""

_Converters = Mapping[str, Callable[[Any], object]]

_BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)


def normalize(
    source: Mapping[str, Any], defaults: Mapping[str, Mapping[str, object]], driver_keys: DriverKeys
) -> dict[str, Any]:
    """Return the `JOBS_…` settings that are set, in canonical form. `defaults` are the built-in connections."""
    raw = {
        key if key.upper() in source else key.upper(): value for key, value in source.items() if key.startswith("JOBS_")
    }
    settings = _convert(raw, SETTINGS)
    if raw.get("JOBS_TRACE", "") is None:
        settings["JOBS_TRACE"] = False
    if not isinstance(connections := settings.get("JOBS_CONNECTIONS", {}), Mapping):
        return settings
    connections = _merge_connections(connections, defaults)
    names = [*defaults, *connections]
    for name, options in connections.items():
        if isinstance(options, Mapping):
            connections[name] = _normalize_options(options, defaults.get(name, {}).get("driver"), names, driver_keys)
    references: _Converters = {
        "JOBS_DEFAULT": lambda name: _match(name, names),
        "JOBS_STORE": lambda name: _match(name, [*names, "memory"]),
        "JOBS_POOLS": lambda pools: _normalize_pools(pools, names),
    }
    return {**_convert(settings, references), "JOBS_CONNECTIONS": connections}


def _merge_connections(raw: Mapping[Any, Any], defaults: Collection[str]) -> dict[Any, Any]:
    """Merge entries whose names differ in case, such as ``DATABASE``, into the matching connection.

    An entry with a lowercase ``driver`` key keeps its exact name, because Redis stores jobs under that name.
    """
    declared = [name for name, options in raw.items() if isinstance(options, Mapping) and "driver" in options]
    merged: dict[Any, Any] = {}
    for name, options in raw.items():
        if isinstance(name, str) and name not in declared:
            name = _match(name.lower() if name.isupper() else name, [*defaults, *declared, *merged])
        if isinstance(options, Mapping) and isinstance(merged.get(name), Mapping):
            merged[name] = {**merged[name], **options}
        elif _text(options) is not None:
            merged[name] = options
    return merged


def _normalize_pools(raw: object, connections: Collection[str]) -> object:
    if not isinstance(raw, Mapping):
        return raw
    converters = {**POOL_OPTIONS, "connection": lambda name: _match(name, connections)}
    pools = _merge_connections({name: _mapping(options) for name, options in raw.items()}, ())
    return {
        name: _convert(_merge_keys(options, converters, {"max_attempts": "tries"}), converters)
        if isinstance(options, Mapping)
        else options
        for name, options in pools.items()
    }


def _normalize_options(
    raw: Mapping[Any, Any], default_driver: object, connections: Collection[str], driver_keys: DriverKeys
) -> dict[str, Any]:
    drivers = [value for key, value in raw.items() if _word(key) == "driver" and _text(value) is not None]
    driver, own = _find_driver(drivers[-1] if drivers else default_driver, driver_keys)
    job_options = available_job_options(own)
    aliases = {"tries": "max_attempts"} if "max_attempts" in job_options else {}
    options = _merge_keys(raw, ["driver", *COMMON_OPTIONS, *job_options, *own], aliases)
    converters = {key: convert for key, (_, convert) in COMMON_OPTIONS.items()}
    converters |= job_options
    converters |= _DRIVER_OPTIONS.get(str(driver), {})
    if "store" in converters:
        converters["store"] = lambda name: _match(name, connections)
    return {**_convert(options, converters), "driver": driver}


def available_job_options(own: Collection[str]) -> _Converters:
    """Return the job options of a connection whose driver has the `own` options. The driver keeps a shared name."""
    taken = {_word(key) for key in own}
    return {key: convert for key, convert in JOB_OPTIONS.items() if key not in taken}


def _merge_keys(raw: Mapping[Any, Any], known: Collection[str], aliases: Mapping[Any, str]) -> dict[str, Any]:
    """Give each key its known spelling. If a key occurs in several spellings, the last non-empty value wins."""
    options: dict[str, Any] = {}
    for key, value in raw.items():
        key = _match(key, known)
        key = key if key in known else aliases.get(_word(key), key)
        if key not in options or _text(value) is not None:
            options[key] = value
    return options


def _find_driver(name: object, driver_keys: DriverKeys) -> tuple[object, Collection[str]]:
    for spelling in (name, name.strip(), name.strip().lower()) if isinstance(name, str) else ():
        with suppress(ConfigurationError):
            return spelling, driver_keys(spelling)
    return name, ()


def _convert(values: Mapping[str, Any], converters: _Converters) -> dict[str, Any]:
    """Apply each key's converter. A key is dropped if its converter returns None."""
    converted = {key: converters[key](value) if key in converters else value for key, value in values.items()}
    return {key: value for key, value in converted.items() if value is not None or key not in converters}


def _match(name: Any, known: Collection[Any]) -> Any:
    """Return the known name that matches when ignoring case and surrounding spaces, unless the match is ambiguous."""
    if name in list(known):
        return name
    if (word := _word(name)) is None:
        return None
    matches = {each for each in known if _word(each) == word}
    return matches.pop() if len(matches) == 1 else name


def _unchanged(value: object) -> object:
    return value


def _text(value: Any) -> Any:
    if type(value) is int:  # `from_prefixed_env` parses digits as a number
        return str(value)
    return (value.strip() or None) if isinstance(value, str) else value


def _word(value: object) -> object:
    return text.lower() if isinstance(text := _text(value), str) else text


def _boolean(value: object) -> object:
    return _BOOLEANS.get(word, value) if isinstance(word := _word(value), str) else word


def _integer(value: object) -> object:
    if isinstance(word := _word(value), str):
        with suppress(ValueError):
            return int(word)
    return word


def _duration(value: object) -> object:
    if not isinstance(value, str):
        return value
    return _text(value) if (seconds := parse_duration(value)) is None else seconds


def _durations(value: Any) -> object:
    if isinstance(value, str):
        try:
            value = json.loads(value)
        except ValueError:
            value = value.split(",") if "," in value else value
    return [_duration(item) for item in value] if isinstance(value, list | tuple) else _duration(value)


def _mapping(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    with suppress(ValueError):
        if isinstance(parsed := json.loads(value), dict):
            return parsed
    return _text(value)


def _late_after(value: object) -> object:
    if isinstance(by_queue := _mapping(value), Mapping):
        return _convert(by_queue, dict.fromkeys(by_queue, _duration))
    return _duration(value)


def _url(value: object) -> object:
    if not isinstance(value, str):
        return value
    scheme, separator, rest = value.strip().partition("://")
    return f"{scheme.lower()}://{rest}" if separator else _text(value)


def _trace(value: object) -> object:
    if isinstance(enabled := _boolean(value), bool):
        return "link" if enabled else False
    return False if _word(value) == "none" else _word(value)


def _timezone(value: object) -> object:
    if value is dt.UTC or _word(value) == "utc":
        return UTC
    name = (value.key or value) if isinstance(value, ZoneInfo) else _text(value)
    if isinstance(name, str):
        try:
            time_zone(name)
        except InvalidArgument:  # listing all zones is slow, so the exact name is tried first
            return _match(name, available_timezones())
    return name


def _version(value: object) -> object:
    if not isinstance(value, float):
        return _text(value)
    # `from_prefixed_env` parses "1.10" as 1.1 and the commit hash "12e3456" as infinity, so read the raw variable.
    for variable, text in os.environ.items():
        with suppress(ValueError):
            if variable.endswith("_JOBS_VERSION") and float(text) == value:
                return text.strip()
    return str(value)


def _prefix(value: object) -> object:
    # Stored jobs are found by their prefix, so it is never trimmed.
    return value if isinstance(value, str) else _text(value)


SETTINGS: _Converters = {
    "JOBS_DEFAULT": _unchanged,
    "JOBS_CONNECTIONS": _mapping,
    "JOBS_SIGN": _boolean,
    "JOBS_MAX_PAYLOAD": _integer,
    "JOBS_BASE_URL": _url,
    "JOBS_STORE": _unchanged,
    "JOBS_MIDDLEWARE": _text,
    "JOBS_RELEASES_SPEND_ATTEMPTS": _boolean,
    "JOBS_ON_MISSING_COMMIT": _word,
    "JOBS_LOCK_REFRESH": _word,
    "JOBS_MAINTENANCE": _boolean,
    "JOBS_TIMEZONE": _timezone,
    "JOBS_LATE_AFTER": _late_after,
    "JOBS_VERSION": _version,
    "JOBS_TRACE": _trace,
    "JOBS_TRACE_URL": _url,
    "JOBS_ALERT_URL": _url,
    "JOBS_POOLS": _mapping,
    "JOBS_SILENCED_CHECKS": _text,
}
"""The name and converter of each setting. Connection names are matched later, once all connections are known."""

COMMON_OPTIONS: Mapping[str, tuple[object, Callable[[Any], object]]] = {
    "queue": ("default", _text),
    "retry_after": (90.0, _duration),
    "renew": (True, _boolean),
    "after_commit": (True, _boolean),
    "push_failed": ("raise", _word),
    "prefetch": ("auto", _integer),
    "prefetch_rows": ("auto", _boolean),
    "remember_ids": (3600.0, _duration),
    "keep_failed": (None, lambda value: None if _word(value) == "none" else _duration(value)),
    "keep_finished": (3600.0, _duration),
    "keep_history": (604_800.0, _duration),
    "max_history": (100_000, _integer),
    "keep_fields": (False, _boolean),
    "clock": (None, _word),
}
"""The default and the converter of each option that all connections have."""

JOB_OPTIONS: _Converters = {"max_attempts": _integer, "timeout": _duration, "backoff": _durations}
"""The converter of each job option for which a connection can set a default."""

POOL_OPTIONS: _Converters = {
    "connection": _unchanged,
    "queue": _mapping,
    **dict.fromkeys(("processes", "threads", "balance", "clear_in", "jobs_each", "total"), _text),
    **dict.fromkeys(("timeout", "tries", "backoff", "memory", "recycle"), _text),
}
"""The converter of each option of a pool. `flask jobs work` parses the results like its own options."""

# Third-party drivers receive the values of their own options unchanged.
_DRIVER_OPTIONS: Mapping[str, _Converters] = {
    "database": {
        "url": _url,
        "direct_url": _url,
        "engine": _text,
        "bind": _text,
        "durable": _boolean,
        "wal": _boolean,
        "notify": _boolean,
        "pooler": _boolean,
    },
    "redis": {
        "url": _url,
        "client": _text,
        "prefix": lambda value: None if value == "" else _prefix(value),
        "wait_for_replicas": _boolean,
    },
    "rabbitmq": {"url": _url, "store": _text, "prefix": _prefix, "queues": _mapping, "queue_type": _word},
    "sqs": {"region": _word, "endpoint": _url, "store": _text, "prefix": _prefix, "queues": _mapping},
}
