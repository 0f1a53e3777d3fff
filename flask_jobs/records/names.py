"""Numbers the calls that repeat a name: ``poll``, ``poll #2``, ``poll #3``.

Only the same call may repeat its name. In a loop over a query that shrinks, numbers alone would give one row the
stored value of another.
"""

from __future__ import annotations

import dataclasses
import datetime as dt
import weakref
from collections.abc import Iterable, Iterator, Set
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from pathlib import PurePath
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any
from uuid import UUID

from ..job import Job
from .step_values import MAX_PARTS, bound_values, is_row, key_of_row

# The `repr` of these types identifies their value.
_VALUES = (int, float, type(None), range, Decimal, UUID, PurePath, dt.date, dt.time, dt.timedelta)


class Names:
    """The calls of one attempt since a cursor last moved. `used` has the stored names that are taken."""

    def __init__(self, used: Set[str]) -> None:
        self._used = used
        self._latest: dict[str, tuple[int, _Fingerprint]] = {}

    def number(self, name: str, call: partial[Any] | None) -> str:
        """Return the name under which this call is stored. A different call gets the name of the previous one."""
        if not isinstance(name, str):  # the caller rejects it
            return name
        number, previous = self._latest.get(name, (1, None))
        fingerprint = _Fingerprint(call)
        if previous is not None and fingerprint.matches(previous):
            while numbered(name, number) in self._used:
                number += 1
        self._latest[name] = number, fingerprint
        return numbered(name, number)

    def end_page(self) -> None:
        """Stop counting. A resumed job does not replay this page, and so could not count its calls."""
        self._latest.clear()


def numbered(name: str, number: int) -> str:
    """Return the stored name of a name's nth call."""
    return name if number == 1 else f"{name} #{number}"


class _Fingerprint:
    """Identifies a call: plain data by value, rows by key, and other objects by identity. It calls no `__eq__`."""

    def __init__(self, call: partial[Any] | None) -> None:
        self._digest: int | None = None
        self._references: list[object] = []  # while they are alive, their ids are not reused
        with suppress(Exception):  # no argument may keep a step from running
            tokens = tuple(islice(self._tokenize(call, ()), MAX_PARTS))
            self._digest = hash(tokens) if len(tokens) < MAX_PARTS else None

    def matches(self, other: _Fingerprint) -> bool:
        return self._digest is not None and self._digest == other._digest

    def _tokenize(self, value: Any, parents: tuple[int, ...]) -> Iterator[object]:
        cls = type(value)  # `isinstance` would evaluate a proxy
        if issubclass(cls, str | bytes):
            yield cls, value
        elif issubclass(cls, _VALUES):
            yield cls, repr(value)
        elif (key := key_of_row(value)) is not None:
            yield cls, key
        elif id(value) in parents:
            yield "cycle"
        elif (members := _members_of(value)) is not None:
            yield cls
            for member in members:
                yield from self._tokenize(member, (*parents, id(value)))
            yield "end"
        else:
            reference = weakref.ref(value) if cls.__weakrefoffset__ else value
            self._references.append(reference)
            yield id(reference)


def _members_of(value: Any) -> Iterable[object] | None:
    """Return the parts of a value that a loop may rebuild in each iteration, or None for any other object."""
    cls = type(value)
    if issubclass(cls, dict):
        return chain.from_iterable(dict.items(value))
    if issubclass(cls, list | tuple | set | frozenset):
        return islice(value, MAX_PARTS)
    if cls is partial:
        return value.func, value.args, value.keywords
    if cls is MethodType:
        return value.__func__, value.__self__
    if cls is BuiltinMethodType:
        return [repr(value)]
    if cls is FunctionType and "<locals>" in value.__qualname__:
        return value.__code__, value.__kwdefaults__, *bound_values(value)
    is_data = issubclass(cls, Job) or dataclasses.is_dataclass(cls) or hasattr(cls, "model_fields")
    return [object.__getstate__(value)] if is_data and not is_row(value) else None
