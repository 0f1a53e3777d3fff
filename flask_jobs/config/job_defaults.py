"""The defaults that a connection or a pool sets for the options of its jobs."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from ..driver.validation import count, seconds
from ..errors import InvalidArgument
from .normalize import JOB_OPTIONS

POOL_KEYS = {"max_attempts": "tries", "timeout": "timeout", "backoff": "backoff"}
"""The name of each job option in a pool and in `flask jobs work`."""


@dataclass(frozen=True, slots=True)
class JobDefaults:
    """Defaults for options that a job does not set. None means not configured, and times are in seconds."""

    max_attempts: int | None = None
    timeout: float | None = None
    backoff: tuple[float, ...] | None = None


def read_job_option(name: str, value: object, *, what: str) -> Any:
    """Return a normalized value as `JobDefaults` holds it. Raise `InvalidArgument` if it is invalid."""
    if name == "max_attempts":
        return count(value, what=what)
    if name == "timeout":
        return seconds(value, what=what)
    delays = value if isinstance(value, list | tuple) else [value]
    if not delays:
        raise InvalidArgument(f"{what} is an empty list. Give seconds for each attempt, or None for the default.")
    return tuple(seconds(delay, what=what) for delay in delays)


def find_owners(queue: str, queues_by_pool: Mapping[str, Collection[str]]) -> list[str]:
    """Return the pools that name the queue, or else those that serve ``*``. All must belong to one connection."""
    naming = [name for name, queues in queues_by_pool.items() if queue in queues]
    return naming or [name for name, queues in queues_by_pool.items() if "*" in queues]


def apply_pool(
    defaults: JobDefaults, pools: Mapping[str, Mapping[str, object]], *, queue: str, default_queue: str
) -> JobDefaults:
    """Return the defaults, overridden by the first of these entries of `JOBS_POOLS` that owns the queue."""
    owners = find_owners(queue, list_queues(pools, default_queue))
    pool = pools[owners[0]] if owners else {}
    for name, key in POOL_KEYS.items():
        if key in pool:
            with suppress(InvalidArgument):  # only `work` and `check` reject an invalid pool
                defaults = replace(defaults, **{name: read_job_option(name, JOB_OPTIONS[name](pool[key]), what=key)})
    return defaults


def list_queues(pools: Mapping[str, Mapping[str, object]], default_queue: str) -> dict[str, list[str]]:
    """Return the queues of each pool, in the order in which it lists them."""
    return {name: _queue_names(pool.get("queue") or default_queue) for name, pool in pools.items()}


def _queue_names(value: object) -> list[str]:
    text = ",".join(map(str, value)) if isinstance(value, Mapping | list | tuple) else str(value)
    return [part.partition(":")[0].strip() for part in text.split(",")]
