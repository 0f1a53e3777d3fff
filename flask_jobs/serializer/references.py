"""References to database rows in jobs. A job stores the model name and primary key, and the worker loads the row."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import Enum
from functools import lru_cache, partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.orm import InstanceState, Mapper, Session, class_mapper, make_transient_to_detached
from sqlalchemy.orm.attributes import instance_state, set_committed_value
from sqlalchemy.orm.exc import UnmappedClassError
from sqlalchemy.types import TypeDecorator, TypeEngine

from ..errors import ModelNotFound, NotRegistered, UnrebuildableJob, UnserializableJob
from ..registry.inheritance import TABLE_SEPARATOR, find_key_owner, is_union, qualify
from ..registry.registry import Model, Registry, kebab
from ..sessions.internals import is_flushing, marked_as_flushing
from ..sessions.own_reads import AUTOCOMMIT, own_reads
from ..sessions.plain_rows import read_plain_rows
from ..sessions.row_refresh import refresh_after_locks
from ..sessions.snapshot_isolation import without_snapshot_isolation
from ..sessions.transactions import end_loading
from .codec import SCALAR_CLASSES, ColumnValue, Reference, unfrozen

VALUES = 500
"""The maximum number of key values in one query. Every database accepts this many."""

_KEY = "flask_jobs_key"

_Key = tuple[Any, ...]

_COMMON_KEYS = frozenset({int, str})

_SNAPSHOT_LEVELS = ("REPEATABLE READ", "SERIALIZABLE")


class ModelReferences:
    """Converts between SQLAlchemy model instances and references.

    `session` returns the session that loads the rows. It is not called for jobs without references. With
    `autocommit`, rows are read without a transaction where that is safe.
    """

    def __init__(self, registry: Registry, session: Callable[[], Session], *, autocommit: bool = False) -> None:
        self._autocommit = autocommit
        self._registry = registry
        self._session = session

    def identify(self, value: object, *, allow_deleted: bool = False) -> Reference | None:
        """Return the reference to a row, or None if the value is not an instance of a mapped class.

        The call loads nothing, and accepts detached instances.
        """
        mapper = _mapper(type(value))
        if mapper is None:
            return None
        model = self._model_of(type(value), mapper)
        is_plain = model.cls is type(value) and not mapper.with_polymorphic
        name = model.name if is_plain else qualify(model.name, _mapper_of(model), mapper)
        state = instance_state(value)
        if state.was_deleted and not allow_deleted:
            raise UnserializableJob(
                f"is a deleted {mapper.class_.__qualname__}; its row will not exist when the job runs."
            )
        identity = _current_identity(state)
        if identity is None:
            raise UnserializableJob(
                f"is a new {mapper.class_.__qualname__} without an identity: add it to the session and flush() or "
                "commit() it before the dispatch. During a flush, dispatch from `after_insert` or a later event."
            )
        if _COMMON_KEYS.issuperset(map(type, identity)):
            return Reference(name, identity)
        try:
            key = _convert(_to_stored, identity, mapper, lambda: state.session or self._session())
        except Exception as error:  # an application's column type may raise anything
            raise UnserializableJob(
                f"is a {mapper.class_.__qualname__} whose primary key cannot be stored. Give its column a "
                "TypeDecorator that converts the value to a string or number."
            ) from error
        return Reference(name, key)

    def load(self, references: Collection[Reference], *, stand_ins: bool = False) -> Mapping[Reference, object]:
        """Load the referenced rows, using one query per model for every `VALUES` key values.

        Keys with no exact match in the results are then looked up individually.

        The rows are read from the primary server and belong to the session. The transaction that reads them is ended
        afterwards, unless the application began it.

        Raises `ModelNotFound` for a deleted row. If `stand_ins` is true, a placeholder is returned instead. It holds
        only the primary key, and raises `ObjectDeletedError` when any other column is read.
        """
        rows, missing = self._load(references)
        if missing and not stand_ins:
            raise _not_found(missing)
        for reference, model in missing.items():
            rows[reference] = _stand_in(model, self._key_of(reference))
            self._session().add(rows[reference])
        return rows

    def read_plain(self, references: Collection[Reference], session: Session) -> dict[Reference, object]:
        """Read the rows of one plain model as detached instances. Leaves out those that only `load` can find."""
        name = next(iter(references)).model
        by_key: dict[object, Reference] = {}
        for reference in references:
            model, identity = reference
            if model != name or len(identity) != 1 or type(identity[0]) is ColumnValue or len(by_key) == VALUES:
                return {}
            by_key[identity[0]] = reference
        rows = read_plain_rows(session, _mapper_of(self._registry.model_named(name)), list(by_key))
        return {by_key[key]: row for key, row in rows.items() if key in by_key}

    def load_existing(self, references: Collection[Reference]) -> Mapping[Reference, object]:
        """Like `load`, but leave out deleted rows."""
        return self._load(references)[0]

    def load_remaining(
        self, references: Collection[Reference]
    ) -> tuple[Mapping[Reference, object], Mapping[Reference, object]]:
        """Load the rows that still exist. Each deleted row is returned as a detached instance with only its key."""
        rows, missing = self._load(references)
        return rows, {reference: _stand_in(model, self._key_of(reference)) for reference, model in missing.items()}

    def reload(self, references: Collection[Reference]) -> Mapping[Reference, object]:
        """Like `load`, but refresh rows that the session has already loaded. Unflushed changes are kept."""
        session = self._session()
        is_open = session.in_transaction()
        known = {reference: row for reference in references if (row := self._find_in(session, reference)) is not None}
        _expire_unchanged(session, known.values())
        held = set(session.identity_map.keys()) if len(known) < len(references) else set()
        rows, missing = self._load(references, is_open=is_open)
        # The session may already hold a row under an equivalent but unequal key. Only the query can reveal this.
        stale = {
            reference: row
            for reference, row in rows.items()
            if row is not known.get(reference) and sa.inspect(row, raiseerr=True).identity_key in held
        }
        _expire_unchanged(session, stale.values())
        missing |= self._load(stale, is_open=is_open)[1]
        known |= stale
        # A newly enabled filter, such as for soft deletion, can hide a row from queries, but `refresh` bypasses it.
        for reference in [reference for reference in missing if reference in known]:
            with suppress(exc.InvalidRequestError), marked_as_flushing(session), own_reads():
                session.refresh(known[reference])
                rows[reference] = known[reference]
                del missing[reference]
        refresh_after_locks(session, [sa.inspect(row, raiseerr=True) for row in rows.values()])  # they have new values
        if not is_open and session.in_transaction():
            end_loading(session)
        if missing:
            raise _not_found(missing)
        return rows

    def find_identity_key(self, reference: Reference) -> Any:
        """Return the key under which a session holds the row."""
        mapper = _mapper_of(self._registry.model_named(reference.model))
        return mapper.identity_key_from_primary_key(self._key_of(reference))

    def _find_in(self, session: Session, reference: Reference) -> Any:
        return session.identity_map.get(self.find_identity_key(reference))

    def _key_of(self, reference: Reference) -> _Key:
        """Return the primary key in the form that `session.get()` expects."""
        model = self._registry.model_named(reference.model)
        mapper = _mapper_of(model)
        if len(reference.identity) != len(mapper.primary_key):
            raise UnrebuildableJob(
                f"A stored reference to {model.name!r} has {len(reference.identity)} key columns, its table has "
                f"{len(mapper.primary_key)}."
            )
        try:
            return _convert(_from_stored, reference.identity, mapper, self._session)
        except Exception as error:  # an application's column type may raise anything
            raise _key_mismatch(model) from error

    def _load(
        self, references: Collection[Reference], *, is_open: bool = False
    ) -> tuple[dict[Reference, object], dict[Reference, Model]]:
        rows: dict[Reference, object] = {}
        missing: dict[Reference, Model] = {}
        if not references:
            return rows, missing
        session = self._session()
        is_ours = not session.in_transaction()
        held = set(session.identity_map.all_states())
        # Read from the primary. A replica may lack the rows, or have versions from before the dispatch.
        with marked_as_flushing(session), own_reads():
            for name in sorted({reference.model for reference in references}):
                model = self._registry.model_named(name)
                keys = {reference: self._key_of(reference) for reference in references if reference.model == name}
                if is_open:
                    rows |= _load_latest(session, model, keys)
                else:
                    rows |= _load_model(session, model, keys, locks=False, autocommit=self._autocommit and is_ours)
                missing |= {reference: model for reference in keys if reference not in rows}
        # New instances include the related rows that were loaded eagerly.
        refresh_after_locks(session, set(session.identity_map.all_states()) - held)
        if is_ours:
            end_loading(session)
        return rows, missing

    def _model_of(self, cls: type, mapper: Mapper[Any]) -> Model:
        model = self._registry.model_of(cls)
        if model is None:
            raise NotRegistered(
                f"is of the model {cls.__qualname__}, which has no stored name. "
                f'Add @jobs.model("{kebab(cls)}") above the class.'
            )
        if model.cls is not cls and not any(parent.class_ is model.cls for parent in mapper.iterate_to_root()):
            raise NotRegistered(
                f"is of the model {cls.__qualname__}, and {model.name!r} is the name of its parent "
                f"{model.cls.__qualname__}, which has no table. Add @jobs.model(...) above {cls.__qualname__} itself."
            )
        return model


def _mapper(cls: type) -> Mapper[Any] | None:
    # Inspect the class rather than the instance, because `inspect` also accepts objects such as engines and sessions.
    mapper: object = sa.inspect(cls, raiseerr=False)
    return mapper if isinstance(mapper, Mapper) else None


def _mapper_of(model: Model) -> Mapper[Any]:
    try:
        return class_mapper(model.cls)
    except UnmappedClassError:
        message = f"{model.cls.__qualname__}, registered as {model.name!r}, is not a mapped class."
        raise UnrebuildableJob(message) from None


def _current_identity(state: InstanceState[Any]) -> _Key | None:
    """Return the primary key, even during a flush. `state.identity` is only updated after the flush events."""
    if (session := state.session) is None or not is_flushing(session):
        return state.identity
    names = [state.mapper.get_property_by_column(column).key for column in state.mapper.primary_key]
    key = tuple(map(state.dict.get, names, state.identity or [None] * len(names)))
    return state.identity if any(part is None for part in key) else key


def _convert(convert: Callable[..., object], key: _Key, mapper: Mapper[Any], session: Callable[[], Session]) -> _Key:
    return tuple(
        convert(part, column.type, lambda: session().get_bind(mapper=mapper).dialect)
        for part, column in zip(key, mapper.primary_key, strict=True)
    )


def _to_stored(value: Any, column_type: TypeEngine[Any], find_dialect: Callable[[], sa.Dialect]) -> object:
    """Convert a key value to a scalar or `ColumnValue`. Raises `TypeError`, or whatever the column type raises."""
    if value is None or unfrozen(type(value)) in SCALAR_CLASSES:
        return value
    dialect = find_dialect()
    column_type = column_type.dialect_impl(dialect)
    if isinstance(column_type, TypeDecorator):
        with suppress(NotImplementedError):
            value = column_type.process_bind_param(value, dialect)
        return ColumnValue(_to_stored(value, column_type.impl_instance, find_dialect))
    if _is_enum(column_type) and (process := column_type.bind_processor(dialect)):
        return ColumnValue(process(value))
    if isinstance(value, Enum):
        return _to_stored(value.value, column_type, find_dialect)
    if type(value).__module__ == "ipaddress":  # psycopg returns these for INET and CIDR
        return str(value)
    if isinstance(value, tuple(SCALAR_CLASSES)):
        return value
    raise TypeError(f"{type(column_type).__name__} does not convert {type(value).__qualname__} to a scalar")


def _from_stored(stored: object, column_type: TypeEngine[Any], find_dialect: Callable[[], sa.Dialect]) -> object:
    """Reverse `_to_stored`. Errors from the column type, which may have changed since, are not caught."""
    if not isinstance(stored, ColumnValue):
        return stored
    dialect = find_dialect()
    column_type = column_type.dialect_impl(dialect)
    if isinstance(column_type, TypeDecorator):
        value = _from_stored(stored.value, column_type.impl_instance, find_dialect)
        with suppress(NotImplementedError):
            return column_type.process_result_value(value, dialect)
        return value
    if _is_enum(column_type) and (process := column_type.result_processor(dialect, None)):
        return process(stored.value)
    return _from_stored(stored.value, column_type, find_dialect)


def _is_enum(column_type: TypeEngine[Any]) -> bool:
    return isinstance(column_type, sa.Enum)


def _expire_unchanged(session: Session, rows: Iterable[Any]) -> None:
    for row in rows:
        if unchanged := sa.inspect(row, raiseerr=True).unmodified:
            session.expire(row, unchanged)


def _load_latest(session: Session, model: Model, keys: Mapping[Reference, _Key]) -> dict[Reference, object]:
    """Load rows in the app's open transaction, bypassing its snapshot if it has one."""
    connection = session.connection(bind_arguments={"mapper": _mapper_of(model)})
    if not _has_snapshot(connection):
        return _load_model(session, model, keys, locks=False, autocommit=False)
    with without_snapshot_isolation(connection):
        return _load_model(session, model, keys, locks=True, autocommit=False)


