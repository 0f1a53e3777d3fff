"""Parses user input into job arguments according to the job's type annotations."""

from __future__ import annotations

import datetime as dt
import decimal
import difflib
import inspect
import json
import types
import typing
import uuid
from collections import abc
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, is_dataclass
from enum import Enum
from itertools import repeat
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..._internal.introspection import annotations_of, signature_of
from ...app_state import AppState
from ...errors import InvalidArgument, ModelNotFound, UnknownJob, UnrebuildableJob
from ...job import Job, TaskJob
from ...job.fields import attributes_of, rebuild
from ...registry.registry import Registry
from ...serializer import pydantic_models

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.orm import Mapper


def job_class(registry: Registry, name: str) -> type[Job]:
    """Return the job class registered under this name, or raise `UnknownJob` with suggestions of similar names."""
    try:
        return registry.job_class(name)
    except UnknownJob as error:
        of_class = [job for job, cls in registry.jobs().items() if cls.__name__ == name.rpartition(".")[2]]
        similar = of_class or difflib.get_close_matches(name, registry.jobs(), n=3)
        raise UnknownJob(f"{error} Similar names: {', '.join(similar)}." if similar else str(error)) from None


def make_job(cls: type[Job], name: str, fields: Mapping[str, object]) -> Job:
    """Create the job the way application code would, by calling its class or task function."""
    values = converted(cls, name, fields)
    try:
        if issubclass(cls, TaskJob):
            return cls(cls.signature.bind(**values).arguments)
        return cls(**values)
    except (TypeError, ValueError) as error:  # raised by constructors for invalid arguments
        known = f". Its fields are: {', '.join(_field_names(cls)) or 'none'}." if isinstance(error, TypeError) else ""
        raise InvalidArgument(
            f"{name} cannot be created with these fields: {type(error).__name__}: {error}{known}"
        ) from error


def _field_names(cls: type[Job]) -> list[str]:
    return list((cls.signature if issubclass(cls, TaskJob) else signature_of(cls)).parameters)


def load_model(state: AppState, text: str) -> object:
    """Load the model instance that ``@model:key`` refers to. The parts of a composite key are separated by commas."""
    name, colon, key = text.removeprefix("@").partition(":")
    if not colon:
        raise InvalidArgument(
            f"{text!r} does not have the form @model:key. Write text that begins with @ as JSON: '\"@...\"'."
        )
    try:
        cls = state.registry.model_named(name).cls
    except UnrebuildableJob as error:
        raise InvalidArgument(str(error)) from None
    row = state.sessions.current().get(cls, _identity(cls, name, key))
    if row is None:
        raise ModelNotFound(f"There is no {name} with the key {key!r}.")
    return row


def _identity(cls: type, name: str, key: str) -> tuple[object, ...]:
    from sqlalchemy import inspect as inspect_class  # deferred: an app without models may not need it
    from sqlalchemy.exc import NoInspectionAvailable

    try:
        mapper: Mapper[Any] = inspect_class(cls)
    except NoInspectionAvailable:
        raise InvalidArgument(f"{cls.__qualname__}, registered as {name!r}, is not a mapped class.") from None
    columns = mapper.primary_key
    parts = key.split(",") if len(columns) > 1 else [key]
    if len(parts) != len(columns):
        raise InvalidArgument(f"The key of {name} has {len(columns)} parts, {key!r} has {len(parts)}.")
    try:
        return tuple(_key_part(column, part) for column, part in zip(columns, parts, strict=True))
    except ValueError:
        raise InvalidArgument(f"{key!r} is not a valid key of {name}.") from None


def _key_part(column: sa.ColumnElement[Any], text: str) -> object:
    try:
        kind = column.type.python_type
    except NotImplementedError:  # some column types, such as INET, have no Python type
        return text
    return kind(text) if kind in (int, str, float, uuid.UUID) else text


@dataclass(frozen=True, slots=True)
class FieldText:
    """A field value as typed on the command line, which is either JSON or plain text."""

    text: str

    @property
    def value(self) -> object:
        """The value to use for an unannotated field. This is the parsed JSON, or the text if it is not valid JSON."""
        try:
            return json.loads(self.text)
        except (ValueError, RecursionError):
            return self.text


class _ConversionError(Exception):
    """The value does not fit the annotation. The message describes the expected values."""


def converted(cls: type[Job], name: str, fields: Mapping[str, object]) -> dict[str, object]:
    """Convert the fields to the types in the job's annotations. Raises `InvalidArgument`, naming the invalid field."""
    function = _function_of(cls)
    values: dict[str, object] = {}
    for field, value in fields.items():
        try:
            values[field] = _convert(_annotation(function, field), value)
        except _ConversionError as expected:
            raise InvalidArgument(f"The field {field!r} of {name} takes {expected}.") from None
    return values


