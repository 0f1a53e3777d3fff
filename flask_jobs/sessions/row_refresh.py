"""Refreshes the rows that the library has loaded, once the app has been granted a database lock.

SQLAlchemy does not refresh an instance that the session already holds, even in a locking query. The app did not load
these instances, so it expects to see them as they are under its lock.

The rows are read again and compared, and only the values that differ are replaced. An instance whose row has not
changed is left untouched. Expiring the instances would save that query, but code that copies, detaches or inspects an
instance would then find its values missing.

A query with `with_for_update()` is intercepted in the session, which shows the instances that it returns. Any other
lock is recognised by its SQL, in `statement_events`.
"""

from __future__ import annotations

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import MANYTOONE, InstanceState, Mapper, RelationshipProperty, Session, aliased
from sqlalchemy.sql.visitors import iterate

from . import internals
from .connections import locks_bypass_snapshot
from .loaded_rows import (
    EAGER,
    IMMUTABLE,
    count_marked,
    fingerprint,
    is_marked,
    mark_loaded,
    marked_states,
    recorded_fingerprint,
    related_states,
    was_queried_by_app,
)
from .own_reads import own_reads

logger = logging.getLogger(__name__)

MAX_ROWS = 100
"""With more rows than this, a lock refreshes only those that it returns. Locking each in turn would be quadratic."""

_MAX_KEY_VALUES = 500

# After LOCK TABLES, MySQL refuses to read any other table, or the same table under an alias.
_MYSQL_TABLE_NOT_LOCKED = 1100

_State = InstanceState[Any]

_querying: ContextVar[Session | None] = ContextVar("flask_jobs.querying", default=None)
"""The session whose locking query is being intercepted."""


def refresh_after_locks(session: Session, states: Iterable[_State]) -> None:
    """Record that the library has loaded these instances, so that the app's locks refresh them."""
    mark_loaded(session, states)
    internals.intercept_locking_queries(session, _execute)


def needs_refresh(session: Session) -> bool:
    """Whether a lock that the session is about to take calls for `refresh_loaded_rows`."""
    # A session cannot run a query while it flushes. The library's own reads also count as flushing.
    return count_marked(session) > 0 and not internals.is_flushing(session) and _querying.get() is not session


def refresh_loaded_rows(session: Session, returned: Collection[_State] | None = None) -> None:
    """Bring the marked instances up to date. `returned` are the instances that the locking query has returned.

    On MySQL under REPEATABLE READ, a plain query would read from the transaction's snapshot, or begin that snapshot
    ahead of the app's next lock. A locking query would take locks out of the app's order, except on the returned rows.
    """
    if count_marked(session) <= MAX_ROWS:
        states = marked_states(session)
    elif returned is not None:
        states = list(filter(is_marked, returned))
    else:
        _warn_once("its rows", f"it has more than {MAX_ROWS} and the statement returned none")
        return
    by_mapper: dict[Mapper[Any], list[_State]] = defaultdict(list)
    for state in states:
        by_mapper[state.mapper].append(state)
    with internals.marked_as_flushing(session), own_reads():
        for mapper, instances in by_mapper.items():
            if not locks_bypass_snapshot(session.connection(bind_arguments={"mapper": mapper})):
                _refresh_unless_tables_are_locked(session, instances)
            elif returned is None:
                reason = "under REPEATABLE READ that needs a with_for_update() query for the model"
                _warn_once(f"its {mapper.class_.__name__}", reason)
            elif locked := [state for state in instances if state in returned]:
                _refresh(session, locked, lock={"read": True})


def _refresh_unless_tables_are_locked(session: Session, states: Sequence[_State]) -> None:
    try:
        _refresh(session, states, lock=None)
    except sa.exc.DBAPIError as error:
        if error.orig is None or error.orig.args[:1] != (_MYSQL_TABLE_NOT_LOCKED,):
            raise
        _warn_once(f"its {states[0].class_.__name__}", "LOCK TABLES does not allow the query")


def _execute(session: Session, statement: object, run: Callable[[], Any]) -> Any:
    if not (isinstance(statement, sa.Select) and needs_refresh(session)):
        return run()
    token = _querying.set(session)
    try:
        result = run()
        values = internals.peek_values(result)
    finally:
        _querying.reset(token)
    if values is None:  # a stream takes its locks as the app fetches its rows
        _warn_once("its rows", "the query is streamed")
        return result
    inspected = [sa.inspect(value, raiseerr=False) for value in values]
    returned = {each for each in inspected if isinstance(each, InstanceState)}
    selects_model = any(isinstance(each["type"], type) for each in statement.column_descriptions)
    refresh_loaded_rows(session, _with_joined_rows(returned, statement) if selects_model else None)
    return result


def _with_joined_rows(returned: Iterable[_State], select: sa.Select[Any]) -> set[_State]:
    """Add the related instances that the query has read through a join."""

    @cache
    def find_tables() -> set[object]:  # compiles the query, so it is called only if there is a related instance
        return {part for source in select.get_final_froms() for part in iterate(source)}

    found, pending = set[_State](), list(returned)
    while pending:
        if (state := pending.pop()) in found:
            continue
        found.add(state)
        for relationship in state.mapper.relationships:
            # An explicit join of a collection may have matched only some of its members.
            is_whole = relationship.direction is MANYTOONE or relationship.lazy in ("joined", False)
            if is_whole and relationship.key in state.dict and relationship.mapper.local_table in find_tables():
                pending += related_states(state, relationship.key)
    return found