def _load_model(
    session: Session, model: Model, keys: Mapping[Reference, _Key], *, locks: bool, autocommit: bool
) -> dict[Reference, object]:
    """Load the rows of a model, including those that have become another class of its hierarchy."""
    mapper = _mapper_of(model)
    owner = find_key_owner(mapper)
    if owner is mapper or owner.polymorphic_on is None:
        return _load_keys(session, model, keys, locks=locks, autocommit=autocommit)
    load = partial(_load_keys, session, locks=locks, autocommit=autocommit)
    others = [identity for identity, each in owner.polymorphic_map.items() if not each.isa(mapper)]
    # With joined inheritance, the table of the former class may still have a row, which SQLAlchemy refuses to load.
    rows = load(model, keys, condition=_adapt(mapper, owner.polymorphic_on).not_in(others))
    # The condition keeps this query from returning a row that the app's filter for the subclass hides.
    missing = {reference: key for reference, key in keys.items() if reference not in rows}
    has_changed = _adapt(owner, owner.polymorphic_on).in_(others)
    return rows | load(replace(model, cls=owner.class_), missing, condition=has_changed)


def _load_keys(
    session: Session,
    model: Model,
    keys: Mapping[Reference, _Key],
    *,
    locks: bool,
    autocommit: bool,
    condition: sa.ColumnElement[bool] | None = None,
) -> dict[Reference, object]:
    mapper = _mapper_of(model)
    found: dict[_Key, object] = {}
    if len(keys) > 1:
        values = [key if len(key) > 1 else key[0] for key in keys.values()]
        size, select = VALUES // len(mapper.primary_key), _select_many(mapper, autocommit=autocommit)
        with suppress(NotImplementedError):  # SQLAlchemy cannot put a type with a `bind_expression` in a tuple
            for start in range(0, len(values), size):
                rows = _query(
                    session, model, select, {_KEY: values[start : start + size]}, locks=locks, condition=condition
                )
                found |= {sa.inspect(row).identity: row for row in rows}
    # Look up missing keys individually, because the database may have returned them padded or in another time zone.
    for key in keys.values():
        if key not in found:
            select = _select_one(mapper, nulls=tuple(part is None for part in key), autocommit=autocommit)
            parameters = {f"{_KEY}_{index}": part for index, part in enumerate(key) if part is not None}
            if rows := _query(session, model, select, parameters, locks=locks, condition=condition):
                found[key] = rows[0]
    return {reference: found[key] for reference, key in keys.items() if key in found}


