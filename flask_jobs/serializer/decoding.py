"""Decodes JSON into Python values. Invalid data always raises `InvalidValue`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from ..errors import UnrebuildableJob
from ..job.fields import rebuild
from ..registry.registry import Registry, ValueCodec
from . import pydantic_models
from .annotations import Annotations, Scope
from .codec import DEPTH, JSON, READ_ERRORS, SCALAR_READERS, InvalidValue, Reference, expect, path_step, read_key_part

_DEPTH = 2 * DEPTH
"""The nesting limit for stored data, which only protects the stack from invalid input.

It is twice the encoding limit, because older releases may have counted levels differently.
"""

_PLAIN = frozenset({str, int, float, bool, type(None)})
_INFINITE = frozenset({math.inf, -math.inf})


def are_plain(fields: Mapping[str, JSON]) -> bool:
    """Whether all fields are plain JSON values, which need no decoding."""
    values = fields.values()
    return _PLAIN.issuperset(map(type, values)) and _INFINITE.isdisjoint(values)


class Decoder:
    """Decodes the fields of one job. `loaded` holds the rows that the fields refer to."""

    extra_codec: ValueCodec | None = None

    def __init__(self, registry: Registry, annotations: Annotations, loaded: Mapping[Reference, object]) -> None:
        self._registry = registry
        self._annotations = annotations
        self._loaded = loaded

    def fields(self, owner: type, raw: Mapping[str, JSON], depth: int = 0) -> dict[str, object]:
        """Decode the fields of a job or dataclass. Raises `InvalidValue` with the path to an invalid value."""
        fields = {}
        for field, stored in raw.items():
            try:
                fields[field] = self._value(stored, depth, (owner, field))
            except InvalidValue as invalid:
                invalid.add_step(f".{field}" if depth else field)
                raise
        return fields

    def _value(self, raw: JSON, depth: int, scope: Scope) -> Any:
        cls = type(raw)
        if cls is dict:
            return self._dict(raw, depth, scope)
        if cls is list:
            return self._items(raw, depth, scope)
        if cls is float and not math.isfinite(raw):
            raise InvalidValue("is a number that is too large.")
        return raw

    def _items(self, raw: list[JSON], depth: int, scope: Scope) -> list[object]:
        deeper = _enter(depth)
        items: list[object] = []
        try:
            for stored in raw:
                items.append(self._value(stored, deeper, scope))
        except InvalidValue as invalid:
            invalid.add_step(f"[{len(items)}]")
            raise
        return items

    def _dict(self, raw: dict[str, JSON], depth: int, scope: Scope) -> Any:
        tag = next((key for key in raw if key.startswith("$")), None)
        if tag is not None:
            return self._tagged(tag, raw, depth, scope)
        deeper = _enter(depth)
        items: dict[str, object] = {}
        key: object = None
        try:
            for key, stored in raw.items():
                items[key] = self._value(stored, deeper, scope)
        except InvalidValue as invalid:
            invalid.add_step(path_step(key, len(items) + 1))
            raise
        return items

    def _tagged(self, tag: str, raw: dict[str, JSON], depth: int, scope: Scope) -> Any:
        read = SCALAR_READERS.get(tag)
        read_composite = _COMPOSITE_READERS.get(tag)
        if len(raw) != 1 or (read is None and read_composite is None):
            raise InvalidValue("has a format that this release does not know.")
        try:
            if read_composite is not None:
                return read_composite(self, raw[tag], depth, scope)
            return read(raw[tag])  # type: ignore[misc]  # one of the two is not None
        except InvalidValue:
            raise
        except Exception:  # members of sets are hashed and compared, which may raise anything
            raise InvalidValue(f"is not a valid {tag[1:]}.") from None  # the error message may quote the value

    def _tuple(self, raw: JSON, depth: int, scope: Scope) -> tuple[object, ...]:
        return tuple(self._items(expect(list, raw), depth, scope))

    def _set(self, raw: JSON, depth: int, scope: Scope) -> set[object]:
        return set(self._items(expect(list, raw), depth, scope))

    def _frozenset(self, raw: JSON, depth: int, scope: Scope) -> frozenset[object]:
        return frozenset(self._items(expect(list, raw), depth, scope))

    def _pairs(self, raw: JSON, depth: int, scope: Scope) -> dict[object, object]:
        deeper = _enter(depth)
        return {
            self._value(key, deeper, scope): self._value(stored, deeper, scope)
            for key, stored in map(_pair, expect(list, raw))
        }

    def _model(self, raw: JSON, depth: int, scope: Scope) -> object:
        return self._loaded[_reference(raw)]

    def _enum(self, raw: JSON, depth: int, scope: Scope) -> object:
        name, stored = _pair(raw)
        cls = _named(name, self._annotations.for_decoding(*scope).enums)
        value = self._value(stored, _enter(depth), scope)
        try:
            return cls(value)
        except Exception:  # `_missing_` is application code, which may raise anything
            raise InvalidValue(f"is no longer a member of {cls.__qualname__}.") from None

    def _dataclass(self, raw: JSON, depth: int, scope: Scope) -> object:
        name, stored = _pair(raw)
        cls = _named(name, self._annotations.for_decoding(*scope).dataclasses)
        fields = self.fields(cls, expect(dict, stored), _enter(depth))
        try:
            return pydantic_models.rebuild(cls, fields) if pydantic_models.is_supported(cls) else rebuild(cls, fields)
        except UnrebuildableJob as error:
            raise InvalidValue(f"cannot be rebuilt: {error}") from error

    def _with_codec(self, raw: JSON, depth: int, scope: Scope) -> object:
        name, stored = _pair(raw)
        is_extra = self.extra_codec is not None and name == self.extra_codec.name
        codec = self.extra_codec if is_extra else self._registry.codec_named(expect(str, name))
        if codec is None:
            raise InvalidValue(f"needs the codec {name!r}, which is not registered.")
        plain = self._value(stored, _enter(depth), scope)
        try:
            return codec.decode(plain)
        except Exception as error:  # application code, which may raise anything
            raise InvalidValue(f"cannot be decoded: the codec {codec.name!r} raised an error in decode().") from error


_COMPOSITE_READERS: dict[str, Callable[[Decoder, JSON, int, Scope], Any]] = {
    "$tuple": Decoder._tuple,
    "$set": Decoder._set,
    "$frozenset": Decoder._frozenset,
    "$dict": Decoder._pairs,
    "$model": Decoder._model,
    "$enum": Decoder._enum,
    "$data": Decoder._dataclass,
    "$codec": Decoder._with_codec,
}


def references_in(raw: JSON) -> Iterator[Reference]:
    """Return all references to rows, at any depth."""
    left = [raw]
    while left:
        stored = left.pop()
        if isinstance(stored, list):
            left.extend(stored)
        elif isinstance(stored, dict) and "$model" in stored:
            try:
                yield _reference(stored["$model"])
            except READ_ERRORS:
                raise InvalidValue("holds an invalid reference to a row.") from None
        elif isinstance(stored, dict):
            left.extend(stored.values())


def _reference(raw: JSON) -> Reference:
    name, identity = raw
    if type(name) is not str or type(identity) is not list:
        raise TypeError("expected the name of a model and a key")
    reference = Reference(name, tuple(map(read_key_part, identity)))
    hash(reference)
    return reference


def _named(name: JSON, candidates: Iterable[type]) -> Any:
    """Return the candidate class with this name. A sole candidate matches any name, as it may have been renamed."""
    found = list(candidates)
    matching = [cls for cls in found if cls.__name__ == name] or found
    if len(matching) != 1:
        raise InvalidValue("has a class that is not in its field's type annotation.")
    return matching[0]


def _enter(depth: int) -> int:
    if depth >= _DEPTH:
        raise InvalidValue("is nested too deeply.")
    return depth + 1


def _pair(raw: JSON) -> tuple[JSON, JSON]:
    first, second = expect(list, raw)
    return first, second
