"""Remembers the errors of steps that a job has caught, so that a replay takes the same path without running them.

A job may call a step again after it has raised. The record therefore has a list of errors for each step: the nth call
raises the nth error, and the call after the last runs the step, or returns its value.
"""

from __future__ import annotations

import sys
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from ..control import FailJob, ReleaseJob
from ..serializer.codec import JSON
from ..serializer.records import MAX_CHECKPOINTS, size_of
from .service import AppRecords
from .stored_errors import OnMissing, encode_error, rebuild_error
from .writer import RecordWriter

# How many errors a job can be handling at once. An error keeps its frames alive, so older ones are dropped.
_MAX_NESTED = 20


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
        self._recent: deque[_Failure] = deque(maxlen=_MAX_NESTED)
        # The steps that only an error in their own `except` block can retry.
        self._settled: set[str] = set()
        # The latest error, until it is known whether the job has caught it.
        self._failure: _Failure | None = None
        # The steps that this attempt has retried after a sleep, each with its new error until that is raised again.
        self._retried: dict[str, BaseException | None] = {}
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

    def restore(self, name: str, on_missing: OnMissing) -> BaseException | None:
        """Return the error that the current call must raise again, or None if that error was not stored."""
        if (error := self._retried.get(name)) is not None:
            self._retried[name] = None
        else:
            error = rebuild_error(self._records, self._errors_of(name)[self._failed_calls[name]], on_missing)
        if error is not None:
            self._count_failure(name, error)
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
        if failure is None:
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
        self._count_failure(name, error)

    def on_pass(self) -> None:
        """Record that a step or wait has returned, or that a cursor has moved."""
        self.failed_in_a_row.clear()

    def on_step_returned(self) -> None:
        """Record that a step has returned. Inside the `except` block of another step, it may be a fallback."""
        self._settled |= self._steps_behind(sys.exception())

    def on_cursor_opened(self) -> None:
        """Record that a loop begins. The error of a page, like that of a later step, retries no earlier step."""
        self._settled.update(self._failed_calls)

    def on_job_error(self, error: BaseException, *, has_resumed: bool) -> None:
        """Forget the errors for which the job asks for another try, by raising, failing or releasing.

        It asks for those that it is handling. Unless it is handling the error of a later step, it also asks for the
        others that are not settled. An error on its way back to where it paused, such as a lost connection, does not.
        """
        latest = None if self._failure is None else self._failure.error
        if error is latest or not isinstance(error, Exception | FailJob | ReleaseJob):
            return
        retried = self._steps_behind(error)
        is_deliberate = has_resumed or not isinstance(error, Exception)
        if is_deliberate and not any(cause is latest for cause in _causes(error)):
            retried |= self._failed_calls.keys() - self._settled
        self._changes |= {name: [] for name in retried if name not in self._record.data.steps}

    def _steps_behind(self, error: BaseException | None) -> set[str]:
        """Return the steps whose caught errors have led to this one."""
        return {each.name for cause in _causes(error) for each in self._recent if each.error is cause}

    @cached_property
    def _room(self) -> int:
        return MAX_CHECKPOINTS - size_of(self._record.claimed.errors)

    def _encode(self, error: BaseException) -> JSON:
        encoded = encode_error(self._records, error)
        self._room -= size_of(encoded)
        return encoded if self._room >= 0 else None

    def _errors_of(self, name: str) -> Sequence[JSON]:
        return self._changes.get(name, self._record.claimed.errors.get(name, ()))

    def _count_failure(self, name: str, error: BaseException) -> None:
        self._recent.append(_Failure(name, error))
        self._failed_calls[name] += 1
        self.failed_in_a_row.append(name)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
