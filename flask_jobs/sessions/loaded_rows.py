"""Records which instances the library has loaded, such as a job's arguments, and which of their values are unchanged.

SQLAlchemy does not see an in-place change to a value such as a JSON dict until the app calls `flag_modified()`. Each
mutable value therefore has a fingerprint of its content when it was last loaded or flushed.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any
from uuid import UUID
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import event
from sqlalchemy.orm import InstanceState, Mapper, Session

_LOADED = "flask_jobs.loaded_rows"
"""The key in `Session.info` of the marked instances, each with its fingerprints by attribute."""

_IMMUTABLE = (int, str, NoneType, date, float, Decimal, UUID, Enum, bytes, time, timedelta)

_watched_mappers: WeakSet[Mapper[Any]] = WeakSet()

_installing = threading.Lock()


def mark_loaded(session: Session, states: Iterable[InstanceState[Any]]) -> None:
    """Record that the library, and not the app, has loaded these instances into the session."""
    if _LOADED not in session.info:
        session.info[_LOADED] = WeakKeyDictionary()
    for state in states:
        session.info[_LOADED][state] = _fingerprints(state, state.dict)
        if state.mapper not in _watched_mappers:
            _listen_to(state.mapper)


def marked_states(session: Session) -> list[InstanceState[Any]]:
    """Return the marked instances that are still in the session."""
    return [state for state in session.info.get(_LOADED, ()) if state.persistent and state.session is session]


def is_changed_in_place(state: InstanceState[Any], name: str) -> bool:
    """Whether the app may have changed this loaded column value of a marked instance without assigning it."""
    value, fingerprints = state.dict[name], _recorded_fingerprints(state) or {}
    if isinstance(value, _IMMUTABLE):
        return False
    return name not in fingerprints or fingerprints[name] != hash(repr(value))


def _listen_to(mapper: Mapper[Any]) -> None:
    with _installing:
        if mapper not in _watched_mappers:
            event.listen(mapper, "refresh", _on_refresh, raw=True)
            event.listen(mapper, "after_update", _on_update, raw=True)
            _watched_mappers.add(mapper)


def _on_refresh(state: InstanceState[Any], context: object, names: Iterable[str] | None) -> None:
    if (recorded := _recorded_fingerprints(state)) is not None:
        recorded.update(_fingerprints(state, state.dict if names is None else names))


def _on_update(mapper: Mapper[Any], connection: object, state: InstanceState[Any]) -> None:
    if (recorded := _recorded_fingerprints(state)) is not None:
        recorded.update(_fingerprints(state, state.dict.keys() - state.unmodified))


def _recorded_fingerprints(state: InstanceState[Any]) -> dict[str, int] | None:
    """Return the fingerprints of a marked instance, or None for any other."""
    session = state.session
    if session is None or _LOADED not in session.info:
        return None
    recorded: dict[str, int] | None = session.info[_LOADED].get(state)
    return recorded


def _fingerprints(state: InstanceState[Any], names: Iterable[str]) -> dict[str, int]:
    """Hash the mutable column values. A value without a `repr` of its own cannot be hashed by content."""
    values, columns = state.dict, state.mapper.column_attrs
    mutable = [name for name in names if not isinstance(values.get(name), _IMMUTABLE) and name in columns]
    return {name: hash(repr(values[name])) for name in mutable if _has_own_repr(type(values[name]))}


def _has_own_repr(cls: type) -> bool:
    return any("__repr__" in vars(base) for base in cls.__mro__ if base is not object)
