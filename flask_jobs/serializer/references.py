"""References to database rows in jobs. A job stores the model name and primary key, and the worker loads the row."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.orm import InstanceState, Mapper, Session, make_transient_to_detached
from sqlalchemy.orm.attributes import set_committed_value

from ..errors import ModelNotFound, NotRegistered, UnrebuildableJob, UnserializableJob
from ..registry.registry import Model, Registry, kebab
from .codec import Reference

VALUES = 500
"""The largest number of key values in one query. Every database accepts this many."""

_KEY = "flask_jobs_key"

_SNAPSHOT_LEVELS = ("REPEATABLE READ", "SERIALIZABLE")


class ModelReferences:
    """References to rows of classes that SQLAlchemy maps.

    `session` returns the session that loads the rows. It is not called for jobs without references.
    """

    def __init__(self, registry: Registry, session: Callable[[], Session]) -> None:
        self._registry = registry
        self._session = session

    def identify(self, value: object) -> Reference | None:
        """Return the reference to a row, or None if the value is not an instance of a mapped class.

        Reads no attributes of the instance, so the call loads nothing and accepts detached instances.
        """
        mapper = _mapper(type(value))
        if mapper is None:
            return None
        model = self._model_of(type(value), mapper)
        state: InstanceState[Any] = sa.inspect(value, raiseerr=True)
        if state.deleted or state.was_deleted:
            raise UnserializableJob(
                f"is a deleted {mapper.class_.__qualname__}; its row will not exist when the job runs."
            )
        if state.identity is None:
            raise UnserializableJob(
                f"is a new {mapper.class_.__qualname__} without an identity: add it to the session and flush() or "
                "commit() it before the dispatch."
            )
        return Reference(model.name, tuple(state.identity))

    def load(self, wanted: Collection[Reference], *, stand_ins: bool = False) -> Mapping[Reference, object]:
        """Load all rows, with one query for each model, or for each `VALUES` key values.

        The rows are read from the primary server and belong to the session. The call ends the transaction that reads
        them, unless the application had begun the transaction.

        Raises `ModelNotFound` if a row is gone. With `stand_ins` it returns an object for that row, which has the key,
        and raises `ObjectDeletedError` when another column is read.
        """
        rows, missing = self._load(wanted)
        if missing and not stand_ins:
            raise _not_found(missing)
        for reference, model in missing.items():
            rows[reference] = _stand_in(model, reference)
            self._session().add(rows[reference])
        return rows

    def load_remaining(
        self, wanted: Collection[Reference]
    ) -> tuple[Mapping[Reference, object], Mapping[Reference, object]]:
        """Return the rows that exist, and a detached object with only the key for each one that is gone."""
        rows, missing = self._load(wanted)
        return rows, {reference: _stand_in(model, reference) for reference, model in missing.items()}

    def reload(self, wanted: Collection[Reference]) -> Mapping[Reference, object]:
        """Like `load`, but replace what the session has already read of these rows. Unflushed changes are kept."""
        session = self._session()
        is_open = session.in_transaction()
        known = {reference: row for reference in wanted if (row := self._find_in(session, reference)) is not None}
        for row in known.values():
            if unchanged := sa.inspect(row, raiseerr=True).unmodified:
                session.expire(row, unchanged)
        rows, missing = self._load(wanted, is_open=is_open)
        # A filter that was turned on meanwhile, such as for soft deletion, hides a row from queries but not from this.
        for reference in [reference for reference in missing if reference in known]:
            with suppress(exc.InvalidRequestError), _reading_from_the_primary(session):
                session.refresh(known[reference])
                rows[reference] = known[reference]
                del missing[reference]
        if not is_open and session.in_transaction():
            _end_transaction(session)
        if missing:
            raise _not_found(missing)
        return rows

    def _find_in(self, session: Session, reference: Reference) -> Any:
        mapper = _mapper(self._registry.model_named(reference.model).cls)
        return mapper and session.identity_map.get(mapper.identity_key_from_primary_key(reference.identity))

    def _load(
        self, wanted: Collection[Reference], *, is_open: bool = False
    ) -> tuple[dict[Reference, object], dict[Reference, Model]]:
        rows: dict[Reference, object] = {}
        missing: dict[Reference, Model] = {}
        if not wanted:
            return rows, missing
        session = self._session()
        is_ours = not session.in_transaction()
        with _reading_from_the_primary(session):
            for name in sorted({reference.model for reference in wanted}):
                model = self._registry.model_named(name)
                references = [reference for reference in wanted if reference.model == name]
                rows |= _load_model(session, model, references, is_open=is_open)
                missing |= {reference: model for reference in references if reference not in rows}
        if is_ours:
            _end_transaction(session)
        return rows, missing

    def _model_of(self, cls: type, mapper: Mapper[Any]) -> Model:
        model = self._registry.model_of(cls)
        if model is None:
            raise NotRegistered(
                f"is of the model {cls.__qualname__}, which has no stored name. "
                f'Add @jobs.model("{kebab(cls)}") above the class.'
            )
        if not any(parent.class_ is model.cls for parent in mapper.iterate_to_root()):
            raise NotRegistered(
                f"is of the model {cls.__qualname__}, and {model.name!r} is the name of its parent "
                f"{model.cls.__qualname__}, which has no table. Add @jobs.model(...) above {cls.__qualname__} itself."
            )
        return model


@contextmanager
def _reading_from_the_primary(session: Session) -> Iterator[None]:
    """Make a session that reads from replicas read from the primary server within the block.

    A replica may lack the rows, or have them in their state before the dispatch. Such sessions choose the primary while
    they are flushing, as in the recipe of SQLAlchemy's documentation, so the block sets this flag.
    """
    before, session._flushing = session._flushing, True
    try:
        yield
    finally:
        session._flushing = before


def _end_transaction(session: Session) -> None:
    """End the transaction that only loaded rows, without expiring their attributes.

    An open transaction would last as long as the job: the server may end it for being idle, and migrations wait for it.
    """
    if session.new or session.dirty or session.deleted:
        return  # an event listener of the application has changed rows, so the transaction belongs to the application
    before, session.expire_on_commit = session.expire_on_commit, False
    try:
        session.commit()
    finally:
        session.expire_on_commit = before


def _mapper(cls: type) -> Mapper[Any] | None:
    # Called with the class, because `inspect` returns unrelated objects for instances of Engine or Session.
    mapper: object = sa.inspect(cls, raiseerr=False)
    return mapper if isinstance(mapper, Mapper) else None


def _load_model(
    session: Session, model: Model, references: Sequence[Reference], *, is_open: bool
) -> dict[Reference, object]:
    mapper = _mapper(model.cls)
    if mapper is None:
        raise UnrebuildableJob(f"{model.cls.__qualname__}, registered as {model.name!r}, is not a mapped class.")
    keys = mapper.primary_key
    for reference in references:
        if len(reference.identity) != len(keys):
            raise UnrebuildableJob(
                f"A stored reference to {model.name!r} has {len(reference.identity)} key columns, its table has "
                f"{len(keys)}."
            )
    locks = is_open and _has_snapshot(session.connection(bind_arguments={"mapper": mapper}))
    chunks = _chunks(references, VALUES // len(keys))
    rows = [row for chunk in chunks for row in _query(session, model, mapper, chunk, locks=locks)]
    return _rows_by_reference(references, rows)


def _has_snapshot(connection: sa.Connection) -> bool:
    """Whether only a locking read notices later commits. MySQL then returns them, and PostgreSQL raises an error."""
    return connection.dialect.name != "sqlite" and connection.get_isolation_level() in _SNAPSHOT_LEVELS


@lru_cache(maxsize=256)
def _select_by_key(mapper: Mapper[Any], *, is_single: bool) -> sa.Select[Any]:
    """Select the rows whose key is in the parameter `_KEY`, or equals it if `is_single`.

    Cached, because building a statement and its cache key takes longer than executing it.
    """
    keys = mapper.primary_key
    key = keys[0] if len(keys) == 1 else sa.tuple_(*keys)
    wanted = sa.bindparam(_KEY, type_=key.type, expanding=not is_single)
    return sa.select(mapper.class_).where(key == wanted if is_single else key.in_(wanted))


def _query(
    session: Session, model: Model, mapper: Mapper[Any], references: Sequence[Reference], *, locks: bool
) -> Sequence[object]:
    is_composite = len(mapper.primary_key) > 1
    keys = [reference.identity if is_composite else reference.identity[0] for reference in references]
    is_single = len(keys) == 1 and not is_composite
    select = _select_by_key(mapper, is_single=is_single)
    select = select.with_for_update(read=True, of=mapper.class_) if locks else select
    try:
        return session.scalars(select, {_KEY: keys[0] if is_single else keys}).unique().all()
    except exc.DBAPIError as error:
        if isinstance(error, exc.DataError):
            raise _key_mismatch(model) from error
        raise
    except (exc.StatementError, OverflowError, TypeError, ValueError) as error:
        raise _key_mismatch(model) from error  # the type of the key column has changed since the dispatch


def _key_mismatch(model: Model) -> UnrebuildableJob:
    return UnrebuildableJob(f"A stored reference to {model.name!r} does not fit the key columns of its table.")


def _rows_by_reference(references: Sequence[Reference], rows: Sequence[object]) -> dict[Reference, object]:
    identities = {tuple(sa.inspect(row).identity): row for row in rows}
    # The application may have set a key with another type than the database returns, such as "7" for 7.
    similar = {tuple(map(str, identity)): row for identity, row in identities.items()}
    found = {}
    for reference in references:
        row = identities.get(reference.identity)
        if row is None:
            row = similar.get(tuple(map(str, reference.identity)))
        if row is not None:
            found[reference] = row
    return found


def _stand_in(model: Model, reference: Reference) -> object:
    mapper: Mapper[Any] = sa.inspect(model.cls)
    row = mapper.class_manager.new_instance()
    for column, value in zip(mapper.primary_key, reference.identity, strict=True):
        set_committed_value(row, mapper.get_property_by_column(column).key, value)
    make_transient_to_detached(row)
    return row


def _not_found(missing: Mapping[Reference, Model]) -> ModelNotFound:
    names = ", ".join(sorted(map(str, missing)))
    return ModelNotFound(
        f"No longer in the database: {names}. The job refers to it and cannot run without it. A new row has to be "
        "committed first.",
        quietly=all(model.delete_when_missing for model in missing.values()),
    )


def _chunks(references: Sequence[Reference], size: int) -> Iterator[Sequence[Reference]]:
    for start in range(0, len(references), size):
        yield references[start : start + size]
