"""Keeps a job on the path that it took after a step had failed. `caught` remembers the errors themselves."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, NoReturn

from ..control import DiscardJob, FailJob, ReleaseJob, running
from ..errors import StoreRefused
from ..execution.outcome import Raised
from ..serializer.records import RecordData
from ..sessions import transactions
from ..sessions.write_tracker import is_operational_error
from .checkpoints import Checkpoints
from .replay import quote

# A loop with a time limit can make any number of extra tries, but it takes about as long as it did before.
_MAX_EXTRA_TRIES, _MAX_EXTRA_SECONDS = 100, 30.0

_NOT_COMMITTED = (
    "The step {step} returned, but its commit failed, and the job caught that error and went on. The step's effects "
    "outside the database remain. Catch only the errors that the step's function raises."
)

_MORE_TRIES = (
    "It tries the step {step} more often than before. It had already given up on that step, so each extra try raises "
    "the last error without running. Use a fixed number of tries, or retry inside the step."
)

_ENDLESS_TRIES = (
    "The job keeps trying the step {step}, which cannot succeed, because an earlier attempt gave it up and went on to "
    "{work}. Limit the number of tries, or use `flask jobs retry --from-start` to repeat all of the job's steps."
)

_RETRIED_BY_SLEEP = (
    "It called current_job.sleep() after an error of the step {step}, so that step runs again. Use current_job.wait(), "
    "which only waits. To keep the retry, call the step again after the wait, in a loop."
)

_FEWER_TRIES = (
    "It went on before the try in which its step {step} had succeeded, as when a retry loop is shortened. It restarts, "
    "and an earlier try will return the stored value. Check what it has done outside a step meanwhile."
)


class _FailedCommit(NamedTuple):
    """A step whose function has returned, but which the database then failed to commit."""

    step: str
    error: Exception
    earlier_errors: int
    # Whether the job may only retry the step. After a deadlock or lock timeout, it may also go on.
    needs_retry: bool


class CheckpointsWithErrors(Checkpoints):
    """Adds the replay of caught errors to the checkpoints of an attempt."""

    _failed_commit: _FailedCommit | None = None
    # A sleep may precede either a retry or a fallback, so it leaves a failed commit undecided.
    _is_in_sleep = False

    def body_returned(self, value: object) -> None:
        """Hold the return value of `handle()` until the middleware has also returned."""
        self._restart_if_success_was_missed()
        self._warn_of_uncommitted_step()
        super().body_returned(value)

    def body_raised(self, error: BaseException) -> None:
        """Note how `handle()` has ended, before middleware can change the error."""
        if isinstance(error, Exception | DiscardJob | FailJob | ReleaseJob) and not self._caught.is_new_outage(error):
            self._restart_if_success_was_missed()
        super().body_raised(error)

    def _finished_with(self, value: object) -> RecordData:
        self._restart_if_success_was_missed()  # an atomic job commits before `body_returned`
        return super()._finished_with(value)

    def _restart_if_success_was_missed(self) -> None:
        """Yield if the job is about to act on the stored error of a step that went on to succeed."""
        if not self._caught.missed_successes or self._record.ending is not None or self._simulation.is_dry_run:
            return
        for name in sorted(self._caught.missed_successes):
            self.warn("fewer-tries", _FEWER_TRIES.format(step=quote(name)))
            self._caught.succeed_at_latest_call(name)
        self._restart()

    def _restart(self) -> NoReturn:
        """Store the changed errors and yield, so that the job replays them from the top."""
        if self._record.ending is None:
            self._roll_back_sessions()
            self._record.write(self._with_caught_errors(self._data))
        self._record.yield_job()
        raise AssertionError("a job that runs inline has no stored errors")

    def _had_given_up(self, name: str) -> bool:
        """Whether an earlier attempt went on from this step's errors to work that this one has yet to reach."""
        if name in self._data.steps or not self._record.claimed.errors.get(name):
            return False
        return self._replay.is_behind and name not in self.steps_run

    def _reject_endless_tries(self, name: str) -> None:
        """Fail a job whose loop around a step that it had given up shows no sign of ending."""
        extra_seconds = self._run.store_time() - self._run.started_at - self._record.claimed.run_seconds
        is_overdue = extra_seconds > _MAX_EXTRA_SECONDS or len(self._data.sleeps) > _MAX_EXTRA_TRIES
        if is_overdue and self._caught.count_extra_tries(name) > _MAX_EXTRA_TRIES:
            self._reject(_ENDLESS_TRIES.format(step=quote(name), work=quote(self._record.claimed.latest_work or "")))

    def _note_failed_commit(self, name: str, error: Exception) -> None:
        """Remember that the step's function has succeeded, so that its error does not lead to a fallback."""
        needs_retry = isinstance(error, StoreRefused) or self._caught.is_new_outage(error)
        if needs_retry or is_operational_error(error):
            self._failed_commit = _FailedCommit(name, error, self._caught.count_failed_calls(name), needs_retry)

    def _reject_lost_checkpoint(self) -> None:
        super()._reject_lost_checkpoint()
        if (failed := self._failed_commit) is not None and failed.needs_retry and not self._is_in_sleep:
            self._record.end(Raised(failed.error), FailJob(failed.error))

    def _warn_of_uncommitted_step(self) -> None:
        if (failed := self._failed_commit) is not None and not failed.needs_retry and not self._is_in_sleep:
            self.warn("commit", _NOT_COMMITTED.format(step=quote(failed.step)))
            self._failed_commit = None

    def _with_caught_errors(self, data: RecordData) -> RecordData:
        """Leave out the error of a failed commit, unless the job pauses for a sleep that will retry its step."""
        data, failed = super()._with_caught_errors(data), self._failed_commit
        if failed is None or not failed.needs_retry or failed.step not in data.errors:
            return data
        if (sleep := data.waits.get(data.paused_at or "")) is not None and failed.step in sleep.retries:
            return data
        return replace(data, errors={**data.errors, failed.step: data.errors[failed.step][: failed.earlier_errors]})

    def _declare_call(self, name: str, call: partial[Any] | None) -> None:
        """Declare a step or wait, and raise its error if that is already known."""
        failed = self._failed_commit
        if failed is not None and failed.step == name:
            self._failed_commit = None
        self._declare(name)
        self._warn_of_uncommitted_step()
        if (error := self._find_known_error(name, call)) is None:
            return
        if failed is not None and error is failed.error:  # this call has not retried it after all
            self._failed_commit = failed
        self._used_names.discard(name)
        raise error

    def _find_known_error(self, name: str, call: partial[Any] | None) -> BaseException | None:
        """Return the error that this call raises without running, or None."""
        if not self._caught.has_failed_before(name):
            if not self._had_given_up(name):
                return self._implied_retry.reuse_error(name, call)
            self.warn("more-tries", _MORE_TRIES.format(step=quote(name)))
            self._reject_endless_tries(name)
        elif self._implied_retry.begin(name, call):
            self.warn("sleep", _RETRIED_BY_SLEEP.format(step=quote(name)))
            return None
        if (error := self._caught.restore(name, partial(self._restart_for_attribute, name))) is None:
            self._warn_of_rerun(name, "that cannot be restored, such as one whose class is local or was renamed")
        return error

    def _restart_for_attribute(self, name: str, attribute: str) -> NoReturn:
        """Yield and run the step again, because the job needs a part of its error that was not stored."""
        if not self._is_in_body or running.get(None) is not self._run:
            raise AttributeError(f"The attribute {attribute!r} of this error was not stored.")
        if self._record.ending is None:
            self._replay.end_dry_run()
            self._warn_of_rerun(name, f"whose attribute {attribute!r} cannot be restored")
            self._caught.give_up(name)
        self._restart()

    def _warn_of_rerun(self, name: str, problem: str) -> None:
        self.warn(
            "error",
            f"It catches an error {problem}, so the step {quote(name)} runs again each time the job resumes. Catch the "
            "error inside the step, and return a value.",
        )

    def _store_caught_errors(self) -> None:
        """Store new errors before the next step. If that is a fallback, a crash in it must not revive its primary."""
        if self._caught.stored == self._data.errors and not self._is_leaving_failed_step():
            return
        data, session = self._with_caught_errors(self._data), self._context.sessions.existing()
        if session is None or not session.in_transaction() or not transactions.holds_server_state(session):
            self._commit(data)
        elif not self._options.atomic:  # a commit would release the job's locks; an atomic step fails as a whole
            self._record.write(data)

    def _is_leaving_failed_step(self) -> bool:
        latest = self._data.latest_work
        has_failed = bool(latest and self._data.errors.get(latest)) and latest not in self._data.steps
        return has_failed and self._replay.latest_work not in (latest, None)
