"""Remembers the errors of steps that a job has caught, so that a replay takes the same path without running them.

A job may call a step again after it has raised. The record therefore has a list of errors for each step: the nth call
raises the nth error, and the call after the last runs the step, or returns its value.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from ..control import FailJob, ReleaseJob
from ..serializer.codec import JSON
from ..serializer.records import MAX_CHECKPOINTS, size_of
from .service import AppRecords
from .stored_errors import OnMissing, encode_error, rebuild_error
from .writer import RecordWriter


class _Failure(NamedTuple):
    name: str
    error: BaseException


class CaughtErrors:
    """The caught errors during one attempt. `failed_in_a_row` names the steps that have just raised."""

    def __init__(self, records: AppRecords, record: RecordWriter) -> None:
        self.failed_in_a_row: list[str] = []
        self._records = records
        self._record = record
        self._failed_calls: Counter[str] = Counter()
        self._raised_again: list[Exception] = []
        # The latest error, until it is known whether the job has caught it.
        self._failure: _Failure | None = None
        # The steps that this attempt has retried after a sleep, each with its new error until that is raised again.
        self._retried: dict[str, Exception | None] = {}
        self._changes: dict[str, Sequence[JSON]] = {}

    @property
    def stored(self) -> Mapping[str, Sequence[JSON]]:
        """The errors that the record should have. None stands for an error that cannot be stored."""
        return {**self._record.claimed.errors, **self._changes}

    def has_failed_before(self, name: str) -> bool:
        """Whether the current call of this step raised in an earlier attempt."""
        return self._failed_calls[name] < len(self._errors_of(name))

    def begin_retry(self, name: str) -> bool:
        """Begin the retry that a sleep has earned. Return False unless this is the call that preceded the sleep."""
        if name in self._retried or self._failed_calls[name] != len(self._errors_of(name)) - 1:
            return False
        self._retried[name] = None
        return True

    def restore(self, name: str, on_missing: OnMissing) -> Exception | None:
        """Return the error that the current call must raise again, or None if that error was not stored."""
        if (error := self._retried.get(name)) is not None:
            self._retried[name] = None
        else:
            error = rebuild_error(self._records, self._errors_of(name)[self._failed_calls[name]], on_missing)
        if error is not None:
            self._raised_again.append(error)
            self._count_failure(name)
        return error

    def give_up(self, name: str) -> None:
        """Record that the step's errors are useless, so that it runs again instead."""
        self._changes[name] = [None] * len(self._errors_of(name))

    def on_success(self, name: str) -> None:
        """Record that the current call of the step has returned."""
        if self.has_failed_before(name):
            self._changes[name] = self._errors_of(name)[: self._failed_calls[name]]

    def on_failure(self, name: str, error: BaseException) -> None:
        """Record that the step has raised."""
        self._failure = _Failure(name, error)

    def move_on(self) -> None:
        """Record that the job has reached another step, wait or cursor, so it has caught the latest error."""
        failure, self._failure = self._failure, None
        if failure is None or not isinstance(failure.error, Exception):
            return
        name, error = failure.name, failure.error
        errors, index = list(self._errors_of(name)), self._failed_calls[name]
        encoded = None if None in errors else self._encode(error)
        if name in self._retried and index == len(errors) - 1:
            # The retry has taken the place of the call after the sleep, which a loop is about to make.
            self._retried[name] = error
            errors[index:] = [encoded, encoded]
        else:
            errors[index : index + 1] = [encoded]
        self._changes[name] = errors
        self._count_failure(name)

    def on_job_error(self, error: BaseException, *, has_resumed: bool) -> None:
        """Forget the errors if the job's own code has raised, failed or released, which asks for another try.

        An unrelated error on the way back to where the job paused, such as a lost connection, asks for nothing.
        """
        if self._failure is not None and self._failure.error is error:
            return
        is_caused_by_step = any(cause is each for cause in _causes(error) for each in self._raised_again)
        is_own_error = isinstance(error, Exception) and (has_resumed or is_caused_by_step)
        if is_own_error or isinstance(error, FailJob | ReleaseJob):
            self._changes |= {name: [] for name in self.stored if name not in self._record.data.steps}

    @cached_property
    def _room(self) -> int:
        return MAX_CHECKPOINTS - size_of(self._record.claimed.errors)

    def _encode(self, error: Exception) -> JSON:
        encoded = encode_error(self._records, error)
        self._room -= size_of(encoded)
        return encoded if self._room >= 0 else None

    def _errors_of(self, name: str) -> Sequence[JSON]:
        return self._changes.get(name, self._record.claimed.errors.get(name, ()))

    def _count_failure(self, name: str) -> None:
        self._failed_calls[name] += 1
        self.failed_in_a_row.append(name)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
