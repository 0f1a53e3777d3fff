"""Reads the fields of a job for storage, and rebuilds the job from them."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, TypeVar

from .._internal.introspection import signature_of
from .._internal.unused_jobs import unused
from ..errors import UnrebuildableJob
from .base import Job
from .tasks import TaskJob

T = TypeVar("T")


def fields_of(job: Job) -> dict[str, object]:
    """Return the fields to store: the job's instance attributes, or the arguments of its function."""
    if unused:
        unused.pop(id(job), None)
    return dict(job.arguments) if isinstance(job, TaskJob) else attributes_of(job)


def attributes_of(value: object) -> dict[str, object]:
    """Return the attributes of an instance, including those in slots."""
    attributes = dict(vars(value)) if hasattr(value, "__dict__") else {}
    cls: type = type(value)
    for slot in slots_of(cls):
        if hasattr(value, slot):
            attributes[slot] = getattr(value, slot)
    return attributes


def rebuild(cls: type[T], fields: Mapping[str, object]) -> T:
    """Create an instance with these fields without calling its constructor. Raises `UnrebuildableJob` if that fails.

    `cls` is a job class, or a dataclass used in one of a job's fields. Missing dataclass fields get their defaults.
    """
    if issubclass(cls, TaskJob):
        _check_arguments(cls, fields)
        return cls(fields)
    value = _new_instance(cls)
    for name, field in fields.items():
        _set_field(value, name, field)
    if dataclasses.is_dataclass(cls):
        _set_defaults(value, fields)
    return value


def advice_on_missing_field(cls: type[Job], name: str, field: str) -> str:
    """Suggest an upcaster for a field missing from a stored job. Returns "" unless the constructor takes the field."""
    if issubclass(cls, TaskJob) or field not in signature_of(cls.__init__).parameters:
        return ""
    return (
        f"If the job was stored before {cls.__qualname__} took {field!r}, set version = {cls.version + 1} in the class "
        f"and register an upcaster with @jobs.upcast({name!r}, {cls.version})."
    )


def _new_instance(cls: type[T]) -> T:
    try:
        return cls.__new__(cls)
    except Exception as error:  # the application's `__new__` may raise anything
        raise UnrebuildableJob(f"{cls.__qualname__} cannot be created without arguments for its __new__.") from error


def _set_field(value: object, name: str, field: object) -> None:
    try:
        object.__setattr__(value, name, field)  # works for frozen dataclasses, too
    except Exception as error:  # the application's property may raise anything
        raise UnrebuildableJob(f"{type(value).__qualname__} cannot take the stored field {name!r}.") from error


def _set_defaults(value: Any, fields: Mapping[str, object]) -> None:
    for field in dataclasses.fields(value):
        if field.name in fields:
            continue
        if field.default is not dataclasses.MISSING:
            _set_field(value, field.name, field.default)
        elif field.default_factory is not dataclasses.MISSING:
            _set_field(value, field.name, _default_of(field))
        elif field.init:
            raise UnrebuildableJob(
                f"{type(value).__qualname__} needs the field {field.name!r}, which was not stored. "
                "Give it a default, or raise the job's version and register an upcaster."
            )


def _default_of(field: dataclasses.Field[Any]) -> object:
    try:
        return field.default_factory() if callable(field.default_factory) else None
    except Exception as error:  # the application's factory may raise anything
        raise UnrebuildableJob(f"The default of the field {field.name!r} cannot be created.") from error


def _check_arguments(cls: type[TaskJob], arguments: Mapping[str, object]) -> None:
    if cls.parameters.match(arguments):
        return
    for name in cls.parameters.missing(arguments):
        raise UnrebuildableJob(f"{cls.__qualname__}() needs the argument {name!r}, which was not stored.")
    for name in arguments:
        if name not in cls.signature.parameters:
            raise UnrebuildableJob(f"{cls.__qualname__}() has no parameter {name!r} for a stored argument.")


@lru_cache(maxsize=1024)
def slots_of(cls: type) -> tuple[str, ...]:
    """Return the names of the class's slot attributes."""
    return tuple(
        name if not name.startswith("__") or name.endswith("__") else f"_{c.__name__.lstrip('_')}{name}"
        for c in cls.__mro__
        for name in _declared_slots(c)
        if name not in {"__dict__", "__weakref__"}
    )


def _declared_slots(cls: type) -> tuple[str, ...]:
    declared = vars(cls).get("__slots__", ())
    return (declared,) if isinstance(declared, str) else tuple(declared)
