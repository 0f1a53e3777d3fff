"""Finds the enums, dataclasses and pydantic models allowed by a field's annotation.

A stored value holds only the name of its class. The name is resolved against the annotation, so that a payload cannot
instantiate arbitrary classes.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
import typing
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from functools import reduce
from operator import or_
from typing import Any

from .._internal.introspection import annotations_of
from ..job import TaskJob
from . import pydantic_models

_Names = dict[str, Any]

Scope = tuple[type, str]
"""The class and field name whose annotation applies to a value and to everything nested in it."""


@dataclass(frozen=True, slots=True)
class Candidates:
    """The classes in a field's annotation. `unclear` is true if the annotation uses a name undefined at run time."""

    classes: tuple[type, ...] = ()
    unclear: bool = False

    @property
    def enums(self) -> list[type[Enum]]:
        """The candidates that are enums."""
        return [cls for cls in self.classes if issubclass(cls, Enum)]

    @property
    def dataclasses(self) -> list[type]:
        """The candidates that are dataclasses or pydantic types."""
        return [cls for cls in self.classes if not issubclass(cls, Enum)]

    def __or__(self, other: Candidates) -> Candidates:
        classes = tuple(dict.fromkeys((*self.classes, *other.classes)))
        return Candidates(classes, self.unclear or other.unclear)


NOTHING = Candidates()


class Annotations:
    """Reads and caches the annotations of job classes and dataclasses.

    A field's class-level annotation is merged with the annotation of the `__init__` parameter of the same name. For
    tasks, the task function's parameters are used.
    """

    def __init__(self) -> None:
        self._known: dict[type, Mapping[str, Candidates]] = {}

    def for_encoding(self, owner: type, field: str) -> Candidates:
        """Return the classes that this field may hold."""
        return self._fields(owner).get(field, NOTHING)

    def for_decoding(self, owner: type, field: str) -> Candidates:
        """Return the classes that a stored field may hold. If the field was removed, allow any field's classes."""
        fields = self._fields(owner)
        return fields[field] if field in fields else reduce(or_, fields.values(), NOTHING)

    def _fields(self, owner: type) -> Mapping[str, Candidates]:
        found = self._known.get(owner)
        if found is None:
            found = self._known[owner] = _read(owner)
        return found


RETURN = "return"


class ReturnAnnotation(Annotations):
    """Wraps a standalone value's annotation so that the value can be treated as a field named `RETURN`.

    `source` is a class, a tuple of classes, or a function whose return annotation describes the value.
    """

    def __init__(self, source: Any) -> None:
        super().__init__()
        self._source = source

    def _fields(self, owner: type) -> Mapping[str, Candidates]:
        if owner is ReturnAnnotation and owner not in self._known:
            is_type = isinstance(self._source, type | tuple)
            annotated, names = ({RETURN: self._source}, {}) if is_type else _of_function(self._source)
            self._known[owner] = {RETURN: _candidates(annotated.get(RETURN), names)}
        return super()._fields(owner)


def annotated_classes(owner: type) -> Iterator[tuple[str, type]]:
    """Yield a pair of field name and class for every class in a job's annotations."""
    for annotated, names in _sources(owner):
        for field, annotation in annotated.items():
            with suppress(Exception):  # an annotation is any expression, and evaluating it may raise anything
                yield from ((field, cls) for cls in _classes_in(_resolve(annotation, names)) if field != RETURN)


def _read(owner: type) -> dict[str, Candidates]:
    fields: dict[str, Candidates] = {}
    for annotated, names in _sources(owner):
        for field, annotation in annotated.items():
            fields[field] = fields.get(field, NOTHING) | _candidates(annotation, names)
    return fields


def _sources(owner: type) -> Iterator[tuple[Mapping[str, Any], _Names]]:
    """Return all annotations that apply to the class's fields, with the namespaces needed to resolve them."""
    if issubclass(owner, TaskJob):
        yield _of_function(owner.function)
        return
    if pydantic_models.is_model(owner):
        yield pydantic_models.field_types(owner), {}
        return
    for cls in owner.__mro__:
        module = sys.modules.get(cls.__module__)
        yield annotations_of(cls), _Names({**vars(cls), cls.__name__: cls, **(vars(module) if module else {})})
        constructor = inspect.unwrap(vars(cls).get("__init__", object.__init__))
        if inspect.isfunction(constructor):
            yield _of_function(constructor)


def _of_function(function: Callable[..., Any]) -> tuple[Mapping[str, Any], _Names]:
    plain = inspect.unwrap(function)
    return annotations_of(plain), _Names(getattr(plain, "__globals__", {}))


class _Unknown:
    """Replaces a name in an annotation that does not exist at run time."""

    def __class_getitem__(cls, item: object) -> type[_Unknown]:
        return cls


def _resolve(annotation: object, names: _Names) -> object:
    """Evaluate the annotation. Names that exist only for type checkers become `_Unknown`."""
    holder = type("Holder", (), {"__annotations__": {"field": annotation}})
    try:
        # With distinct globals and locals, `typing` does not reuse the cached value of a forward reference.
        return typing.get_type_hints(holder, names, {**names})["field"]
    except NameError as error:
        if error.name is None or error.name in names:
            raise
        return _resolve(annotation, {**names, error.name: _Unknown})


def _candidates(annotation: object, names: _Names) -> Candidates:
    try:
        found = list(_classes_in(_resolve(annotation, names)))
    except Exception:  # an annotation is any expression, and evaluating it may raise anything
        return Candidates(unclear=True)
    usable = [
        cls
        for cls in found
        if issubclass(cls, Enum) or dataclasses.is_dataclass(cls) or pydantic_models.is_supported(cls)
    ]
    return Candidates(tuple(dict.fromkeys(usable)), unclear=_Unknown in found)


def _classes_in(annotation: object) -> Iterator[type]:
    if isinstance(annotation, Enum):  # Literal[Status.PAID]
        yield type(annotation)
    if isinstance(annotation, list | tuple):  # the parameters of a Callable
        parts: tuple[object, ...] = tuple(annotation)
    else:
        parts = (*typing.get_args(annotation), *_aliased(annotation))
    origin = typing.get_origin(annotation) or annotation
    if isinstance(origin, type):
        yield origin
    for part in parts:
        yield from _classes_in(part)


def _aliased(annotation: object) -> list[object]:
    """Return the types that a NewType, a TypeVar or a ``type`` alias stands for."""
    if isinstance(annotation, type):
        return []
    names = ("__supertype__", "__bound__", "__value__")
    return [getattr(annotation, name) for name in names if getattr(annotation, name, None) is not None]
