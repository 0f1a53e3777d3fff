"""Removes the values of a job's sensitive fields from text and exceptions before they are stored, logged or traced."""

from __future__ import annotations

import copyreg
import json
import re
import sys
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property, lru_cache
from itertools import groupby, takewhile
from operator import eq
from typing import Any, cast
from urllib.parse import quote, quote_plus

HIDDEN = "[hidden]"
"""Replaces the value of a sensitive field."""

# Shorter values match only as whole words, so that the code 123 does not garble the order number 41234.
_SHORT = 6

# Libraries truncate long values in their messages, so a prefix or suffix of this length also counts as a match.
_FRAGMENT = 16

# How many levels of causes and exception groups a redacted copy keeps.
_DEPTH = 30

_URL_DELIMITERS = "!#$%&'()*+,/:;=?@[]"


class Redactor:
    """Redacts values from text, whether they appear verbatim, truncated, or escaped for Python, JSON or a URL."""

    def __init__(self, values: Iterable[str | bytes]) -> None:
        self._values = {value for value in values if value.strip()}

    def __call__(self, text: str) -> str:
        """Return the text with `HIDDEN` in place of each value. Overlapping values are replaced together."""
        parts: list[str] = []
        position = 0
        for start, end in sorted(self._find(text)):
            if start >= position:
                parts += text[position:start], HIDDEN
            position = max(position, end)
        return "".join(parts) + text[position:]

    def _find(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the start and end of each full or partial (prefix or suffix) occurrence of a value."""
        forwards, backwards = self._indexes
        yield from forwards.find(text)
        for start, end in backwards.find(text[::-1]):
            yield len(text) - end, len(text) - start

    @cached_property
    def _indexes(self) -> tuple[_PrefixIndex, _PrefixIndex]:
        spellings = {spelling for value in self._values for spelling in _spell(value) if spelling}
        return _PrefixIndex(spellings), _PrefixIndex(each[::-1] for each in spellings if len(each) > _FRAGMENT)


class _PrefixIndex:
    """Groups values by their first `_FRAGMENT` characters, so that a search can skip groups absent from the text."""

    def __init__(self, values: Iterable[str]) -> None:
        groups = groupby(sorted(values), lambda value: value[:_FRAGMENT])
        self._groups = {prefix: list(group) for prefix, group in groups}
        self._lengths = set(map(len, self._groups))

    def find(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the start and end of each occurrence of a value or its prefix."""
        for prefix in self._prefixes_in(text):
            if len(prefix) >= _SHORT:
                yield from _find_group(self._groups[prefix], text)
            else:
                yield from (word.span() for word in re.finditer(rf"(?<![^\W_]){re.escape(prefix)}(?![^\W_])", text))

    def _prefixes_in(self, text: str) -> Iterable[str]:
        if len(self._groups) <= len(text):
            return [prefix for prefix in self._groups if prefix in text]
        parts = (text[start : start + length] for length in self._lengths for start in range(len(text) - length + 1))
        return {part for part in parts if part in self._groups}


current_redactor: ContextVar[Redactor | None] = ContextVar("flask_jobs.redactor", default=None)
"""The redactor for the job being run or reported, or None if the job has no sensitive fields."""


@contextmanager
def redacting(redactor: Redactor | None) -> Iterator[None]:
    """Make `redact` and `redact_error` use this redactor within the block. None keeps the current redactor."""
    token = current_redactor.set(redactor or current_redactor.get())
    try:
        yield
    finally:
        current_redactor.reset(token)


def redact(text: str) -> str:
    """Return the text with the current job's sensitive values redacted."""
    redactor = current_redactor.get()
    return text if redactor is None else redactor(text)


def redact_error(error: BaseException) -> BaseException:
    """Return the error, or a redacted copy if it or one of its causes contains a sensitive value of the current job.

    The copy has the same class name and traceback, and it and its class can be pickled. The original is unchanged,
    because the application receives it.
    """
    if current_redactor.get() is None or all(redact(text) == text for each in _walk(error) for text in _texts(each)):
        return error
    return _copy(error, {}, _DEPTH)


def sensitive_names(declared: object) -> tuple[str, ...]:
    """Return the field names listed in `Job.sensitive`, which may also be a single string."""
    return (declared,) if isinstance(declared, str) else tuple(declared) if isinstance(declared, Iterable) else ()


def _spell(value: str | bytes) -> Iterator[str]:
    text = value if isinstance(value, str) else value.decode("utf-8", "replace")
    data = value if isinstance(value, bytes) else value.encode("utf-8", "replace")
    yield from (text.strip(), repr(text)[1:-1], repr(data)[2:-1])
    yield from (json.dumps(text)[1:-1], json.dumps(text, ensure_ascii=False)[1:-1])
    yield from (quote_plus(data), *(quote(data, safe) for safe in ("", "/", _URL_DELIMITERS)))


def _find_group(values: Sequence[str], text: str) -> Iterator[tuple[int, int]]:
    """Yield the matches of these sorted values, given that their common prefix occurs in the text."""
    index = 0
    while index < len(values):
        value = values[index]
        spans = list(_find_beginnings(value, text))
        yield from spans
        # Skip values that share the longest match and thus yield the same spans, unless they match more of the text.
        length = max(end - start for start, end in spans)
        continued = [text[start : end + 1] for start, end in spans if end - start == length]
        skip_to = min((each for each in continued if each > value), default=value[:length] + chr(sys.maxunicode))
        index = bisect_left(values, skip_to, index + 1)


def _find_beginnings(value: str, text: str) -> Iterator[tuple[int, int]]:
    end = 0
    while (start := text.find(value[:_FRAGMENT], end)) >= 0:
        end = start + sum(takewhile(bool, map(eq, value, text[start : start + len(value)])))
        yield start, end


def _walk(error: BaseException) -> Iterator[BaseException]:
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            pending += each.__cause__, each.__context__, *_members(each)
            yield each


def _members(error: BaseException) -> tuple[BaseException, ...]:
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def _texts(error: BaseException) -> list[str]:
    """Return the exception's message and notes, as a traceback prints them."""
    source = [error.text] if isinstance(error, SyntaxError) and error.text else []
    try:
        return [str(each) for each in (error, *source, *vars(error).get("__notes__", ()))]
    except BaseException:  # `__str__` belongs to the application, and may even call sys.exit()
        return [""]


def _copy(error: BaseException, copies: dict[int, BaseException], depth: int) -> BaseException:
    if id(error) in copies:
        return copies[id(error)]
    message, *notes = map(redact, _texts(error))
    members = [_copy(member, copies, depth - 1) for member in _members(error) if depth]
    copy = copies[id(error)] = _create_substitute(error, message, members)
    for note in notes:
        copy.add_note(note)
    copy.__cause__, copy.__context__ = (
        None if each is None or not depth else _copy(each, copies, depth - 1)
        for each in (error.__cause__, error.__context__)
    )
    copy.__suppress_context__ = error.__suppress_context__
    return copies[id(error)].with_traceback(error.__traceback__)


def _create_substitute(error: BaseException, message: str, members: Sequence[BaseException]) -> BaseException:
    if members and (type(error) is ExceptionGroup or type(error) is BaseExceptionGroup):
        return BaseExceptionGroup(redact(error.message), members)  # a subclass would no longer be unwrapped
    # The copy is not an instance of the original class, whose constructor and attributes are unknown.
    cls = type(error)
    substitute = _create_substitute_class(cls.__module__, cls.__qualname__, cls.__name__, bool(members))
    return substitute(message, members) if members else substitute(message)


class _SubstituteClass(type):
    """The metaclass of redacted copies. Their classes have borrowed names, so pickle cannot find them by name."""


class _Substitute(Exception, metaclass=_SubstituteClass):
    """The redacted copy of an error."""

    def __str__(self) -> str:
        return str(self.args[0])  # the message of a group already counts its members

    def __reduce__(self) -> tuple[object, ...]:
        # Restore `__suppress_context__` last, because setting `__cause__` changes it.
        chain = {name: getattr(self, name) for name in ("__cause__", "__context__", "__suppress_context__")}
        return type(self), self.args, vars(self) | chain


@lru_cache
def _create_substitute_class(module: str, qualified_name: str, name: str, is_group: bool) -> type[Exception]:
    """Return a class with these names. Pickles refer to this function."""
    bases = (_Substitute, ExceptionGroup) if is_group else (_Substitute,)
    namespace = {"__module__": module, "__qualname__": qualified_name}
    return cast("type[Exception]", _SubstituteClass(name, bases, namespace))


def _reduce_substitute_class(cls: _SubstituteClass) -> tuple[Callable[..., Any], tuple[object, ...]]:
    return _create_substitute_class, (cls.__module__, cls.__qualname__, cls.__name__, issubclass(cls, ExceptionGroup))


# Log handlers with a queue pickle an error's class. Pickle ignores the `__reduce__` method of a metaclass.
copyreg.pickle(_SubstituteClass, _reduce_substitute_class)
