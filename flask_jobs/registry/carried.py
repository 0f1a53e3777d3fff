"""Context values propagated from the dispatching code to each job, such as a request id or a tenant."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from ..driver.validation import is_reload, job_name
from ..errors import ConfigurationError, InvalidArgument, UnserializableJob

_STORABLE = (str, int, bool)


class CarriedValue(NamedTuple):
    """The arguments of a call to `Jobs.carry`. `scope` is None if the app has not chosen."""

    read: Callable[[], str | int | None]
    restore: Callable[[Any], object]
    scope: bool | None


class CarriedValues:
    """The registered values. `read` collects them at dispatch, and `restorers` set them in the job's context."""

    def __init__(self) -> None:
        self.by_name: dict[str, CarriedValue] = {}

    def add(self, name: str, value: CarriedValue) -> None:
        """Register a value. A name can be reused only by the same functions, when their module is reloaded."""
        job_name(name)
        if not callable(value.read) or not callable(value.restore):
            raise InvalidArgument(
                f"jobs.carry({name!r}, …) takes two functions: one to read the value, and one to restore it."
            )
        if value.scope is not None and not isinstance(value.scope, bool):
            raise InvalidArgument(
                f"The scope of jobs.carry({name!r}, …) must be True or False, not {type(value.scope).__name__}."
            )
        if name in self.by_name and not is_reload(self.by_name[name].restore, value.restore):
            raise ConfigurationError(f"The value {name!r} is already carried. Choose another name.")
        self.by_name[name] = value

    def names(self, *, scope: bool | None) -> list[str]:
        """Return the names of the values that were registered with this `scope`."""
        return [name for name, value in self.by_name.items() if value.scope is scope]

    def scope_of(self, values: Mapping[str, object]) -> dict[str, str]:
        """Return the values that are carried with `scope=True`, as text, so that 7 and "7" are the same tenant."""
        return {name: str(values[name]) for name in self.names(scope=True) if name in values}

    def read(self) -> dict[str, str | int]:
        """Return the current values by name, omitting those that are None."""
        values: dict[str, str | int] = {}
        for name, carried in self.by_name.items():
            value = carried.read()
            if value is None:
                continue
            if type(value) not in _STORABLE:
                raise UnserializableJob(
                    f"The job cannot be stored: the value {name!r} that jobs carry is of type {type(value).__name__}. "
                    "Return text, a whole number, True, False or None."
                )
            values[name] = value
        return values

    def restorers(self, metadata: object) -> dict[str, Callable[[], object]]:
        """Return a function that restores each value in a stored job's metadata. Unregistered names are ignored."""
        values = stored_values(metadata)
        return {name: partial(each.restore, values[name]) for name, each in self.by_name.items() if name in values}


def stored_values(metadata: object) -> Mapping[str, object]:
    """Return the carried values in a stored job's metadata, by name."""
    values = metadata.get("carried") if isinstance(metadata, Mapping) else None
    return values if isinstance(values, Mapping) else {}