def _has_snapshot(connection: sa.Connection) -> bool:
    """Whether the transaction reads from a snapshot, so that plain reads miss later commits.

    A locking read of a changed row returns the new data on MySQL, and raises an error on PostgreSQL.
    """
    return connection.dialect.name != "sqlite" and connection.get_isolation_level() in _SNAPSHOT_LEVELS


@lru_cache(maxsize=256)
def _select_many(mapper: Mapper[Any], *, autocommit: bool) -> sa.Select[Any]:
    """Select the rows whose key is in the parameter `_KEY`.

    Cached, because building a statement and its cache key takes longer than executing it.
    """
    keys = [_adapt(mapper, column) for column in mapper.primary_key]
    key = keys[0] if len(keys) == 1 else sa.tuple_(*keys)
    return _select(mapper, autocommit).where(key.in_(sa.bindparam(_KEY, type_=key.type, expanding=True)))


@lru_cache(maxsize=256)
def _select_one(mapper: Mapper[Any], *, nulls: tuple[bool, ...], autocommit: bool) -> sa.Select[Any]:
    """Select a row as `session.get()` does, with one parameter for each key column that is not NULL."""
    conditions = [
        column.is_(None) if nulls[index] else column == sa.bindparam(f"{_KEY}_{index}", type_=column.type)
        for index, column in enumerate(_adapt(mapper, column) for column in mapper.primary_key)
    ]
    return _select(mapper, autocommit).where(*conditions)


