"""Rate limits, the registered limiters that choose them for a job, and the backend that counts them."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from ..driver.locks import Store
from ..driver.rate_limits import Quota
from ..driver.validation import count, did_you_mean, is_reload, job_name, require_called, stable_text
from ..driver.validation import seconds as as_seconds
from ..errors import ConfigurationError, InvalidArgument
from ..job import Duration

SLICES = 10
"""Number of slices in a rolling window. A freed slot becomes available at the end of its slice."""

MIN_SECONDS = 0.01
"""Shortest window of a limit, in seconds."""

MAX_AMOUNT = 2**31 - 1
"""Largest `amount` of a limit that all stores support."""

_UNITS = {1.0: "second", 60.0: "minute", 3_600.0: "hour", 86_400.0: "day"}


@dataclass(frozen=True, slots=True, init=False)
class Limit:
    """A rate limit that allows at most `amount` jobs to start within `seconds`.

    Windows are fixed and aligned to the epoch, so daily windows begin at midnight UTC. With `rolling()` the limit
    applies to every span of `seconds`.
    """

    amount: int
    seconds: float
    key: str = ""
    is_rolling: bool = False

    def __init__(self, amount: int, seconds: Duration, key: str = "", is_rolling: bool = False) -> None:
        # A number is not converted, because its string form is part of the stored key.
        window = seconds.total_seconds() if isinstance(seconds, dt.timedelta) else seconds
        for name, value in {"amount": amount, "seconds": window, "key": key, "is_rolling": is_rolling}.items():
            object.__setattr__(self, name, value)
        if count(self.amount, what="A limit's amount") == 0:
            raise InvalidArgument("A limit's amount must be 1 or more.")
        if self.amount > MAX_AMOUNT:
            raise InvalidArgument(f"A limit's amount must be {MAX_AMOUNT} or less, not {self.amount}.")
        if as_seconds(self.seconds, what="A limit's window") < MIN_SECONDS:
            raise InvalidArgument(f"A limit's window must be {MIN_SECONDS:g} seconds or longer, not {self.seconds!r}.")

    @classmethod
    def per_second(cls, amount: int, *, seconds: Duration = 1) -> Limit:
        """Allow `amount` jobs to start in each window of `seconds`."""
        return cls(amount, seconds if isinstance(seconds, dt.timedelta) else float(seconds))

    @classmethod
    def per_minute(cls, amount: int, *, minutes: int = 1) -> Limit:
        """Allow `amount` jobs to start in each window of `minutes`."""
        return cls(amount, 60.0 * minutes)

    @classmethod
    def per_hour(cls, amount: int, *, hours: int = 1) -> Limit:
        """Allow `amount` jobs to start in each window of `hours`."""
        return cls(amount, 3_600.0 * hours)

    @classmethod
    def per_day(cls, amount: int, *, days: int = 1) -> Limit:
        """Allow `amount` jobs to start in each window of `days`."""
        return cls(amount, 86_400.0 * days)

    @classmethod
    def every(cls, window: Duration, amount: int = 1) -> Limit:
        """Allow `amount` jobs to start in each `window`, given in seconds or as a timedelta."""
        return cls(amount, as_seconds(window, what="window"))

    def by(self, *values: object) -> Limit:
        """Apply the limit separately to each combination of these values, such as a customer id."""
        texts = (stable_text(value, what="Limit.by") for value in values)
        return replace(self, key="|".join(text.replace("\\", "\\\\").replace("|", "\\|") for text in texts))

    def rolling(self) -> Limit:
        """Use a sliding window instead of fixed windows."""
        return replace(self, is_rolling=True)

    def quota(self, limiter: str) -> Quota:
        """Return the `Quota` that a store uses to enforce this limit."""
        kind = "rolling" if self.is_rolling else "fixed"
        key = f"{limiter}/{kind}/{self.seconds!r}/{self.key}"
        if self.is_rolling:
            return Quota(key, self.amount, self.seconds / SLICES, SLICES + 1)
        return Quota(key, self.amount, self.seconds)

    def __str__(self) -> str:
        unit = _UNITS.get(self.seconds)
        words = f"{self.amount} per {unit}" if unit else f"{self.amount} in {self.seconds:g} s"
        return f"{words} for {self.key}" if self.key else words


LimiterFunction = Callable[[Any], Limit | Sequence[Limit] | None]

L = TypeVar("L", bound=LimiterFunction)


class Limiters:
    """The registered limiters."""

    def __init__(self) -> None:
        self._limiters: dict[str, LimiterFunction] = {}

    @property
    def has_limiters(self) -> bool:
        """Whether any limiter is registered."""
        return bool(self._limiters)

    def add_limiter(self, name: str, function: L) -> L:
        """Register the limiter. A name can be reused only by the same function, when its module is reloaded."""
        require_called(name, "@jobs.limiter")
        job_name(name)
        if not callable(function):
            raise InvalidArgument(
                f"The limiter {name!r} must be a function: jobs.limiter({name!r}, lambda job: Limit.per_minute(30))."
            )
        known = self._limiters.get(name)
        if known is not None and not is_reload(known, function):
            raise ConfigurationError(f"The limiter {name!r} is already registered. Choose another name.")
        self._limiters[name] = function
        return function

    def require_limiter(self, name: str) -> None:
        """Raise `ConfigurationError` if there is no limiter with this name. The message shows how to register one."""
        if name in self._limiters:
            return
        raise ConfigurationError(
            f"There is no limiter {name!r}.{did_you_mean(name, self._limiters)} Register it where the app is created: "
            f"jobs.limiter({name!r}, lambda job: Limit.per_minute(30))."
        )

    def limits_of(self, name: str, job: object) -> list[Limit]:
        """Return the rate limits that the named limiter applies to the job, keeping only the lowest for each window."""
        self.require_limiter(name)
        result = self._limiters[name](job)
        if result is None:
            return []
        limits = list(result) if isinstance(result, Sequence) and not isinstance(result, str) else [result]
        for limit in limits:
            if not isinstance(limit, Limit):
                raise InvalidArgument(
                    f"The limiter {name!r} returned an object of type {type(limit).__name__}. Return a Limit, such as "
                    "Limit.per_minute(30), a list of them, or None for no limit."
                )
        tightest: dict[str, Limit] = {}
        for limit in limits:
            key = limit.quota(name).key
            if key not in tightest or limit.amount < tightest[key].amount:
                tightest[key] = limit
        return list(tightest.values())


@dataclass(frozen=True, slots=True)
class LockBackend:
    """A store for locks and limits.

    `shares_connection` means that the store belongs to the job's own connection, so a lock expires with the job's
    reservation. In any other store a lock expires after `lock_seconds`, unless the worker extends it.
    """

    store: Store
    lock_seconds: float
    shares_connection: bool
