"""Refreshes the rows that the library has loaded, such as a job's arguments, when the app takes a database lock.

SQLAlchemy does not refresh an instance that the session already holds, even in a locking query. The app did not load
these instances, so it expects to see them as they are under its lock. Expiring them just before the locking statement
makes SQLAlchemy fill them from its result, or on their next use. Reading them all at once instead would, on MySQL,
either take locks that the app did not ask for, or begin its snapshot too early.
"""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Hashable, Iterable
from contextlib import suppress
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, WeakSet

if TYPE_CHECKING:
    from sqlalchemy.engine.interfaces import ExecutionContext
    from sqlalchemy.orm import AttributeEventToken, InstanceState, Mapper, Session

logger = logging.getLogger(__name__)

_LOADED = "flask_jobs.loaded_rows"

_EAGER = ("joined", False, "selectin", "subquery", "immediate")

_Fingerprints = dict[str, tuple[object, int]]
"""Each plain dict or list that a row was last loaded or flushed with, and a hash of its content then, by attribute."""

_watched_mappers: WeakSet[Mapper[Any]] = WeakSet()

_installing = threading.Lock()


def mark_loaded(session: Session, states: Iterable[InstanceState[Any]]) -> None:
    """Record that the library, and not the app, has loaded these instances into the session."""
    if _LOADED not in session.info:
        session.info[_LOADED] = WeakKeyDictionary()
    for state in states:
        session.info[_LOADED][state] = fingerprints = _fingerprint(state, state.dict)
        if fingerprints:
            _listen_to(state.mapper)


class RowRefresher:
    """Expires the marked instances of a session before each lock that one transaction takes.

    A value that a locking query has returned is not expired again. The lock still protects it, and on MySQL a plain
    query would replace it with the older value from the transaction's snapshot.
    """

    def __init__(self) -> None:
        self._expired: dict[InstanceState[Any], set[str]] = {}
        self._locked: dict[InstanceState[Any], set[str]] = {}
        self._has_pending_result = False

    def before_statement(self) -> None:
        """Note which values the previous statement has returned, if it took a lock."""
        if not self._has_pending_result:
            return
        self._has_pending_result = False
        for state, names in self._expired.items():
            self._locked.setdefault(state, set()).update(names & state.dict.keys())

    def before_lock(self, session: Session) -> None:
        """Expire the values that may have changed before the lock is granted. Unflushed changes are kept."""
        self._expired = {}
        for state, fingerprints in list(session.info.get(_LOADED, {}).items()):
            row = state.object
            if row is None or not state.persistent or state.session is not session:
                continue
            _listen_to(state.mapper)
            names = state.unmodified & _refreshable_names(state.mapper)
            names -= self._locked.get(state, set())
            names -= {name for name in names & state.dict.keys() if _is_in_use(state, name, fingerprints)}
            if loaded := names & state.dict.keys():
                session.expire(row, loaded)
            self._expired[state] = names
        self._has_pending_result = True

    def warn_of_old_snapshot(self, context: ExecutionContext) -> None:
        """Warn if this lock leaves rows to be reloaded from a snapshot that began before it."""
        statement = context.compiled.statement if context.compiled is not None else None
        selected = [column["type"] for column in getattr(statement, "column_descriptions", ())]
        if any(isinstance(each, type) for each in selected):  # a query for instances returns the rows that it locks
            return
        for model in {state.class_.__name__ for state, names in self._expired.items() if names}:
            _warn_once(model)

    def reload(self, session: Session, only: object = None) -> None:
        """Reload what is still expired, in all instances or `only` one, while the session can still do so."""
        from sqlalchemy.exc import SQLAlchemyError  # an app without sessions never imports SQLAlchemy

        for state, names in list(self._expired.items()):
            row, expired = state.object, names & state.expired_attributes
            if row is not None and expired and (only is None or row is only):
                with suppress(SQLAlchemyError), session.no_autoflush:  # the row may have been deleted or detached
                    session.refresh(row, expired)


