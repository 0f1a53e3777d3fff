"""Runs the steps, cursors and final commit of one attempt."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NoReturn

from .._internal import log
from ..control import Cursor, DiscardJob, FailJob, JobInterrupted, JobStopped, ReleaseJob
from ..errors import (
    CheckpointError,
    ConfigurationError,
    UnrebuildableJob,
    UnserializableJob,
)
from ..events import log_fields
from ..execution.coroutines import close_coroutine
from ..execution.outcome import Done, Interrupted, Outcome, Raised, TimedOut, Unretryable, Yielded
from ..execution.pipeline import JobRun
from ..job import Job, Task, body_of
from ..serializer.codec import JSON
from ..serializer.records import RecordData, size_of
from ..sessions import transactions
from . import rules
from .atomic import guard_commits
from .claim import roll_back
from .service import AppRecords
from .writer import RecordWriter

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

logger = logging.getLogger(__name__)

MAX_CHECKPOINTS = 65_536
"""The combined size limit of a job's steps and cursors, in bytes."""

_NOT_RETURNED = object()


@dataclass(slots=True, eq=False, repr=False)
class Simulation:
    """The interruptions that `jobs.run` simulates. `crash_at` is cleared after the simulated crash."""

    always_yields: bool = False
    crash_at: str | None = None


