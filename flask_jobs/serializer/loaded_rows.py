"""Refreshes the rows that the library has loaded, such as a job's arguments, when the app takes a database lock.

SQLAlchemy does not refresh an instance that the session already holds, even in a locking query. The app did not load
these instances, so it expects to see them as they are under its lock. Expiring them just before the locking statement
makes SQLAlchemy fill them from its result, or on their next use.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState, Mapper, Session

_LOADED = "flask_jobs.loaded_rows"

_EAGER = ("joined", False, "selectin", "subquery", "immediate")


def mark_loaded(session: Session, states: Iterable[InstanceState[Any]]) -> None:
    """Record that the library, and not the app, has loaded these instances into the session."""
    if _LOADED not in session.info:
        session.info[_LOADED] = WeakSet()
    session.info[_LOADED].update(states)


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
        for state in list(session.info.get(_LOADED, ())):
            row = state.object
            if row is None or not state.persistent or state.session is not session:
                continue
            names = (state.unmodified & _refreshable_names(state.mapper)) - self._locked.get(state, set())
            if loaded := names & state.dict.keys():
                session.expire(row, loaded)
            self._expired[state] = names
        self._has_pending_result = True

    def before_commit(self, session: Session) -> None:
        """Reload what is still expired, if the app relies on its instances remaining readable after a commit."""
        from sqlalchemy.exc import InvalidRequestError  # an app without sessions never imports SQLAlchemy

        if session.expire_on_commit:
            return
        for state, names in self._expired.items():
            if (row := state.object) is not None and (expired := names & state.expired_attributes):
                with suppress(InvalidRequestError):  # the row was deleted or detached
                    session.refresh(row, expired)


@lru_cache(maxsize=256)
def _refreshable_names(mapper: Mapper[Any]) -> frozenset[str]:
    """Return the attributes that loading a row fills, apart from its primary key and its version counter.

    The counter keeps its value, so that SQLAlchemy still detects a concurrent update.
    """
    kept = {*mapper.primary_key, mapper.version_id_col}
    columns = {each.key for each in mapper.column_attrs if not each.deferred and kept.isdisjoint(each.columns)}
    return frozenset(columns | {each.key for each in mapper.relationships if each.lazy in _EAGER})
