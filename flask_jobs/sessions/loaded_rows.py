"""Records which instances the library has loaded, such as a job's arguments, and which of their values are unchanged.

SQLAlchemy does not see an in-place change to a value such as a JSON dict until the app calls `flag_modified()`. Each
mutable value therefore has a fingerprint of its content when it was last loaded or flushed.
"""

from __future__ import annotations

import io
import pickle
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any, NamedTuple
from uuid import UUID
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy.orm import InstanceState, Mapper, QueryContext, Session

from .internals import has_loader_options, is_flushing

IMMUTABLE = (int, str, NoneType, date, float, Decimal, UUID, Enum, bytes, time, timedelta)

EAGER = ("joined", False, "selectin", "subquery", "immediate")
"""The values of a relationship's `lazy` option with which it is loaded together with its row."""

_MARKS = "flask_jobs.loaded_rows"
"""The key in `Session.info` of the marked instances."""

_RELOADED = "flask_jobs.reloaded_attributes"
"""The key in `Session.info` of what `recording_reloads` collects."""

# The column types whose values cannot be changed in place. Their subclasses may convert to anything.
_SCALAR_TYPES = frozenset(
    {
        *(sa.Integer, sa.BigInteger, sa.SmallInteger, sa.Numeric, sa.Float, sa.Double, sa.Boolean),
        *(sa.String, sa.Text, sa.Unicode, sa.UnicodeText, sa.Enum, sa.Uuid, sa.Date, sa.DateTime, sa.Time),
    }
)


class _Model(NamedTuple):
    """The names of a model's eager relationships, and of the columns whose values may be mutable."""

    eager: Sequence[str]
    mutable: Sequence[str]


_models: WeakKeyDictionary[Mapper[Any], _Model] = WeakKeyDictionary()

_installing = threading.Lock()


@dataclass(slots=True)
class _Mark:
    """`related` keeps eagerly loaded instances alive, so that they are still marked when a commit has expired them.

    `queried` names the attributes that the app has loaded since, with loader options of its own.
    """

    fingerprints: dict[str, int | None]
    related: Sequence[object]
    queried: set[str]


def mark_loaded(session: Session, states: Iterable[InstanceState[Any]]) -> None:
    """Record that the library, and not the app, has loaded these instances into the session."""
    if _MARKS not in session.info:
        session.info[_MARKS] = WeakKeyDictionary()
    for state in states:
        model = _watch(state.mapper)
        fingerprints = _fingerprints(state, model.mutable) if model.mutable else {}
        session.info[_MARKS][state] = _Mark(fingerprints, list(map(state.dict.get, model.eager)), set())


def count_marked(session: Session) -> int:
    """Return the number of instances that were marked in the session and still exist."""
    return len(session.info.get(_MARKS, ()))


def is_marked(state: InstanceState[Any]) -> bool:
    """Whether the library has loaded this instance into its session."""
    return _mark_of(state) is not None


def marked_states(session: Session) -> list[InstanceState[Any]]:
    """Return the session's marked instances, and those that their eager relationships have gained since."""
    found: dict[InstanceState[Any], None] = {}
    pending = list(session.info.get(_MARKS, ()))
    while pending:
        state = pending.pop()
        if state in found or not state.persistent or state.session is not session:
            continue
        found[state] = None
        for name in _watch(state.mapper).eager:
            related = related_states(state, name)
            pending += filter(is_marked, related) if was_queried_by_app(state, name) else related
    return list(found)


@contextmanager
def recording_reloads(session: Session) -> Iterator[dict[InstanceState[Any], set[str]]]:
    """Collect the attributes that the block's query loads into instances that the session already holds."""
    try:
        yield session.info.setdefault(_RELOADED, {})
    finally:
        session.info.pop(_RELOADED, None)


def related_states(state: InstanceState[Any], name: str) -> list[InstanceState[Any]]:
    """Return the instances that a relationship has loaded, without those that the app has added or removed."""
    return [sa.inspect(row) for row in state.attrs[name].history.unchanged if row is not None]


def was_queried_by_app(state: InstanceState[Any], name: str) -> bool:
    """Whether the app's own query has loaded this relationship, and may therefore have filtered it."""
    mark = _mark_of(state)
    return mark is not None and name in mark.queried


def recorded_fingerprint(state: InstanceState[Any], name: str) -> int | None:
    """Return the fingerprint of a mutable value when it was last loaded or flushed, or None if that is unknown."""
    mark = _mark_of(state)
    return None if mark is None else mark.fingerprints.get(name)


def fingerprint(value: object) -> int | None:
    """Hash the content of any value, or return None if that is impossible. The pickle is never loaded."""
    content = io.BytesIO()
    pickler = pickle.Pickler(content)
    pickler.fast = True  # otherwise the result would depend on which parts of the value are the same object
    try:
        pickler.dump(value)
    except Exception:  # the app's own class may raise anything
        return None
    return hash(content.getvalue())


def _watch(mapper: Mapper[Any]) -> _Model:
    """Describe the model, and keep the marks of its instances current."""
    if (model := _models.get(mapper)) is not None:
        return model
    with _installing:
        if mapper not in _models:
            eager = [each.key for each in mapper.relationships if each.lazy in EAGER]
            mutable = [each.key for each in mapper.column_attrs if type(each.columns[0].type) not in _SCALAR_TYPES]
            sa.event.listen(mapper, "refresh", _on_refresh, raw=True)
            if mutable:
                sa.event.listen(mapper, "after_update", _on_update, raw=True)
            _models[mapper] = _Model(eager, mutable)
    return _models[mapper]


def _on_refresh(state: InstanceState[Any], context: object, names: Iterable[str] | None) -> None:
    if (session := state.session) is None or _MARKS not in session.info:
        return
    names = state.mapper.attrs.keys() if names is None else names
    if _RELOADED in session.info:
        session.info[_RELOADED].setdefault(state, set()).update(names)
    if (mark := _mark_of(state)) is None:
        return
    mark.fingerprints.update(_fingerprints(state, names))
    # The library's own reads count as flushing.
    if isinstance(context, QueryContext) and has_loader_options(context) and not is_flushing(context.session):
        mark.queried.update(names)
    else:
        mark.queried.difference_update(names)


def _on_update(mapper: Mapper[Any], connection: object, state: InstanceState[Any]) -> None:
    if (mark := _mark_of(state)) is not None:
        mark.fingerprints.update(_fingerprints(state, state.dict.keys() - state.unmodified))


def _mark_of(state: InstanceState[Any]) -> _Mark | None:
    session = state.session
    if session is None or _MARKS not in session.info:
        return None
    mark: _Mark | None = session.info[_MARKS].get(state)
    return mark


def _fingerprints(state: InstanceState[Any], names: Iterable[str]) -> dict[str, int | None]:
    values = state.dict
    columns = state.mapper.column_attrs
    mutable = [name for name in names if not isinstance(values.get(name), IMMUTABLE) and name in columns]
    return {name: fingerprint(values[name]) for name in mutable}