def _adapt(mapper: Mapper[Any], column: Any) -> Any:
    """Return the column as the mapper's queries see it. They may select from a union instead of the table."""
    adapted = mapper.selectable.corresponding_column(column) if mapper.with_polymorphic else None
    return column if adapted is None else adapted


def _select(mapper: Mapper[Any], autocommit: bool) -> sa.Select[Any]:
    return sa.select(mapper.class_).execution_options(**{AUTOCOMMIT: True} if autocommit else {})


def _query(
    session: Session,
    model: Model,
    select: sa.Select[Any],
    parameters: Mapping[str, object],
    *,
    locks: bool,
    condition: sa.ColumnElement[bool] | None,
) -> Sequence[Any]:
    select = select if condition is None else select.where(condition)
    select = select.with_for_update(read=True, of=model.cls) if locks else select
    try:
        rows = session.scalars(select, parameters).unique().all()
    except exc.DBAPIError as error:
        if isinstance(error, exc.DataError):
            raise _key_mismatch(model) from error
        raise
    except (exc.StatementError, OverflowError, TypeError, ValueError) as error:
        raise _key_mismatch(model) from error  # the type of the key column has changed since the dispatch
    return _pick_from_union(model, rows) if is_union(_mapper_of(model)) else rows


def _pick_from_union(model: Model, rows: Sequence[Any]) -> Sequence[Any]:
    """Return the rows of the table that the reference names. If it names none, its key must be unambiguous."""
    if TABLE_SEPARATOR in model.name:
        return [row for row in rows if find_key_owner(instance_state(row).mapper).class_ is model.cls]
    if len({instance_state(row).identity for row in rows}) < len(rows):
        raise UnrebuildableJob(
            f"A stored reference to {model.name!r} matches rows in several tables. Pass the job the key instead."
        )
    return rows


def _key_mismatch(model: Model) -> UnrebuildableJob:
    return UnrebuildableJob(f"A stored reference to {model.name!r} does not fit the key columns of its table.")


def _stand_in(model: Model, key: _Key) -> object:
    mapper: Mapper[Any] = sa.inspect(model.cls)
    row = mapper.class_manager.new_instance()
    for column, value in zip(mapper.primary_key, key, strict=True):
        set_committed_value(row, mapper.get_property_by_column(column).key, value)
    make_transient_to_detached(row)
    return row


def _not_found(missing: Mapping[Reference, Model]) -> ModelNotFound:
    names = ", ".join(sorted(map(str, missing)))
    return ModelNotFound(
        f"No longer in the database: {names}. The job refers to it and cannot run without it. A new row has to be "
        "committed first. A row that the session's query filters hide, such as a soft-deleted one, counts as missing.",
        quietly=all(model.delete_when_missing for model in missing.values()),
    )
