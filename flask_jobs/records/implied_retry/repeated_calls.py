"""Tells whether a retry loop repeats a call that has just failed, or has changed something that the call can see."""

from __future__ import annotations

import inspect
import os
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from types import FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from flask import current_app, g

from ..step_values import bound_values

# Deep enough for a header of a client's HTTP session, which a lambda reaches through another function.
_MAX_DEPTH = 8
_MAX_WIDTH = 2_000

# A checkpoint changes the objects of these packages, and expires rows.
_OPAQUE_PACKAGES = frozenset({"flask", "flask_jobs", "flask_sqlalchemy", "logging", "redis", "sqlalchemy", "werkzeug"})


class CallSnapshot:
    """A call's arguments as it began, and the state that the latest failed step has left."""

    def __init__(self, call: partial[Any]) -> None:
        self._call = call
        self._arguments = _describe_call(call)
        self._state: list[object] | None = None
        self._is_current = True

    def on_step(self) -> None:
        """Check the state before a step runs, so that its failure cannot hide what the job has changed."""
        self._is_current = self._state is None or self._has_same_state(self._call)

    def on_failure(self) -> None:
        """Record the state, so that what failed steps have changed does not count as the job's doing."""
        if not self._is_current:
            return
        with suppress(Exception):  # another thread may resize a shared container
            self._state = list(_reachable_values(self._call))

    def matches(self, call: partial[Any]) -> bool:
        """Whether this is the same call, and the job has left its objects, globals and settings unchanged."""
        with suppress(Exception):  # an argument's `__eq__` may raise anything
            return self._arguments == _describe_call(call) and self._has_same_state(call)
        return False

    def _has_same_state(self, call: partial[Any]) -> bool:
        with suppress(Exception):
            return self._state == list(_reachable_values(call))
        return False


def _describe_call(call: partial[Any]) -> list[object]:
    """Return a snapshot of a call. A lambda is new in each turn of a loop, so its code and variables stand in."""
    function = call.func.__code__ if inspect.isfunction(call.func) else call.func
    values = [*call.args, *call.keywords, *call.keywords.values(), *bound_values(call.func)]
    return [function, *(each.copy() if type(each) in (dict, list, set) else each for each in values)]


def _reachable_values(call: partial[Any]) -> Iterator[object]:
    yield dict(os.environ), dict(current_app.config)
    level: list[object] = [call.func, *call.args, call.keywords, {name: g.get(name) for name in g}]
    seen: dict[int, object] = {}  # keeps the objects alive, so that no id is reused
    for _ in range(_MAX_DEPTH):
        groups = []
        for value in level:
            if (members := _members_of(value)) is None:
                yield value
            elif id(value) not in seen:
                seen[id(value)] = value
                groups.append(members)
        level = list(islice(chain.from_iterable(groups), _MAX_WIDTH))


def _members_of(value: Any) -> Iterable[object] | None:
    """Return what a value refers to, or None to compare it whole. Types are tested directly, to evaluate no proxy."""
    cls = type(value)
    if issubclass(cls, dict):
        return chain.from_iterable(dict.items(value))
    if cls in (list, tuple, set, deque):
        return islice(value, _MAX_WIDTH)
    if cls is MethodType:
        return value.__self__, value.__func__
    if cls is FunctionType and not _is_opaque(value):
        return [*bound_values(value), *map(value.__globals__.get, value.__code__.co_names)]
    if issubclass(cls, type | ModuleType):  # only settings, such as an SDK's `api_key`
        return [value.__name__, *(each for each in vars(value).values() if type(each) is str)]
    if cls is FunctionType or _is_opaque(cls) or hasattr(cls, "__mapper__"):
        return None
    attributes = _read_slots(value) | (vars(value) if cls.__dictoffset__ else {})
    return _members_of(attributes) if attributes or cls.__dictoffset__ else None


def _read_slots(value: object) -> dict[str, object]:
    slots = {}
    for cls in type(value).__mro__:
        for name, member in vars(cls).items() if "__slots__" in vars(cls) else ():
            if type(member) is MemberDescriptorType:
                with suppress(AttributeError):  # the slot is empty
                    slots[name] = member.__get__(value)
    return slots


def _is_opaque(definition: object) -> bool:
    return str(definition.__module__).partition(".")[0] in _OPAQUE_PACKAGES
