"""Compares recorded jobs with what a test expects: a job's name and, for an instance, its stored arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeVar
from unittest.mock import ANY

import sqlalchemy as sa
from sqlalchemy.orm import InstanceState

from .._internal.redaction import HIDDEN
from ..app_state import AppState
from ..driver.envelope import Envelope
from ..driver.validation import did_you_mean
from ..errors import InvalidArgument, UnknownJob
from ..job import Job, Task, TaskJob
from ..job.fields import fields_of
from ..registry.registry import OPTIONS, Registry
from ..serializer.annotations import Annotations, Scope
from ..serializer.codec import JSON, SCALAR_READERS, InvalidValue, read_key_part
from ..serializer.describing import readable
from ..serializer.encoding import Encoder
from ..serializer.references import new_stand_in
from ..serializer.sensitive import hidden_fields

JobKind = type[Job] | Task[Any, Any] | str
ExpectedJob = JobKind | Job

A = TypeVar("A")
B = TypeVar("B")

# The value of an argument that was not passed, and has no default that can be stored.
_UNSET = object()

# The tags of stored collections whose order means nothing.
_UNORDERED = ("$set", "$frozenset", "$dict")


class JobPattern:
    """Matches the jobs of a class, task or name, or those with the same arguments as an instance."""

    def __init__(self, state: AppState, job: ExpectedJob) -> None:
        self._state = state
        self.cls = _class_of(state.registry, job)
        self.name = state.registry.name_of(self.cls)
        self._names = {self.name, job} if isinstance(job, str) else {self.name}
        self._title = job if isinstance(job, str) else self.cls.__name__
        try:
            self._fields = self._encode(fields_of(job)) if isinstance(job, Job) else None
        except InvalidValue as invalid:
            raise InvalidArgument(
                f"The expected {self._title} cannot be compared with stored jobs: {invalid.field} {invalid.reason} "
                "To accept any value, pass unittest.mock.ANY."
            ) from invalid.__cause__

    def __str__(self) -> str:
        if self._fields is None:
            return self._title
        hidden = hidden_fields(self.cls, self.cls.version, self._fields)
        arguments = (f"{name}={HIDDEN if name in hidden else _show(value)}" for name, value in self._fields.items())
        return f"{self._title}({', '.join(arguments)})"

    def has_name(self, name: str) -> bool:
        """Whether jobs of this name can match."""
        return name in self._names

    def matches(self, envelope: Envelope) -> bool:
        """Whether the job has the expected name and arguments."""
        return self.has_name(envelope.name) and not self.find_differences(envelope)

    def find_differences(self, envelope: Envelope) -> list[str]:
        """Describe each argument that differs, for a job of the expected name. Loads no row."""
        if self._fields is None:
            return []
        stored = self._state.serializer.read_payload(envelope)["fields"]
        hidden = hidden_fields(self.cls, self.cls.version, {**self._fields, **stored})
        differences = []
        for name in {**self._fields, **stored}:
            if name not in self._fields and name in OPTIONS and not issubclass(self.cls, TaskJob):
                continue  # the app has set an option on the instance, such as `job.queue`
            expected = self._read(self._fields, name)
            actual = self._read(stored, name)
            if not _is_equal(expected, actual):
                values = "differs" if name in hidden else f"is {_show(actual)}, not {_show(expected)}"
                differences.append(f"{name} {values}")
        return differences

    def _read(self, fields: Mapping[str, JSON], name: str) -> JSON:
        """Return the stored form of an argument, or else of its default."""
        if name in fields:
            return fields[name]
        try:
            return self._encode({name: _find_default(self.cls, name)})[name]
        except InvalidValue:
            return _UNSET

    def _encode(self, fields: Mapping[str, object]) -> dict[str, JSON]:
        state = self._state
        encoder = _PatternEncoder(state.registry, state.serializer.references, Annotations(), state.config.max_payload)
        with state.ensure_context():
            return encoder.fields(self.cls, fields)


class _PatternEncoder(Encoder):
    """Also accepts `ANY`, and any row that has a key: one that is deleted, rolled back or was never added."""

    def _object(self, value: object, depth: int, scope: Scope) -> JSON:
        if isinstance(value, type(ANY)):
            return ANY
        state: object = sa.inspect(value, raiseerr=False)
        if isinstance(state, InstanceState):
            key = state.identity or state.mapper.primary_key_from_instance(value)
            if all(part is None for part in key):
                raise InvalidValue(
                    f"has a row ({type(value).__name__}) without a primary key. Flush it, or set its key."
                )
            value = new_stand_in(type(value), key)
        return super()._object(value, depth, scope)


def match_any(state: AppState, jobs: Iterable[ExpectedJob]) -> Callable[[Envelope], bool]:
    """Return a predicate for the envelopes that match any of these jobs."""
    patterns = [JobPattern(state, job) for job in jobs]
    return lambda envelope: any(pattern.matches(envelope) for pattern in patterns)


def find_unpaired(
    expected: Sequence[A], actual: Sequence[B], matches: Callable[[A, B], bool]
) -> tuple[list[A], list[B]]:
    """Pair as many items as possible, and return those that are left on each side.

    Taking the first match is not enough, because a general pattern may take the only match of a specific one.
    """
    partners: dict[int, A] = {}

    def pair(item: A, tried: set[int]) -> bool:
        for index in sorted(range(len(actual)), key=lambda index: index in partners):  # free ones first
            if index not in tried and matches(item, actual[index]):
                tried.add(index)
                if index not in partners or pair(partners[index], tried):
                    partners[index] = item
                    return True
        return False

    missing = [item for item in expected if not pair(item, set())]
    return missing, [item for index, item in enumerate(actual) if index not in partners]


def _is_equal(expected: JSON, actual: JSON) -> bool:
    """Compare stored values as Python compares the originals, so that `Decimal("1.50")` equals `Decimal("1.5")`."""
    expected = _read_scalar(expected)
    actual = _read_scalar(actual)
    if isinstance(expected, list) and isinstance(actual, list):
        return len(expected) == len(actual) and all(map(_is_equal, expected, actual))
    if isinstance(expected, dict) and isinstance(actual, dict):
        return expected.keys() == actual.keys() and all(
            (_has_same_members if key in _UNORDERED else _is_equal)(expected[key], actual[key]) for key in expected
        )
    return bool(expected == actual)


def _has_same_members(expected: JSON, actual: JSON) -> bool:
    return find_unpaired(expected, actual, _is_equal) == ([], [])


def _read_scalar(stored: JSON) -> object:
    tag = next(iter(stored), None) if isinstance(stored, dict) else None
    if tag == "$model":  # as text, because a test may take the key from a URL
        model, key = stored[tag]
        return model, [str(read_key_part(part)) for part in key]
    return SCALAR_READERS[tag](stored[tag]) if tag in SCALAR_READERS else stored


def _show(stored: JSON) -> str:
    return "unset" if stored is _UNSET else readable(stored)


def _find_default(cls: type[Job], name: str) -> object:
    if not issubclass(cls, TaskJob):
        return getattr(cls, name, _UNSET)
    defaults = inspect.BoundArguments(cls.signature, {})
    defaults.apply_defaults()
    return defaults.arguments.get(name, _UNSET)


def _class_of(registry: Registry, job: ExpectedJob) -> type[Job]:
    if isinstance(job, Job):
        return type(job)
    if not isinstance(job, str):
        return job.job if isinstance(job, Task) else job
    try:
        return registry.job_class(job)
    except UnknownJob:
        hint = did_you_mean(job, registry.jobs()) or " Is its module imported when the app is created?"
        raise UnknownJob(f"No job is registered under {job!r}.{hint}") from None