def converted_like(cls: type[Job], name: str, field: str, old: object, raw: object) -> object:
    """Convert a field's new value to the type of its old value, recursing into nested values.

    `raw` is a `FieldText`, a JSON value or a model instance. Raises `InvalidArgument` if it cannot be converted.
    """
    if old is None:
        return converted(cls, name, {field: raw})[field]
    if isinstance(old, dict) or type(old) in _COLLECTIONS:
        # For items added to an empty collection, only the annotation can provide the type.
        with suppress(_ConversionError):
            return _keep_type(old, _convert(_annotation(_function_of(cls), field), raw))
    try:
        return _keep_type(old, raw)
    except _ConversionError as expected:
        raise InvalidArgument(f"The field {field!r} of {name} takes {expected}.") from None


def is_annotated_as(cls: type[Job], field: str, value: object) -> bool:
    """Whether the value has the field's only annotated scalar type, or is None for an optional field."""
    kind = _annotation(_function_of(cls), field)
    kinds = typing.get_args(kind) if typing.get_origin(kind) in (typing.Union, types.UnionType) else (kind,)
    if value is None:
        return types.NoneType in kinds
    is_scalar = type(value) in _PARSERS or isinstance(value, str | Enum)
    return is_scalar and [each for each in kinds if each is not types.NoneType] == [type(value)]


def _keep_type(old: Any, raw: object) -> object:
    kind = type(old)
    value = raw.value if isinstance(raw, FieldText) else raw
    if old is None or raw is None:
        return value
    if kind is dict and isinstance(value, dict):
        return _keep_entry_types(old, value)
    if kind in _COLLECTIONS and isinstance(value, list | tuple | set | frozenset):
        is_aligned = isinstance(old, list | tuple) and len(old) == len(value)
        return kind(map(_keep_type, old if is_aligned else repeat(_typical(old)), value))
    if kind is decimal.Decimal and isinstance(raw, float) and raw == float(old):
        return old  # the value is unchanged, but JSON lost precision
    if is_dataclass(kind) and isinstance(value, dict):
        new = _convert(kind, value)
        return rebuild(kind, _keep_entry_types(attributes_of(old), attributes_of(new)))
    value = _convert(kind, raw)
    if not isinstance(value, kind):
        raise _ConversionError(f"a value of the type {kind.__name__}, as before")
    if isinstance(value, dt.datetime) and (value.tzinfo is None) != (old.tzinfo is None):
        raise _ConversionError(f"a date and time {'without' if old.tzinfo is None else 'with'} a UTC offset, as before")
    return value


def _keep_entry_types(old: Mapping[Any, object], new: Mapping[Any, object]) -> dict[Any, object]:
    keys = {str(key): key for key in old}  # JSON has only string keys
    entries = {}
    for text, item in new.items():
        key = keys[str(text)] if str(text) in keys else _keep_type(_typical(old), text)
        # A new entry takes the type of the existing values only if JSON cannot represent them.
        like = old[key] if key in old else None if _is_json([*old.values()]) else _typical(old.values())
        entries[key] = _keep_type(like, item)
    return entries


def _typical(values: abc.Collection[object]) -> object:
    """Return an item whose type new items should take, or None to keep their JSON types. Raises if ambiguous."""
    by_type = {type(value): value for value in values if value is not None}
    if len(by_type) == 1:
        return by_type.popitem()[1]
    if _is_json([*values]):
        return None
    raise _ConversionError("the same items as before, because they have different types")


def _is_json(value: object) -> bool:
    if isinstance(value, dict):
        return all(type(key) is str and _is_json(item) for key, item in value.items())
    if isinstance(value, list):
        return all(map(_is_json, value))
    return value is None or type(value) in (bool, int, float, str)


def _function_of(cls: type[Job]) -> Callable[..., object]:
    """Return the function whose parameters define the job's fields."""
    function: Callable[..., object] = inspect.unwrap(cls.function if issubclass(cls, TaskJob) else cls.__init__)
    return function


def _annotation(function: Callable[..., object], field: str) -> object:
    annotations = annotations_of(function)
    if field not in annotations:
        return Any
    # Resolve annotations individually, so that a name defined only for type checkers cannot break other fields.
    holder = type("Holder", (), {"__annotations__": {field: annotations[field]}})
    try:
        return typing.get_type_hints(holder, getattr(function, "__globals__", {}))[field]
    except Exception:  # an annotation can be any expression, so evaluating it may raise anything
        return Any


