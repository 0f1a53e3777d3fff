"""Context values propagated from the dispatching code to each job, such as a request id or a tenant."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ..driver.validation import is_reload, job_name
from ..errors import ConfigurationError, InvalidArgument, UnserializableJob

_STORABLE = (str, int, bool)


class CarriedValues:
    """The registered values. `read` collects them at dispatch, and `restore` sets them in the job's context."""

    def __init__(self) -> None:
        self.by_name: dict[str, tuple[Callable[[], str | int | None], Callable[[Any], object]]] = {}

    def add(self, name: str, read: Callable[[], str | int | None], restore: Callable[[Any], object]) -> None:
        """Register a value. A name can be reused only by the same functions, when their module is reloaded."""
        job_name(name)
        if not callable(read) or not callable(restore):
            raise InvalidArgument(
                f"jobs.carry({name!r}, …) takes two functions: one to read the value, and one to restore it."
            )
        if name in self.by_name and not is_reload(self.by_name[name][1], restore):
            raise ConfigurationError(f"The value {name!r} is already carried. Choose another name.")
        self.by_name[name] = read, restore

    def read(self) -> dict[str, str | int]:
        """Return the current values by name, omitting those that are None."""
        values: dict[str, str | int] = {}
        for name, (read, _) in self.by_name.items():
            value = read()
            if value is None:
                continue
            if type(value) not in _STORABLE:
                raise UnserializableJob(
                    f"The job cannot be stored: the value {name!r} that jobs carry is of type {type(value).__name__}. "
                    "Return text, a whole number, True, False or None."
                )
            values[name] = value
        return values

    def restore(self, metadata: object) -> None:
        """Restore the values from a stored job's metadata. Unregistered names are ignored."""
        values = metadata.get("carried") if isinstance(metadata, Mapping) else None
        if not isinstance(values, Mapping):
            return
        for name, (_, restore) in self.by_name.items():
            if name in values:
                restore(values[name])
