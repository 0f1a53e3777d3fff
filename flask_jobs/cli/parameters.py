"""Parsers for command-line option values."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from ..driver import validation
from ..errors import InvalidArgument
from ..worker.wildcard import WILDCARD

T = TypeVar("T")
V = TypeVar("V")


class Number(click.ParamType):  # type: ignore[type-arg]  # click 8.1 has no type argument here
    """A number within bounds. Unlike click's ranges, it keeps the bounds out of the help."""

    def __init__(self, least: int, most: float = math.inf, *, is_whole: bool = True) -> None:
        self._least = least
        self._most = most
        self.name = "integer" if is_whole else "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the number, or fail with a usage error that states the bounds."""
        number = (click.INT if self.name == "integer" else click.FLOAT).convert(value, param, ctx)
        if not self._least <= number <= self._most:
            bound = f"at most {self._most:,}" if number > self._most else f"at least {self._least}"
            self.fail(f"{value} is not in the range: use {bound}.", param, ctx)
        return number


LIMIT = Number(1, 1_000_000_000)
"""The number of entries to list."""

POSITION = Number(1, 2**63 - 1)
"""A failed job's position in the list. The maximum is the largest integer that the stores support."""


def is_given(option: str) -> bool:
    """Whether the user has set this option of the current command, on the command line or in the environment."""
    return click.get_current_context().get_parameter_source(option) is not ParameterSource.DEFAULT


def queue(text: str) -> str:
    """Validate a queue name the same way `dispatch()` does, and return it."""
    return _validated(validation.queue_name, text)


def queues(text: str) -> list[str]:
    """Parse comma-separated queue names."""
    return _validated(validation.queue_names, text)


MAX_SHARE = 1_000


def queue_shares(text: str) -> dict[str, int]:
    """Parse queue names with optional weights, such as ``high:3,default:1``. A name may be ``*``.

    If no queue has a weight, all weights are 0. Otherwise a missing weight defaults to 1.
    """
    shares: dict[str, int] = {}
    for part in text.split(","):
        name, colon, share = part.partition(":")
        name = WILDCARD if name.strip() == WILDCARD else queue(name.strip())
        if colon and not (share.strip().isdecimal() and 1 <= int(share) <= MAX_SHARE):
            raise click.BadParameter(
                f"{part.strip()!r} is not a valid queue name. A queue with a share is written QUEUE:SHARE, with a "
                f"whole number from 1 to {MAX_SHARE:,}."
            )
        if colon and shares.get(name):
            raise click.BadParameter(f"The queue {name!r} has two shares.")
        shares[name] = int(share) if colon else shares.get(name, 0)
    return {name: share or 1 for name, share in shares.items()} if any(shares.values()) else shares


def job_id(text: str) -> str:
    """Normalize a job id to its stored form."""
    return _validated(validation.job_id, text)


def cause(text: str) -> str:
    """Normalize a failure cause's key, or a prefix of the key, to its stored form."""
    return _validated(validation.cause, text)


def seconds(text: str) -> float:
    """Parse a duration such as ``90``, ``10m`` or ``1h30m`` into a finite, non-negative number of seconds."""
    duration = validation.parse_duration(str(text))  # option defaults are numbers, not strings
    if duration is None:
        raise click.BadParameter(f"{text!r} is not a number of seconds. Other units are written 10m, 2h or 1d.")
    return _time(duration)


def positive_seconds(text: str) -> float:
    """Like `seconds`, but rejects 0."""
    if not (duration := seconds(text)):
        raise click.BadParameter("The duration must be greater than 0.")
    return duration


def hours(text: str) -> float:
    """Parse a number or a duration such as ``1w`` into a finite, non-negative number of hours."""
    try:
        return _time(float(text))
    except ValueError:
        if (duration := validation.parse_duration(text)) is not None:
            return _time(duration) / 3_600
        raise click.BadParameter(f"{text!r} is not a number of hours.") from None


def _time(number: float) -> float:
    return _validated(lambda value: validation.seconds(value, what="The time"), number)


def process_range(text: str) -> tuple[int, int]:
    """Parse a process count such as ``4``, or a range such as ``1-10``, into a minimum and a maximum."""
    minimum, dash, maximum = text.partition("-")
    if not (minimum.isdecimal() and (maximum.isdecimal() if dash else True)):
        raise click.BadParameter(
            f"{text!r} is not a valid process count. Use a number such as 4, or a range such as 1-10."
        )
    first, last = int(minimum), int(maximum or minimum)
    if last < max(first, 1):
        raise click.BadParameter(
            f"{text!r} is not a valid range: the minimum comes first, as in 1-10, and the maximum must be at least 1."
            if dash
            else f"{text!r} is too few: use at least 1 process, or a range such as 0-4."
        )
    return first, last


def seconds_list(text: str) -> tuple[float, ...]:
    """Parse comma-separated durations into seconds."""
    return tuple(seconds(part.strip()) for part in text.split(","))


def _validated(check: Callable[[V], T], value: V) -> T:
    try:
        return check(value)
    except InvalidArgument as error:
        raise click.BadParameter(str(error)) from None


def port_address(text: str) -> tuple[str, int]:
    """Parse a local port such as ``9090``, or an address such as ``0.0.0.0:9090``, into a host and a port."""
    host, _, port = text.rpartition(":")
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
        raise click.BadParameter(
            f"{text!r} is not a valid port. Use a number from 1 to 65535, such as 9090 or 0.0.0.0:9090."
        )
    return host.removeprefix("[").removesuffix("]") or "127.0.0.1", int(port)


def writable_file(text: str) -> Path:
    """Validate that this process can create or touch the file, and return its path."""
    path = Path(text).absolute()
    if path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
        raise click.BadParameter(f"{text!r} cannot be written.")
    return path