def _refresh(session: Session, states: Sequence[_State], *, lock: dict[str, Any] | None) -> None:
    """Refresh instances of one model. A row that has been deleted is skipped."""
    mapper = states[0].mapper
    eager = [each for each in mapper.relationships if each.lazy in EAGER]
    found = _read_columns(session, states, lock)
    for state, stored in found.items():
        outdated = [name for name in _loaded_names(state) & stored.keys() if _is_outdated(state, name, stored[name])]
        if not outdated:
            continue
        internals.expire_with_savepoint(session, state)
        with suppress(sa.exc.InvalidRequestError):  # the row has just been deleted
            session.refresh(state.object, outdated, with_for_update=lock)
        columns = {column for name in outdated for column in mapper.column_attrs[name].columns}
        for relationship in eager:
            if relationship.direction is MANYTOONE and not columns.isdisjoint(relationship.local_columns):
                _reload_relationship(session, state, relationship.key)
    for relationship in eager:
        if relationship.direction is not MANYTOONE:
            _refresh_members(session, list(found), relationship)


def _read_columns(
    session: Session, states: Sequence[_State], lock: Mapping[str, Any] | None
) -> dict[_State, dict[str, object]]:
    """Return the stored values of the columns that any of the instances has loaded."""
    mapper = states[0].mapper
    # The version counter keeps its value, so that SQLAlchemy still detects a concurrent update.
    kept = {*mapper.primary_key, mapper.version_id_col}
    loaded = [state for state in states if _loaded_names(state)]
    wanted = {name for state in loaded for name in _loaded_names(state)}
    names = [
        each.key
        for each in mapper.column_attrs
        if each.key in wanted and kept.isdisjoint(each.columns) and "query_expression" not in dict(each.strategy_key)
    ]
    select = sa.select(*(getattr(mapper.class_, name) for name in names)).select_from(mapper)
    if lock is not None:
        select = select.with_for_update(**lock)
    return {state: dict(zip(names, values, strict=True)) for state, values in _query(session, select, loaded)}


def _refresh_members(session: Session, states: Sequence[_State], relationship: RelationshipProperty[Any]) -> None:
    """Reload an eagerly loaded collection, or one-to-one relationship, if it has gained or lost a row."""
    name, target = relationship.key, aliased(relationship.entity)
    owners = [state for state in states if name in _loaded_names(state) and not was_queried_by_app(state, name)]
    if not owners:
        return
    joined = getattr(owners[0].class_, name).of_type(target)
    select = sa.select(*_key_attributes(relationship.mapper, target)).select_from(owners[0].mapper).join(joined)
    stored: dict[_State, set[tuple[Any, ...]]] = defaultdict(set)
    for state, key in _query(session, select, owners):
        stored[state].add(key)
    for state in owners:
        if {member.identity for member in related_states(state, name)} != stored[state]:
            _reload_relationship(session, state, name)


def _reload_relationship(session: Session, state: _State, name: str) -> None:
    if name in _loaded_names(state):
        internals.expire_with_savepoint(session, state)
        session.expire(state.object, [name])
        getattr(state.object, name)


def _query(
    session: Session, select: sa.Select[Any], states: Sequence[_State]
) -> Iterator[tuple[_State, tuple[Any, ...]]]:
    """Run the query for the rows of these instances, and yield each result row with its instance."""
    if not states:
        return
    key = _key_attributes(states[0].mapper, states[0].class_)
    by_identity = {state.identity: state for state in states if state.identity is not None}
    identities, size = list(by_identity), _MAX_KEY_VALUES // len(key)
    for start in range(0, len(identities), size):
        chunk = identities[start : start + size]
        condition = key[0].in_([each[0] for each in chunk]) if len(key) == 1 else sa.tuple_(*key).in_(chunk)
        for row in session.execute(select.add_columns(*key).where(condition)).all():
            values, identity = tuple(row[: -len(key)]), tuple(row[-len(key) :])
            if identity in by_identity:
                yield by_identity[identity], values


def _key_attributes(mapper: Mapper[Any], entity: object) -> list[Any]:
    return [getattr(entity, mapper.get_property_by_column(column).key) for column in mapper.primary_key]


def _loaded_names(state: _State) -> set[str]:
    """Return the attributes that have a value, which the app has not assigned since the last flush."""
    return state.unmodified & state.dict.keys()


def _is_outdated(state: _State, name: str, stored: object) -> bool:
    """Whether the value has changed in the database, and the app has not changed it in place."""
    value = state.dict[name]
    if (value == stored) is True:  # an array type may compare element by element
        return False
    if isinstance(value, IMMUTABLE):
        return True
    with suppress(TypeError, ValueError):  # JSON turns the app's tuples into lists, and its keys into strings
        if isinstance(value, dict | list) and json.loads(json.dumps(value)) == stored:
            return False
    current, recorded = fingerprint(value), recorded_fingerprint(state, name)
    if current is not None and current == fingerprint(stored):  # the class has no `__eq__`
        return False
    if recorded is None:
        _warn_once(f"{state.class_.__name__}.{name}", "it cannot tell whether the job has changed that value in place")
        return False
    return current == recorded


@cache
def _warn_once(what: str, reason: str) -> None:
    logger.warning(
        "A job took a database lock, and the library could not refresh %s, because %s. If the lock protects it, call "
        "session.refresh(row, with_for_update=True). This is logged once.",
        what,
        reason,
    )
