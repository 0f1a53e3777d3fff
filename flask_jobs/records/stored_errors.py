"""Converts the error of a step to JSON and back, without pickle, an import or the app's constructor.

A stored error is ``[module, class, message, parts]``. Its parts are its attributes, and each is one of
``["value", encoded]``, ``["error", stored]``, ``["tuple", parts]``, ``["list", parts]``, a response (see
`stored_responses`) and None, for what cannot be stored.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, reduce
from typing import Any, NoReturn

from ..errors import UnserializableJob
from ..serializer.codec import JSON
from ..serializer.records import size_of
from .service import AppRecords
from .stored_responses import RESPONSE, OnMissing, StoredResponse, encode_response

_MAX_PART = 2_048

# How many levels of errors within errors are stored.
_MAX_DEPTH = 2

_Lookup = Callable[[object, str], object]


def encode_error(records: AppRecords, error: BaseException, depth: int = 0) -> JSON:
    """Return the stored form of an error, or None if it has none."""
    cls = type(error)
    if depth > _MAX_DEPTH or any(vars(base).get("__slots__") for base in cls.__mro__):
        return None
    with suppress(Exception):  # the app's `__str__` may raise anything
        args = OSError.__reduce__(error)[1] if isinstance(error, OSError) else error.args  # with the file name
        attributes = {**vars(error), "args": args, "__cause__": error.__cause__}
        if error.__context__ is not None and not error.__suppress_context__:  # `from None` may be hiding a secret
            attributes["__context__"] = error.__context__
        parts = {name: _encode_part(records, value, depth) for name, value in attributes.items()}
        return [cls.__module__, cls.__qualname__, str(error), parts]
    return None


def _encode_part(records: AppRecords, value: object, depth: int) -> JSON:
    if isinstance(value, BaseException):
        return ["error", encode_error(records, value, depth + 1)]
    if isinstance(value, tuple | list) and _has_errors(value):
        return ["tuple" if isinstance(value, tuple) else "list", [_encode_part(records, each, depth) for each in value]]
    with suppress(UnserializableJob):
        if size_of(encoded := records.values.encode(value, object, "an error")) <= _MAX_PART:
            return ["value", encoded]
    return encode_response(value)


def _has_errors(value: object) -> bool:
    return isinstance(value, BaseException) or (isinstance(value, tuple | list) and any(map(_has_errors, value)))


def rebuild_error(records: AppRecords, stored: JSON, on_missing: OnMissing) -> Exception | None:
    """Rebuild an error, or return None. Reading an attribute that was not stored calls `on_missing` with its name."""
    with suppress(Exception):  # a deploy may have changed the class, and an extension type may refuse to be built
        return _rebuild(records, stored, on_missing)
    return None


def _rebuild(records: AppRecords, stored: JSON, on_missing: OnMissing) -> Exception:
    module, name, message, parts = stored
    cls: Any = reduce(getattr, name.split("."), sys.modules[module])
    if not issubclass(cls, Exception):
        raise TypeError("not an error class")
    attributes = {}
    for key, part in parts.items():
        with suppress(Exception):  # for the same reasons; the attribute is then missing
            attributes[key] = _decode_part(records, part, on_missing)
    # Tracebacks read the special attributes, and must not count as the job's reads.
    missing = [key for key in parts if key not in attributes and not key.startswith("__")]
    if missing:
        members: dict[str, object] = {key: property(partial(_read_missing, on_missing, key)) for key in missing}
        if (lookup := getattr(cls, "__getattr__", None)) is not None:
            members["__getattr__"] = _guard_lookup(lookup, missing, on_missing)
        identity = {"__module__": module, "__qualname__": name, "__str__": lambda self: message}
        cls = type(cls.__name__, (cls,), {**members, **identity})
    builtin = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    args = attributes.pop("args", (message,))
    error: Exception = builtin.__new__(cls, *args)
    builtin.__init__(error, *args)
    error.__cause__ = attributes.pop("__cause__", None)
    error.__context__ = attributes.pop("__context__", None)
    error.__suppress_context__ = error.__context__ is None
    vars(error).update(attributes)
    return error


def _decode_part(records: AppRecords, part: JSON, on_missing: OnMissing) -> Any:
    if part[0] == RESPONSE:
        return StoredResponse(part, on_missing)
    kind, content = part
    if kind == "error":
        return _rebuild(records, content, on_missing)
    if kind in ("tuple", "list"):
        members = [_decode_part(records, each, on_missing) for each in content]
        return tuple(members) if kind == "tuple" else members
    return records.values.decode(content, object, "an error", load=records.load_rows)


def _read_missing(on_missing: OnMissing, name: str, error: object) -> NoReturn:
    on_missing(name)


def _guard_lookup(lookup: _Lookup, missing: list[str], on_missing: OnMissing) -> _Lookup:
    """Wrap a `__getattr__` that may delegate to a missing attribute, as urllib's `HTTPError` does to its response."""

    def guarded(error: object, name: str) -> object:
        if name.startswith("__"):  # a traceback looks for `__notes__`
            raise AttributeError(name)
        if name not in missing:
            with suppress(KeyError):  # it has read `__dict__`, which bypasses the properties
                return lookup(error, name)
        return on_missing(name)

    return guarded