def _convert(kind: Any, raw: object) -> object:
    """Convert the value to this type. A non-string JSON value is left unchanged if the type accepts it."""
    kind = getattr(kind, "__supertype__", getattr(kind, "__value__", kind))
    origin = typing.get_origin(kind)
    parts = typing.get_args(kind)
    if origin in (typing.Union, types.UnionType):
        return _convert_to_union(parts, raw)
    if origin is typing.Literal:
        return _choose([(part, part) for part in parts], raw)
    value = raw.value if isinstance(raw, FieldText) else raw
    if (collection := _COLLECTIONS.get(origin or kind)) is not None:
        if not isinstance(value, list):
            raise _ConversionError('a JSON array, such as ["a", "b"]')
        return _convert_items(collection, parts, value)
    if origin in (dict, abc.Mapping):
        if not isinstance(value, dict):
            raise _ConversionError('a JSON object, such as {"a": 1}')
        return {_convert(parts[0], key): _convert(parts[1], item) for key, item in value.items()}
    if not isinstance(kind, type):
        return value
    if issubclass(kind, Enum):
        if isinstance(value, kind):
            return value
        return _choose([(member.value, member) for member in kind], raw, kind.__members__)
    if isinstance(value, dict) and is_dataclass(kind):
        return kind(**{name: _convert(_annotation(kind.__init__, name), item) for name, item in value.items()})
    if pydantic_models.is_supported(kind):
        return _validate(kind, value)
    if kind is str:
        return raw.text if isinstance(raw, FieldText) and not isinstance(value, str) else value
    return _parse(kind, raw, value) if kind in _PARSERS else value


def _validate(kind: Any, value: object) -> object:
    try:
        return kind.model_validate(value) if pydantic_models.is_model(kind) else kind(value)
    except (TypeError, ValueError):
        raise _ConversionError(f"a valid {kind.__name__}") from None


def _convert_to_union(kinds: tuple[Any, ...], raw: object) -> object:
    value = raw.value if isinstance(raw, FieldText) else raw
    if value is None and type(None) in kinds:
        return None
    expected: list[str] = []
    # Any input is a valid str, so try str last.
    for kind in sorted((kind for kind in kinds if kind is not type(None)), key=lambda kind: kind is str):
        try:
            return _convert(kind, raw)
        except _ConversionError as error:
            expected.append(str(error))
    raise _ConversionError(" or ".join(expected))


def _choose(
    choices: Sequence[tuple[object, object]], raw: object, names: Mapping[str, object] = types.MappingProxyType({})
) -> object:
    """Return the choice that matches the input by key, by the key's string form, or by name."""
    value = raw.value if isinstance(raw, FieldText) else raw
    text = raw.text if isinstance(raw, FieldText) else value
    for key, choice in choices:
        if (key == value and type(key) is type(value)) or str(key) == text:
            return choice
    if isinstance(text, str) and text in names:
        return names[text]
    raise _ConversionError(f"one of {', '.join(str(key) for key, _ in choices)}")


def _convert_items(kind: type, parts: tuple[Any, ...], values: list[object]) -> object:
    if kind is tuple and parts and parts[-1] is not Ellipsis:
        if len(parts) != len(values):
            raise _ConversionError(f"a list of {len(parts)} values")
        return tuple(_convert(part, value) for part, value in zip(parts, values, strict=True))
    return kind(_convert(parts[0] if parts else Any, value) for value in values)


def _parse(kind: type, raw: object, value: object) -> object:
    if isinstance(value, kind) and type(value) is not bool:
        return value
    # A number with a decimal point is parsed from the text, because the float in `value` may have been rounded.
    text = raw.text if isinstance(raw, FieldText) and not isinstance(value, str) else value
    parse, expected = _PARSERS[kind]
    if isinstance(text, bool | list | dict) or text is None:
        if kind is bool and isinstance(text, bool):
            return text
        raise _ConversionError(expected)
    try:
        return parse(str(text))
    except (ValueError, KeyError, ArithmeticError):
        raise _ConversionError(expected) from None


_COLLECTIONS: Mapping[object, type] = {
    **{kind: kind for kind in (list, set, frozenset, tuple)},
    **dict.fromkeys((abc.Sequence, abc.Collection, abc.Iterable), list),
}

_PARSERS: Mapping[type, tuple[Callable[[str], object], str]] = {
    bool: (lambda text: {"true": True, "false": False}[text.lower()], "true or false"),
    int: (int, "a whole number"),
    float: (float, "a number"),
    decimal.Decimal: (decimal.Decimal, "a number"),
    dt.datetime: (dt.datetime.fromisoformat, "a date and time, such as 2030-03-01T09:00:00+00:00"),
    dt.date: (dt.date.fromisoformat, "a date, such as 2030-03-01"),
    dt.time: (dt.time.fromisoformat, "a time, such as 09:30"),
    dt.timedelta: (lambda text: dt.timedelta(seconds=float(text)), "a number of seconds"),
    uuid.UUID: (uuid.UUID, "a UUID"),
    **dict.fromkeys((Path, type(Path())), (Path, "a path")),
}