def _listen_to(mapper: Mapper[Any]) -> None:
    """Follow the values of this model's marked instances. Idempotent."""
    if mapper in _watched_mappers:
        return
    from sqlalchemy import event  # an app without sessions never imports SQLAlchemy

    with _installing:
        if mapper in _watched_mappers:
            return
        event.listen(mapper, "refresh", _on_refresh, raw=True)
        event.listen(mapper, "after_update", _on_update, raw=True)
        for name in _refreshable_names(mapper):
            event.listen(getattr(mapper.class_, name), "modified", _before_flag_modified, raw=True)
        _watched_mappers.add(mapper)


def _on_refresh(state: InstanceState[Any], context: object, names: Iterable[str] | None) -> None:
    if (fingerprints := _fingerprints_of(state)) is not None:
        fingerprints.update(_fingerprint(state, state.dict if names is None else names))


def _on_update(mapper: Mapper[Any], connection: object, state: InstanceState[Any]) -> None:
    if (fingerprints := _fingerprints_of(state)) is not None:
        fingerprints.update(_fingerprint(state, state.dict.keys() - state.unmodified))


def _before_flag_modified(state: InstanceState[Any], initiator: AttributeEventToken) -> None:
    """Reload an expired value, which `flag_modified()` would refuse."""
    if initiator.key in state.expired_attributes and _fingerprints_of(state) is not None:
        getattr(state.object, initiator.key)


def _fingerprints_of(state: InstanceState[Any]) -> _Fingerprints | None:
    """Return the fingerprints of a marked instance, or None for any other."""
    session = state.session
    return None if session is None or _LOADED not in session.info else session.info[_LOADED].get(state)


def _fingerprint(state: InstanceState[Any], names: Iterable[str]) -> _Fingerprints:
    values = state.dict
    return {name: (values[name], hash(repr(values[name]))) for name in names if _is_json(values.get(name))}


@cache
def _warn_once(model: str) -> None:
    logger.warning(
        "A job took a lock after its transaction had already read, with a statement that does not load its %s. Under "
        "REPEATABLE READ, that row may still have its values from before the lock. Take the lock first, or call "
        "session.refresh(row, with_for_update=True). This is logged once per model.",
        model,
    )


def _is_json(value: object) -> bool:
    return type(value) is dict or type(value) is list


def _is_in_use(state: InstanceState[Any], name: str, fingerprints: _Fingerprints) -> bool:
    """Whether the app has changed this mutable value in place, or holds it and may still do so.

    Expiring the value would detach it from its row, and lose the change.
    """
    if isinstance(state.dict[name], Hashable):
        return False
    if not _is_json(state.dict[name]):  # a collection or a `Mutable` reports its own changes
        return _is_referenced(state.dict, name, owners=1)
    if name not in fingerprints or fingerprints[name][0] is not state.dict[name]:
        return True  # nothing shows that it is unchanged
    return hash(repr(state.dict[name])) != fingerprints[name][1] or _is_referenced(state.dict, name, owners=2)


def _is_referenced(container: Any, key: object, *, owners: int) -> bool:
    """Whether more than its `owners` refer to this item, or anything else to a dict or list inside it.

    SQLAlchemy has no event for reading an attribute, and a dict has no weak references, so only the count can tell.
    """
    if _count_references(container, key) > _count_references([[]], 0) + owners - 1:
        return True
    value = container[key]
    keys = value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ()
    return any(isinstance(value[each], dict | list) and _is_referenced(value, each, owners=1) for each in keys)


def _count_references(container: Any, key: object) -> int:
    return sys.getrefcount(container[key])


@lru_cache(maxsize=256)
def _refreshable_names(mapper: Mapper[Any]) -> frozenset[str]:
    """Return the attributes that loading a row fills, apart from its primary key and its version counter.

    The counter keeps its value, so that SQLAlchemy still detects a concurrent update.
    """
    kept = {*mapper.primary_key, mapper.version_id_col}
    columns = {each.key for each in mapper.column_attrs if not each.deferred and kept.isdisjoint(each.columns)}
    return frozenset(columns | {each.key for each in mapper.relationships if each.lazy in _EAGER})
