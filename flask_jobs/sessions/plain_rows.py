"""Reads the rows of plain models with a Core query, so that the job's session needs no transaction to load them.

The instances must be indistinguishable from those of an ORM query. This module therefore works from an allow-list: if
the model, the session or the engine is anything but standard, it reads nothing, and the caller queries the session.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import dataclass
from functools import lru_cache
from typing import Any
from weakref import WeakSet

import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.orm import ColumnProperty, InstanceState, Mapper, RelationshipProperty, Session, SynonymProperty
from sqlalchemy.orm.attributes import instance_state

from . import internals
from .loaded_rows import mark_loaded
from .own_reads import AUTOCOMMIT, has_autocommitted
from .session_events import watch_engine

_KEY = "flask_jobs_key"

# The values of a relationship's `lazy` option with which a query does nothing about it.
_LAZY = ("select", True, "raise", "raise_on_sql", "dynamic", "write_only")

_PLAIN_COLUMN = (("deferred", False), ("instrument", True))

_STANDARD_SESSIONS = ("sqlalchemy.orm.session", "flask_sqlalchemy.session")

# The public methods through which a session loads rows and ends that transaction.
_LOADING_METHODS = frozenset({"scalars", "execute", "get_bind", "connection", "commit"})

# The session's events about writes. Their listeners take no part in a query.
_WRITE_EVENTS = frozenset(
    {
        *("before_flush", "after_flush", "after_flush_postexec", "after_bulk_update", "after_bulk_delete"),
        *("before_commit", "after_commit", "after_rollback", "after_soft_rollback"),
        *("transient_to_pending", "pending_to_persistent", "persistent_to_deleted"),
    }
)

_initialized: WeakSet[sa.Dialect] = WeakSet()


@dataclass(slots=True)
class _Queries:
    """The queries for one row and for several rows of a model. `names` are the attributes, in column order.

    The attributes in `decorated` are read as their underlying type, and converted afterwards.
    """

    names: Sequence[str]
    decorated: Mapping[str, sa.TypeDecorator[Any]]
    key_name: str
    one: sa.Select[Any]
    many: sa.Select[Any]
    converts_with_session: bool = False


def read_plain_rows(session: Session, mapper: Mapper[Any], keys: Sequence[object]) -> dict[object, object]:
    """Return detached instances by primary key. The result is empty if only the session can load them.

    The mapper must have just been configured, because a model that was imported late may add a backref.
    """
    rows: dict[object, object] = {}
    for key, values in _read_values(session, mapper, keys).items():
        rows[key] = mapper.class_manager.new_instance()
        state = instance_state(rows[key])
        state.dict.update(values)
        state.key = mapper.identity_key_from_primary_key((key,))
    return rows


def reread_plain_rows(session: Session, states: Set[InstanceState[Any]]) -> bool:
    """Replace the values of these instances with the stored ones. If that needs the session, return False.

    The session must hold only these instances, and nothing may have happened to them since they were read.
    """
    mappers = {state.mapper for state in states}
    if len(mappers) != 1 or session.in_transaction() or set(session.identity_map.all_states()) != states:
        return False
    (mapper,) = mappers
    related = mapper.relationships.keys()
    if any(each.modified or each.expired_attributes or not each.dict.keys().isdisjoint(related) for each in states):
        return False
    if any(internals.has_listeners(mapper.class_manager, event) for event in ("expire", "refresh")):
        return False
    by_key = {state.identity[0]: state for state in states if state.identity}
    found = _read_values(session, mapper, list(by_key))
    if found.keys() != by_key.keys():  # the session's query reports a deleted row
        return False
    for key, state in by_key.items():
        state.dict.update(found[key])
    mark_loaded(session, states)
    return True


def _read_values(session: Session, mapper: Mapper[Any], keys: Sequence[object]) -> dict[object, dict[str, object]]:
    if internals.listeners_of(mapper.class_manager, "load") or not _is_standard(session):
        return {}
    engine = session.get_bind(mapper=mapper)
    if not isinstance(engine, sa.Engine) or internals.has_connection_listeners(engine):
        return {}
    if engine.dialect not in _initialized:
        _initialize_dialect(engine)
    queries = _build_queries(mapper, mapper.attrs, engine.dialect)
    if queries is None or queries.converts_with_session:
        return {}
    rows: dict[object, dict[str, object]] = {}
    for columns in _read(engine, queries, keys):
        values = dict(zip(queries.names, columns, strict=True))
        # If a view repeats a key, the session also takes the first row.
        rows.setdefault(values[queries.key_name], values)
    return rows if _convert(rows.values(), queries, session=session, dialect=engine.dialect) else {}


def _initialize_dialect(engine: sa.Engine) -> None:
    """Connect once before any type is adapted to the server, because SQLAlchemy caches the first adaptation.

    `server_version_info` cannot tell whether that has happened: it is set while another thread is still initializing.
    """
    watch_engine(engine)  # no session may have used it yet
    with engine.begin():  # a rollback would undo the app's changes if the pool shares one connection
        pass
    _initialized.add(engine.dialect)


def _convert(rows: Collection[dict[str, object]], queries: _Queries, *, session: Session, dialect: sa.Dialect) -> bool:
    """Apply the app's types to the values. Return False if the session must load the rows after all.

    A type may query the session, so this runs only once the connection is back in its pool.
    """
    try:
        for name, decorator in queries.decorated.items():
            for values in rows:
                values[name] = decorator.process_result_value(values[name], dialect)
    except Exception:  # the app's type may raise anything, and the session's query reports it
        session.rollback()
        return False
    if session.in_transaction():
        session.rollback()
        queries.converts_with_session = True
    return not queries.converts_with_session


def _read(engine: sa.Engine, queries: _Queries, keys: Sequence[object]) -> Sequence[Sequence[object]]:
    select, parameter = (queries.one, keys[0]) if len(keys) == 1 else (queries.many, keys)
    try:
        with engine.connect() as connection:
            result = connection.execute(select, {_KEY: parameter})
            found = result.all()
            if not has_autocommitted(result):
                connection.commit()  # after a rollback, psycopg would discard its prepared statements
    except (exc.StatementError, OverflowError, TypeError, ValueError) as error:
        if isinstance(error, exc.DBAPIError) and not isinstance(error, exc.DataError):
            raise
        return ()  # the session's query reports a key that does not fit its column
    return found


def _is_standard(session: Session) -> bool:
    """Whether none of the app's code or options would take part in the session's query and transaction."""
    if session.twophase or not session.autobegin or getattr(session, "execution_options", None):
        return False
    cls: type = type(session)
    if not _is_standard_class(cls) or not vars(session).keys().isdisjoint(_LOADING_METHODS):
        return False
    return not internals.has_session_listeners(session, ignored=_WRITE_EVENTS)


@lru_cache(maxsize=64)
def _is_standard_class(cls: type[Session]) -> bool:
    methods = [getattr(cls, name) for name in _LOADING_METHODS]
    if not internals.supports_attach(cls) or any(hasattr(method, "__wrapped__") for method in methods):
        return False
    definitions = [*methods, *(base for base in cls.__mro__ if issubclass(base, Session))]
    return all(getattr(each, "__module__", None) in _STANDARD_SESSIONS for each in definitions)


@lru_cache(maxsize=256)
def _build_queries(mapper: Mapper[Any], attributes: Collection[object], dialect: sa.Dialect) -> _Queries | None:
    """Return None unless the model consists of the columns of one table, and has a key of one column.

    SQLAlchemy replaces `attributes` when the model gains one, which invalidates the cached result.
    """
    table = mapper.local_table
    has_hierarchy = mapper.inherits or mapper.polymorphic_on is not None or len(mapper.self_and_descendants) > 1
    if has_hierarchy or len(mapper.primary_key) > 1 or not isinstance(table, sa.Table) or mapper.with_polymorphic:
        return None
    if not all(_is_plain(attribute, table) for attribute in attributes):
        return None
    (key,) = mapper.primary_key
    columns: dict[str, sa.ColumnElement[Any]] = {each.key: each.columns[0] for each in mapper.column_attrs}
    decorated = {}
    for name, column in columns.items():
        if _is_standard_type(column.type):
            continue
        custom = column.type.dialect_impl(dialect)
        if column is key or not isinstance(custom, sa.TypeDecorator) or not _only_converts_values(custom):
            return None
        if _overrides(custom, "process_result_value"):
            columns[name], decorated[name] = sa.type_coerce(column, custom.impl_instance), custom
    select = sa.select(*columns.values()).execution_options(**{AUTOCOMMIT: True})
    return _Queries(
        names=mapper.column_attrs.keys(),
        decorated=decorated,
        key_name=mapper.get_property_by_column(key).key,
        one=select.where(key == sa.bindparam(_KEY, type_=key.type)),
        many=select.where(key.in_(sa.bindparam(_KEY, type_=key.type, expanding=True))),
    )


def _is_plain(attribute: object, table: sa.Table) -> bool:
    if isinstance(attribute, RelationshipProperty):
        return attribute.lazy in _LAZY
    if not isinstance(attribute, ColumnProperty):
        return isinstance(attribute, SynonymProperty)
    column = attribute.columns[0]
    is_own_column = isinstance(column, sa.Column) and column.table is table and len(attribute.columns) == 1
    return is_own_column and attribute.strategy_key == _PLAIN_COLUMN


def _is_standard_type(column_type: object) -> bool:
    return type(column_type).__module__.startswith("sqlalchemy.")


def _only_converts_values(custom: sa.TypeDecorator[Any]) -> bool:
    has_own_reading = _overrides(custom, "result_processor") or _overrides(custom, "column_expression")
    # Unlike the session's query, a Core query would otherwise warn, and be compiled for every job.
    is_cacheable = vars(type(custom)).get("cache_ok") is True
    return is_cacheable and _is_standard_type(custom.impl_instance) and not has_own_reading


def _overrides(custom: sa.TypeDecorator[Any], method: str) -> bool:
    return getattr(type(custom), method) is not getattr(sa.TypeDecorator, method)
