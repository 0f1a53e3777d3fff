"""Runs the steps, cursors and final commit of one attempt."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from .. import log
from ..control import Cursor, DiscardJob, FailJob, JobInterrupted, JobStopped, ReleaseJob
from ..dispatch import transactions
from ..driver import UNFINISHED_RECORD
from ..errors import (
    CapabilityMissing,
    CheckpointError,
    ConfigurationError,
    MalformedEnvelope,
    ModelNotFound,
    SchemaMissing,
    UnrebuildableJob,
    UnserializableJob,
)
from ..events import log_fields
from ..execution.coroutines import close_coroutine
from ..execution.executor import outcome_of_rebuilding
from ..execution.outcome import Done, Interrupted, NewerThanWorker, Outcome, Raised, Unretryable, Yielded
from ..execution.pipeline import JobRun
from ..execution.policy import YIELDED
from ..job import Job, Task, body_of
from ..registry.options import RecordOptions
from ..serializer.codec import JSON
from ..serializer.records import RecordData, size_of
from .atomic import guard_commits
from .claim import Claim, roll_back
from .service import require_records

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from ..app_state import AppState

logger = logging.getLogger(__name__)

MAX_CHECKPOINTS = 65_536
"""The combined size limit of a job's steps and cursors, in bytes."""

_NOT_RETURNED = object()


@dataclass(slots=True)
class Simulation:
    """The interruptions that `jobs.run` asks for. `crash_at` is cleared once the crash has happened."""

    always_yields: bool = False
    crash_at: str | None = None