class Checkpoints:
    """The steps, cursors and result of an attempt. `steps_run` lists the steps that were started, in order."""

    def __init__(self, records: AppRecords, connection: str, simulation: Simulation | None, run: JobRun) -> None:
        self._records = records
        self._context = records.context
        self._record = RecordWriter(records, connection, run)
        self._simulation = simulation or Simulation()
        self._run = run
        assert run.writes is not None
        self._writes = run.writes
        self._name = run.reservation.envelope.name
        self._options = self._record.options
        self._atomic_session: Session | None = None
        self._used_names: set[str] = set()
        self._open_step: str | None = None
        self._unawaited: dict[str, list[object]] = {}
        self._has_advanced = False
        self._has_committed = False
        self._page_error: BaseException | None = None
        self._returned: object = _NOT_RETURNED
        self.steps_run: list[str] = []

    def start(self) -> Outcome | None:
        """Claim the record before the job is decoded. Return an outcome if the job must not run, otherwise None."""
        with suppress(DiscardJob, FailJob, JobInterrupted):
            claim = self._record.acquire()
            if self._options.atomic:
                try:
                    self._records.atomic.check(self._name, self._record.settings, claim.driver, connect=True)
                except ConfigurationError as error:
                    self._record.fail(error)
                transactions.watch(self._context.sessions.current())
        return None if self._record.ending is None else self._record.ending[0]

    def step(self, name: str, function: object, *, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the step's stored value, or call the function and store its result."""
        if isinstance(function, Task) or (isinstance(function, Job) and not callable(function)):
            self._reject(
                f"The step {name!r} needs a function, not a task or job. Use step({name!r}, task.call, ...) to run a "
                f"task here, or step({name!r}, jobs.dispatch, job) to queue a job."
            )
        if not callable(function):  # step("charge", charge(order)) would charge again on every retry
            self._reject(
                f"The step {name!r} needs a function, not {type(function).__name__}. Pass the function without "
                f"calling it: step({name!r}, function, *args)."
            )
        call = partial(function, *args, **kwargs)
        if inspect.iscoroutinefunction(call):
            return self._expect_await(name, self._async_step(name, call))
        # A decorated coroutine function may either return its coroutine or run it. The only way to tell is to call it.
        may_be_async = inspect.iscoroutinefunction(inspect.unwrap(call.func))
        if not may_be_async:
            self._reject_unawaited()
        if self._has_completed(name):
            value = self._decode(self._data.steps[name], call.func, f"the step {name!r}")
            return _ready(value) if may_be_async and name not in self._data.blocking else value
        self._begin_step(name)
        with self._inside_step(name):
            value = call()
            if may_be_async and inspect.isawaitable(value):
                return self._expect_await(name, self._await_step(name, call.func, value), value)
            self._complete_step(name, call.func, value, is_blocking=may_be_async)
        return value

    def cursor(self, name: str, start: object) -> Cursor[Any]:
        """Return the cursor at its stored position, or at `start`."""
        self._declare(name)
        what = f"the cursor {name!r}"
        source = tuple(map(type, start)) if isinstance(start, tuple) else type(start)
        initial = self._encode(start, source, what)

        def commit(value: object) -> None:
            before = self._data.cursors
            with self._rolling_back(is_page=True):
                self._reject_unawaited()
                self._reject_if(rules.find_open_stream(self._context.sessions.existing(), name))
                self._flush(what)
                encoded = self._encode(value, source, what)
                data = replace(self._data, cursors={**before, name: encoded})
                self._checkpoint(name, data, advances=encoded != before.get(name, initial))
            self._yield_if_due()

        stored = self._data.cursors
        return Cursor(self._decode(stored[name], source, what) if name in stored else start, commit)

    def read_meta(self) -> Mapping[str, Any]:
        """Return the job's metadata. It is read-only, because an assignment would not be stored."""
        return MappingProxyType(self._records.decode_meta(self._record.read_meta(), self._records.load_rows))

    def update_meta(self, meta: object) -> None:
        """Add or replace keys of the job's metadata."""
        self._record.update_meta(meta)

    def call_body(self, body: Callable[[], object]) -> object:
        """Call `handle()`. For an atomic job, also commit its work together with its result."""
        if not self._options.atomic:
            return body()
        self._atomic_session = self._context.sessions.current()
        transactions.watch(self._atomic_session)
        self._writes.is_strict = True
        guard = guard_commits(self._atomic_session, self._writes, self._reject_commit)
        with self._rolling_back(), guard, transactions.deferring(self._context.dispatcher):
            value = body()
            self._reject_unawaited()
            self._flush("the atomic job")
            self._record.commit(self._finished_with(value))
            self._writes.reset()
        return value

    @property
    def is_half_done(self) -> bool:
        """Whether ending the job now would lose atomic work or leave some of its steps unfinished."""
        return not self._data.finished and (self._options.atomic or bool(self._data.steps or self._data.cursors))

    @property
    def earlier_seconds(self) -> float:
        """How long earlier attempts worked on the checkpoints from which this one resumed."""
        return self._record.earlier_seconds

    def reject_running_step(self) -> None:
        """Fail an async job that returns while a step is still running in a task, since the task will be cancelled."""
        if self._open_step is not None:
            self._reject(f"The job returned while the step {self._open_step!r} was still running. Await the step.")

    def body_returned(self, value: object) -> None:
        """Hold the return value of `handle()` until the middleware has also returned."""
        self._returned = value

    def conclude(self, outcome: Outcome) -> Outcome:
        """Store the result of a successful attempt, and return the final outcome."""
        error = getattr(outcome, "error", None)
        if self._data.finished:
            self._log_late_error(error)
            with suppress(FailJob, JobInterrupted):  # middleware may have updated the metadata after an atomic commit
                self._record.save_meta()
            return Done()
        with suppress(DiscardJob, FailJob, JobInterrupted, ReleaseJob):
            self._store_final_state(outcome)
        for coroutine in chain.from_iterable(self._unawaited.values()):
            close_coroutine(coroutine)
        ending = self._record.ending
        return outcome if ending is None or isinstance(error, JobStopped) else ending[0]

    def has_finished_despite(self, outcome: Outcome) -> bool:
        """Check whether the job finished despite this outcome. Raises `RecordUnavailable` during an outage."""
        if not self._record.confirm_finished():
            return False
        self._log_late_error(getattr(outcome, "error", None))
        return True

    def result(self) -> object:
        """Decode the stored result, or raise `NoResult`."""
        return self._records.result_of(self._name, self._data)

    @property
    def _data(self) -> RecordData:
        return self._record.data

    def _store_final_state(self, outcome: Outcome) -> None:
        record = self._record
        if record.ending is not None:
            if isinstance(record.ending[0], Yielded):
                record.save_meta()
            return
        if isinstance(outcome, Done) and self._returned is not _NOT_RETURNED:
            self._reject_unawaited()
            self._reject_lost_page()
            record.finish(self._finished_with(self._returned))
        elif isinstance(outcome, TimedOut) and record.unsaved is not None:
            record.write_after_time_limit(record.unsaved)  # its work is committed, so it must not be repeated
            record.yield_job()
        elif self._has_unrecorded_commit():
            roll_back(self._context.sessions.existing())  # an uncommitted write may hold SQLite's lock
            record.write_after_time_limit(replace(self._data, has_committed=True))
        else:
            record.save_meta()

    def _has_unrecorded_commit(self) -> bool:
        """Whether the job has called `commit()` before any checkpoint, and this is not yet noted in its record."""
        has_committed = self._has_committed or (bool(self._used_names) and self._writes.has_committed)
        return has_committed and not (self.is_half_done or self._data.has_committed)

    def _expect_await(self, name: str, step: Coroutine[Any, Any, Any], *inner: object) -> Coroutine[Any, Any, Any]:
        self._unawaited[name] = [step, *inner]
        return step

    def _reject_unawaited(self) -> None:
        for name in self._unawaited:
            self._reject(
                f"The step {name!r} has an async function, and never ran because it was not awaited. Write `await "
                "current_job.step(...)` in an async job, or wrap the function in asyncio.run()."
            )

    async def _async_step(self, name: str, call: partial[Any]) -> Any:
        self._unawaited.pop(name, None)
        if self._has_completed(name):
            return self._decode(self._data.steps[name], call.func, f"the step {name!r}")
        self._begin_step(name)
        with self._inside_step(name):
            self._complete_step(name, call.func, value := await call())
        return value

    async def _await_step(self, name: str, function: object, awaitable: Awaitable[object]) -> Any:
        self._reject_overlap(name)
        del self._unawaited[name]
        with self._inside_step(name):
            self._complete_step(name, function, value := await awaitable)
        return value

    def _reject_overlap(self, name: str) -> None:
        if self._open_step is not None:
            self._reject(f"The step {name!r} started while {self._open_step!r} was running. Run steps one at a time.")

    def _has_completed(self, name: str) -> bool:
        self._reject_overlap(name)
        self._declare(name)
        return name in self._data.steps

    def _declare(self, name: object) -> None:
        """Check that a step or cursor may begin here, and claim the record on first use."""
        session = self._session_for_checkpoint()
        if not isinstance(name, str) or not name:
            self._reject("The name of a step or cursor must be a non-empty string.")
        if name in self._used_names:
            self._reject(f"The name {name!r} was used twice in one attempt. Give each step and cursor its own name.")
        if session is not None:
            transactions.roll_back_if_aborted(session)
        self._reject_if(rules.find_uncommitted_work(session, name) or rules.find_open_stream(session, name))
        self._reject_loss(session, f"the code before {name!r}")
        is_first, self._writes.is_strict = not self._used_names, True
        self._used_names.add(name)
        if session is not None and not self._options.atomic:
            self._end_read_transaction(session, is_first=is_first)
        self._record.begin_checkpoints()
        if self._open_step is None:
            self._has_committed |= self._writes.has_committed
            self._writes.reset()

    def _end_read_transaction(self, session: Session, *, is_first: bool) -> None:
        """End a read-only transaction, to store its deferred jobs or to free resources for claiming the record."""
        has_jobs = transactions.queued_for(session, self._context.dispatcher)
        if has_jobs or (is_first and session.in_transaction() and not transactions.holds_server_state(session)):
            transactions.commit(session)  # even a read may hold a SQLite lock, or the connection that the claim needs

    def _begin_step(self, name: str) -> None:
        self._yield_if_due()
        self.steps_run.append(name)

    @contextmanager
    def _inside_step(self, name: str) -> Iterator[None]:
        self._open_step = name
        try:
            with self._rolling_back():
                yield
        finally:
            self._open_step = None

    def _complete_step(self, name: str, function: object, value: object, *, is_blocking: bool = False) -> None:
        if inspect.isawaitable(value):
            close_coroutine(value)
            self._reject(f"The step {name!r} returned an awaitable. Pass the async function itself to step().")
        what, before = f"the step {name!r}", self._data
        self._flush(what)
        steps = {**before.steps, name: self._encode(value, function, what)}
        blocking = [*before.blocking, name] if is_blocking else before.blocking
        times = [*before.step_times, round(self._run.store_time(), 3)]
        self._checkpoint(name, replace(before, steps=steps, blocking=blocking, step_times=times))
        if self._simulation.always_yields:
            self._yield_if_due()

    def _checkpoint(self, name: str, data: RecordData, *, advances: bool = True) -> None:
        if size_of([data.steps, data.cursors]) > MAX_CHECKPOINTS:
            self._reject(
                f"With {name!r}, the job's steps and cursors exceed {MAX_CHECKPOINTS // 1024} KiB. Return keys instead "
                "of data, and use a cursor for loops."
            )
        if name == self._simulation.crash_at:
            self._simulate_crash(name)
        self._record.commit(data, advances=advances)
        self._writes.reset()
        self._has_advanced |= advances

    def _simulate_crash(self, name: str) -> NoReturn:
        self._simulation.crash_at = None
        if not self._options.atomic and (session := self._context.sessions.existing()) is not None:
            session.commit()
        reason = f"simulated crash at {name!r}"
        self._record.end(Interrupted(reason), JobInterrupted(reason))

    def _finished_with(self, value: object) -> RecordData:
        if self._options.keep_result is None:
            return replace(self._data, finished=True)
        body = body_of(self._context.registry.job_class(self._name))
        return replace(self._data, finished=True, has_value=True, value=self._encode(value, body, "the result"))

    def _yield_if_due(self) -> None:
        if not self._has_advanced or not (self._simulation.always_yields or self._run.should_yield()):
            return
        if self._run.progress not in (None, self._data.progress):  # save it in the record, as a release clears it
            self._record.commit(self._data)
        self._record.yield_job()

    def _session_for_checkpoint(self) -> Session | None:
        if self._record.ending is not None:
            raise self._record.ending[1]
        self._reject_lost_page()
        session = self._context.sessions.existing()
        self._reject_if(rules.find_commit_blocker(session, self._atomic_session))
        return session

    def _flush(self, what: str) -> None:
        """Flush the session so that new instances get primary keys before encoding, and check for lost changes."""
        session = self._session_for_checkpoint()
        if session is not None:
            transactions.roll_back_if_aborted(session)
            if session.is_active:
                session.flush()
        self._reject_loss(session, what)

    def _reject_loss(self, session: Session | None, what: str) -> None:
        if (loss := rules.find_loss(self._writes, session, is_atomic=self._options.atomic)) is None:
            return
        error = CheckpointError(f"In {what}, {loss}")
        error.__cause__ = loss.error
        self._record.end(Raised(error) if loss.is_transient else Unretryable(error), FailJob(error))

    def _encode(self, value: object, source: object, what: str) -> JSON:
        try:
            return self._records.values.encode(value, source, f"{what} of {self._name}")
        except UnserializableJob as error:
            self._record.fail(error)

    def _decode(self, encoded: JSON, source: object, what: str) -> object:
        try:
            return self._records.values.decode(encoded, source, f"{what} of {self._name}", load=self._records.load_rows)
        except UnrebuildableJob as error:
            self._record.fail(error)

    @contextmanager
    def _rolling_back(self, *, is_page: bool = False) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._roll_back_sessions()
            # A job may skip a failed step, but not a failed cursor page: the next checkpoint would skip the lost work.
            has_lost_page = is_page and isinstance(error, Exception) and self._writes.find_losses(None)
            self._page_error = error if has_lost_page else None
            self._writes.reset()
            raise

    def _roll_back_sessions(self) -> None:
        self._has_committed |= self._writes.has_committed
        for session in {self._context.sessions.existing(), *self._writes.open_sessions}:
            roll_back(session)

    def _reject_lost_page(self) -> None:
        if self._page_error is not None:
            self._record.end(Raised(self._page_error), FailJob(self._page_error))

    def _log_late_error(self, error: BaseException | None) -> None:
        if error is not None:
            reservation = self._run.reservation
            message = "Job %s (%s) raised an error after it had finished; it counts as succeeded."
            names = reservation.envelope.id, self._name
            log.write(logger, logging.ERROR, message, *names, fields=log_fields(reservation), error=error)

    def _reject_commit(self) -> None:
        if not self._record.is_committing:
            self._reject(
                f"{self._name} is atomic and must not commit: the library commits at each checkpoint and when the job "
                "returns. Use flush() instead."
            )

    def _reject_if(self, problem: str | None) -> None:
        if problem is not None:
            self._reject(problem)

    def _reject(self, message: str) -> NoReturn:
        self._record.fail(CheckpointError(message))


async def _ready(value: object) -> object:
    return value
