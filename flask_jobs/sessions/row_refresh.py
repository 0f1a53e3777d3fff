"""Refreshes the rows that the library has loaded, once the app has been granted a database lock.

SQLAlchemy does not refresh an instance that the session already holds, even in a locking query. The app did not load
these instances, so it expects to see them as they are under its lock.

The rows are read again and compared, and only the values that differ are replaced. An instance whose row has not
changed is left untouched. Expiring the instances would save that query, but code that copies, detaches or inspects an
instance would then find its values missing.
"""

from __future__ import annotations

import logging
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import MANYTOONE, InstanceState, Mapper, RelationshipProperty, Session, aliased

from .connections import locks_bypass_snapshot
from .loaded_rows import EAGER, IMMUTABLE, fingerprint, marked_states, recorded_fingerprint
from .snapshot_isolation import without_snapshot_isolation

logger = logging.getLogger(__name__)

_SHARED_LOCK = re.compile(r"\b(?:FOR\s+SHARE|LOCK\s+IN\s+SHARE\s+MODE|READ)\b", re.IGNORECASE)

_MAX_KEY_VALUES = 500

# After LOCK TABLES, MySQL refuses to read any other table, or the same table under an alias.
_MYSQL_TABLE_NOT_LOCKED = 1100

_State = InstanceState[Any]


def refresh_loaded_rows(session: Session, statement: str, *, loads_instances: bool) -> None:
    """Bring the session's marked instances up to date after `statement` has taken a lock."""
    by_mapper: dict[Mapper[Any], list[_State]] = defaultdict(list)
    for state in marked_states(session):
        by_mapper[state.mapper].append(state)
    refreshed = [mapper for mapper, states in by_mapper.items() if _try_to_refresh(session, states, statement)]
    # A query for instances returns the rows that it locks, so the app is unlikely to rely on it for any others.
    if not refreshed and not loads_instances:
        for mapper in by_mapper:
            _warn_once(f"its {mapper.class_.__name__}", "the statement does not cover that row")


def _try_to_refresh(session: Session, states: Sequence[_State], statement: str) -> bool:
    """Refresh instances of one model, and return whether that was possible.

    On MySQL under REPEATABLE READ, a plain query would read from the transaction's snapshot, or begin that snapshot
    ahead of the app's next lock. Only a locking query will do, so it is limited to the tables that the app has locked
    in, and waits for no row.
    """
    mapper = states[0].mapper
    connection = session.connection(bind_arguments={"mapper": mapper})
    try:
        if not locks_bypass_snapshot(connection):
            _refresh(session, states, lock=None)
        elif _names_table(statement, mapper) and _can_skip_locked_rows(connection.dialect):
            with without_snapshot_isolation(connection):
                _refresh(session, states, lock={"read": bool(_SHARED_LOCK.search(statement)), "skip_locked": True})
        else:
            return False
    except sa.exc.DBAPIError as error:
        if error.orig is None or error.orig.args[:1] != (_MYSQL_TABLE_NOT_LOCKED,):
            raise
        return False
    return True


def _refresh(session: Session, states: Sequence[_State], *, lock: dict[str, Any] | None) -> None:
    """Refresh instances of one model. A row that was deleted, or that another transaction has locked, is skipped."""
    mapper = states[0].mapper
    eager = [each for each in mapper.relationships if each.lazy in EAGER]
    found = _read_columns(session, states, lock)
    for state, stored in found.items():
        outdated = [name for name in _loaded_names(state) & stored.keys() if _is_outdated(state, name, stored[name])]
        if not outdated:
            continue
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
    owners = [state for state in states if name in _loaded_names(state)]
    if not owners:
        return
    joined = getattr(owners[0].class_, name).of_type(target)
    select = sa.select(*_key_attributes(relationship.mapper, target)).select_from(owners[0].mapper).join(joined)
    stored: dict[_State, set[tuple[Any, ...]]] = defaultdict(set)
    for state, key in _query(session, select, owners):
        stored[state].add(key)
    for state in owners:
        members = [member for member in state.attrs[name].history.unchanged if member is not None]
        if {sa.inspect(member).identity for member in members} != stored[state]:
            _reload_relationship(session, state, name)


def _reload_relationship(session: Session, state: _State, name: str) -> None:
    if name in _loaded_names(state):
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
    current, recorded = fingerprint(value), recorded_fingerprint(state, name)
    if current is not None and current == fingerprint(stored):  # the class has no `__eq__`
        return False
    if recorded is None:
        _warn_once(f"{state.class_.__name__}.{name}", "it cannot tell whether the job has changed that value in place")
        return False
    return current == recorded


def _names_table(statement: str, mapper: Mapper[Any]) -> bool:
    return any(re.search(rf"\b{re.escape(table.name)}\b", statement, re.IGNORECASE) for table in mapper.tables)


def _can_skip_locked_rows(dialect: sa.Dialect) -> bool:
    first_version = (10, 6) if getattr(dialect, "is_mariadb", False) else (8, 0, 1)
    return (dialect.server_version_info or first_version) >= first_version


@cache
def _warn_once(what: str, reason: str) -> None:
    logger.warning(
        "A job took a database lock, and the library could not refresh %s, because %s. If the lock protects it, call "
        "session.refresh(row, with_for_update=True). This is logged once.",
        what,
        reason,
    )
