"""Names the tables of a model that uses concrete inheritance, where a primary key alone does not identify a row.

Such a row is stored under ``<model>@<table>``. A release that does not know this form fails the job instead of loading
another table's row. A polymorphic union finds the row without its table, so its references keep the form that every
release reads.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sqlalchemy.orm import Mapper

TABLE_SEPARATOR = "@"


def find_key_owner(mapper: Mapper[Any]) -> Mapper[Any]:
    """Return the highest mapper that shares its primary keys with this one."""
    while not mapper.concrete and mapper.inherits is not None:
        mapper = mapper.inherits
    return mapper


def shares_keys(cls: type, base: type) -> bool:
    """Whether each row of `cls` is also the row of `base` with the same primary key."""
    if cls is base or not issubclass(cls, base):
        return cls is base
    from sqlalchemy import inspect  # an app without models never imports SQLAlchemy

    own: Mapper[Any] | None = inspect(cls, raiseerr=False)
    inherited: Mapper[Any] | None = inspect(base, raiseerr=False)
    return own is not None and inherited is not None and find_key_owner(own) is find_key_owner(inherited)


def is_union(mapper: Mapper[Any]) -> bool:
    """Whether a query may return rows of several tables that each have their own keys."""
    if not mapper.with_polymorphic:
        return False
    return any(each.concrete and each is not mapper for each in mapper.self_and_descendants)


def qualify(name: str, registered: Mapper[Any], actual: Mapper[Any]) -> str:
    """Return the stored name for a row of `actual`, which is or inherits from the model registered as `name`."""
    owner = find_key_owner(actual)
    needs_table = owner is not find_key_owner(registered) and not is_union(registered)
    return f"{name}{TABLE_SEPARATOR}{_table_name(owner)}" if needs_table else name


def find_class(registered: type, table: str) -> type | None:
    """Return the class that a qualified name stands for, or None unless there is exactly one."""
    from sqlalchemy import inspect  # an app without models never imports SQLAlchemy
    from sqlalchemy.orm import configure_mappers

    configure_mappers()  # an abstract base has no mapper until then
    mapper: Mapper[Any] | None = inspect(registered, raiseerr=False)
    owners = set() if mapper is None else set(map(find_key_owner, mapper.self_and_descendants))
    classes = [owner.class_ for owner in owners if _table_name(owner) == table]
    return classes[0] if len(classes) == 1 else None


def _table_name(mapper: Mapper[Any]) -> str:
    return str(getattr(mapper.local_table, "fullname", mapper.class_.__name__))