class Checkpoints:
    """The record-keeping of one attempt. `steps_run` names the steps that it started, in order.

    Once a method has ended the attempt, that outcome stands even if the job or a middleware catches the exception.
    """

    def __init__(self, state: AppState, connection: str, simulation: Simulation | None, run: JobRun) -> None:
        self._state = state
        self._settings = state.config.connection(connection)
        self._simulation = simulation or Simulation()
        self._run = run
        self._name = run.reservation.envelope.name
        self._options = state.records.options_of(self._name) or RecordOptions()
        self._claim: Claim | None = None
        self._atomic_session: Session | None = None
        self._ending: tuple[Outcome, BaseException] | None = None
        self._used_names: set[str] = set()
        self._open_step: str | None = None
        self._has_advanced = False
        self._is_committing = False
        self._returned: object = _NOT_RETURNED
        self.steps_run: list[str] = []

    def start(self) -> Outcome | None:
        """Claim the record before the job is decoded. Return the outcome if the job must not run."""
        with suppress(DiscardJob, FailJob, JobInterrupted):
            claim = self._acquire()
            if self._options.atomic:
                try:
                    self._state.records.atomic.check(self._name, self._settings, claim.driver, connect=True)
                except ConfigurationError as error:
                    self._fail(error)
                transactions.watch(self._state.sessions.current())
        return None if self._ending is None else self._ending[0]

    def step(self, name: str, function: object, *, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the stored value of the step, or make the call and store its value."""
        if isinstance(function, Task) or (isinstance(function, Job) and not callable(function)):
            self._refuse(
                f"The step {name!r} needs a function, not a task or job. Use step({name!r}, task.call, ...) to run a "
                f"task here, or step({name!r}, jobs.dispatch, job) to queue a job."
            )
        if not callable(function):  # after step("charge", charge(order)), every retry would charge again
            self._refuse(
                f"The step {name!r} needs a function, not {type(function).__name__}. Pass the function without "
                f"calling it: step({name!r}, function, *args)."
            )
        call = partial(function, *args, **kwargs)
        if inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(inspect.unwrap(call.func)):
            return self._async_step(name, call)
        if self._has_completed(name):
            return self._decode(self._data.steps[name], call.func, f"the step {name!r}")
        with self._running_step(name):
            return self._complete_step(name, call.func, call())

    def cursor(self, name: str, start: object) -> Cursor[Any]:
        """Return the cursor at its stored position, or at `start`."""
        self._declare(name)
        what = f"the cursor {name!r}"
        source = tuple(map(type, start)) if isinstance(start, tuple) else type(start)
        initial = self._encode(start, source, what)

        def commit(value: object) -> None:
            before = self._data.cursors
            with self._rolling_back():
                self._flush()
                encoded = self._encode(value, source, what)
                self._checkpoint(name, replace(self._data, cursors={**before, name: encoded}))
            self._has_advanced |= encoded != before.get(name, initial)
            self._yield_if_due()

        stored = self._data.cursors
        return Cursor(self._decode(stored[name], source, what) if name in stored else start, commit)

    def call_body(self, body: Callable[[], object]) -> object:
        """Call `handle()`. For an atomic job, also commit its work together with its result."""
        if not self._options.atomic:
            return body()
        self._atomic_session = self._state.sessions.current()
        transactions.watch(self._atomic_session)
        guard = guard_commits(self._atomic_session, self._refuse_commit)
        with self._rolling_back(), guard, transactions.deferring(self._state.dispatcher):
            value = body()
            self._flush()
            self._commit(self._finished_with(value))
        return value

    def body_returned(self, value: object) -> None:
        """Keep the return value until the middleware has returned too."""
        self._returned = value

    def conclude(self, outcome: Outcome) -> Outcome:
        """Store the result of a successful attempt, and return the final outcome."""
        error = getattr(outcome, "error", None)
        if self._data.finished:
            self._log_late_error(error)
            return Done()
        if isinstance(outcome, Done) and self._ending is None and self._returned is not _NOT_RETURNED:
            with suppress(FailJob, JobInterrupted):
                data = self._finished_with(self._returned)
                self._state.sessions.remove()  # an uncommitted write may hold SQLite's lock
                self._write(data)
        return outcome if self._ending is None or isinstance(error, JobStopped) else self._ending[0]

    def has_finished_despite(self, outcome: Outcome) -> bool:
        """Ask the store whether the job finished after all. Raises `JobInterrupted` if the store is unavailable."""
        if self._claim is None or not self._claim.confirm_finished():
            return False
        self._log_late_error(getattr(outcome, "error", None))
        return True

    def result(self) -> object:
        """Decode the stored result, or raise `NoResult`."""
        return self._state.records.result_of(self._name, self._data)

    @property
    def _data(self) -> RecordData:
        return RecordData() if self._claim is None else self._claim.data

    def _acquire(self) -> Claim:
        if self._claim is not None:
            return self._claim
        assert self._run.driver is not None
        try:
            driver = require_records(self._run.driver, self._settings.name)
            self._claim = Claim(self._state.records, driver, self._run.reservation)
            with self._ending_if_interrupted():
                self._claim.acquire()
        except CapabilityMissing as error:
            self._fail(error)
        except (MalformedEnvelope, UnrebuildableJob) as error:
            self._end(outcome_of_rebuilding(error), FailJob(error))
        except SchemaMissing as error:  # wait for `init-db` as for a deploy, without spending attempts
            self._end(NewerThanWorker(error), FailJob(error))
        except ConfigurationError as error:
            self._end(Raised(error), FailJob(error))
        if self._data.finished:
            self._end(Done(), DiscardJob("an earlier attempt finished the job"))
        return self._claim

    async def _async_step(self, name: str, call: partial[Any]) -> Any:
        if self._has_completed(name):
            return self._decode(self._data.steps[name], call.func, f"the step {name!r}")
        with self._running_step(name):
            return self._complete_step(name, call.func, await call())

    def _has_completed(self, name: str) -> bool:
        if self._open_step is not None:
            self._refuse(f"The step {name!r} started while {self._open_step!r} was running. Run steps one at a time.")
        self._declare(name)
        return name in self._data.steps

    def _declare(self, name: object) -> None:
        """Check that a step or cursor may begin here, and claim the record if this is the first."""
        session = self._session_for_checkpoint()
        if not isinstance(name, str) or not name:
            self._refuse("The name of a step or cursor must be a non-empty string.")
        if name in self._used_names:
            self._refuse(f"The name {name!r} was used twice in one attempt. Give each step and cursor its own name.")
        if session is not None and transactions.has_uncommitted_work(session):
            self._refuse(
                f"The session has uncommitted writes or jobs before {name!r}, which every attempt would repeat. Move "
                "them into a step."
            )
        self._used_names.add(name)
        if self._claim is None and session is not None and session.in_transaction():
            session.commit()  # even a read may hold a SQLite lock, or the connection that the claim needs
        self._acquire()

    @contextmanager
    def _running_step(self, name: str) -> Iterator[None]:
        self._yield_if_due()
        self._open_step = name
        self.steps_run.append(name)
        try:
            with self._rolling_back():
                yield
        finally:
            self._open_step = None
        self._has_advanced = True
        if self._simulation.always_yields:
            self._yield_if_due()

    def _complete_step(self, name: str, function: object, value: object) -> object:
        if inspect.isawaitable(value):
            close_coroutine(value)
            self._refuse(f"The step {name!r} returned an awaitable. Pass the async function itself to step().")
        self._flush()
        encoded = self._encode(value, function, f"the step {name!r}")
        self._checkpoint(name, replace(self._data, steps={**self._data.steps, name: encoded}))
        return value

    def _checkpoint(self, name: str, data: RecordData) -> None:
        if size_of([data.steps, data.cursors]) > MAX_CHECKPOINTS:
            self._refuse(
                f"With {name!r}, the job's steps and cursors exceed {MAX_CHECKPOINTS // 1024} KiB. Return keys instead "
                "of data, and use a cursor for loops."
            )
        if name == self._simulation.crash_at:
            self._simulate_crash(name)
        self._commit(data)

    def _simulate_crash(self, name: str) -> NoReturn:
        self._simulation.crash_at = None
        if not self._options.atomic and (session := self._state.sessions.existing()) is not None:
            session.commit()
        reason = f"simulated crash at {name!r}"
        self._end(Interrupted(reason), JobInterrupted(reason))

    def _finished_with(self, value: object) -> RecordData:
        if self._options.keep_result is None:
            return replace(self._data, finished=True)
        body = body_of(self._state.registry.job_class(self._name))
        return replace(self._data, finished=True, has_value=True, value=self._encode(value, body, "the result"))

    def _commit(self, data: RecordData) -> None:
        """Commit the session and store `data`: in one transaction if the job is atomic, else in that order."""
        session, claim = self._state.sessions.existing(), self._acquire()
        if session is None:
            self._write(data)
            return
        try:
            connection = self._state.records.atomic.join(session, claim.driver) if self._options.atomic else None
        except CheckpointError as error:
            self._fail(error)
        self._is_committing = True
        try:
            if connection is None:
                session.commit()
                self._write(data)
            else:
                with self._ending_if_interrupted():
                    claim.commit(session, connection, data=self._next_revision(data), seconds=self._retention(data))
        finally:
            self._is_committing = False

    def _write(self, data: RecordData) -> None:
        with self._ending_if_interrupted():
            self._acquire().write(self._next_revision(data), self._retention(data))

    def _next_revision(self, data: RecordData) -> RecordData:
        return replace(
            data,
            name=self._name,
            pushed_at=self._run.reservation.pushed_at,
            is_sensitive=data.is_sensitive or bool(self._run.job is not None and self._run.job.sensitive),
            revision=data.revision + 1,
            attempt=self._run.reservation.attempt,
            progress=self._run.progress or data.progress,
        )

    def _retention(self, data: RecordData) -> float:
        # The result becomes visible with the ack, which a crash can delay by one lease.
        return (self._options.keep_result or 0) + self._settings.retry_after if data.finished else UNFINISHED_RECORD

    def _yield_if_due(self) -> None:
        if not self._has_advanced or self._acquire().driver.runs_inline:  # `sync` drops a released job
            return
        if not (self._simulation.always_yields or self._run.should_yield()):
            return
        if self._run.progress not in (None, self._data.progress):  # a release clears the job's own progress
            self._commit(self._data)
        self._end(Yielded(), ReleaseJob(0, YIELDED))

    def _session_for_checkpoint(self) -> Session | None:
        if self._ending is not None:
            raise self._ending[1]
        session = self._state.sessions.existing()
        if session is not None and session.in_nested_transaction():
            self._refuse("A checkpoint cannot commit inside a savepoint. End the begin_nested() block first.")
        if self._atomic_session not in (None, session):
            self._refuse("An atomic job replaced its session. Do not remove it, or checkpoint in another app context.")
        return session

    def _flush(self) -> None:
        """Flush the session, so that new rows have primary keys when a value is encoded."""
        if (session := self._session_for_checkpoint()) is not None:
            session.flush()

    def _encode(self, value: object, source: object, what: str) -> JSON:
        try:
            return self._state.records.values.encode(value, source, f"{what} of {self._name}")
        except UnserializableJob as error:
            self._fail(error)

    def _decode(self, encoded: JSON, source: object, what: str) -> object:
        try:
            return self._state.records.values.decode(encoded, source, f"{what} of {self._name}")
        except (UnrebuildableJob, ModelNotFound) as error:
            self._fail(error)

    @contextmanager
    def _rolling_back(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            roll_back(self._state.sessions.existing())
            raise

    @contextmanager
    def _ending_if_interrupted(self) -> Iterator[None]:
        try:
            yield
        except JobInterrupted as error:
            self._end(Interrupted(str(error) or "the worker is stopping"), error)

    def _log_late_error(self, error: BaseException | None) -> None:
        if error is not None:
            reservation = self._run.reservation
            message = "Job %s (%s) raised an error after it had finished; it counts as succeeded."
            names = reservation.envelope.id, self._name
            log.write(logger, logging.ERROR, message, *names, fields=log_fields(reservation), error=error)

    def _refuse_commit(self) -> None:
        if not self._is_committing:
            self._refuse(
                f"{self._name} is atomic and must not commit: the library commits at each checkpoint and when the job "
                "returns. Use flush() instead."
            )

    def _refuse(self, message: str) -> NoReturn:
        self._fail(CheckpointError(message))

    def _fail(self, error: Exception) -> NoReturn:
        self._end(Unretryable(error), FailJob(error))

    def _end(self, outcome: Outcome, exception: BaseException) -> NoReturn:
        self._ending = self._ending or (outcome, exception)
        raise self._ending[1]
