"""Keeps a job on the path that it took after a step had failed. `caught` remembers the errors themselves."""

from __future__ import annotations

from functools import partial
from typing import Any, NoReturn

from ..control import DiscardJob, FailJob, ReleaseJob, running
from ..serializer.records import RecordData
from ..sessions import transactions
from .checkpoints import Checkpoints
from .replay import quote

_NOT_COMMITTED = (
    "The step {step} returned, but its commit failed, and the job caught that error and went on. The step's effects "
    "outside the database remain. Catch only the errors that the step's function raises."
)

_MORE_TRIES = (
    "It tries the step {step} more often than before. It had already given up on that step, so each extra try raises "
    "the last error without running. Use a fixed number of tries, or retry inside the step."
)

_FEWER_TRIES = (
    "It went on before the try in which its step {step} had succeeded, as when a retry loop is shortened. It restarts, "
    "and an earlier try will return the stored value. Check what it has done outside a step meanwhile."
)


class CheckpointsWithErrors(Checkpoints):
    """Adds the replay of caught errors to the checkpoints of an attempt."""

    # The step that has just returned, if the database then failed to commit it.
    _uncommitted_step: str | None = None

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

    def _allow_retry(self) -> None:
        """Let a job that has caught a failed commit go on, because it is about to try that step again."""
        if self._uncommitted_step is not None:
            self._uncommitted_step = self._checkpoint_error = None

    def _warn_of_uncommitted_step(self) -> None:
        if self._uncommitted_step is not None:
            self.warn("commit", _NOT_COMMITTED.format(step=quote(self._uncommitted_step)))
            self._uncommitted_step = None

    def _find_known_error(self, name: str, call: partial[Any] | None) -> BaseException | None:
        """Return the error that this call raises without running, or None."""
        if not self._caught.has_failed_before(name):
            if not self._had_given_up(name):
                return self._caught.take_error_of_retry(name, call)
            self.warn("more-tries", _MORE_TRIES.format(step=quote(name)))
        elif self._replay.is_due_for_retry(name) and self._caught.begin_retry(name, call):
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
        if self._caught.stored == self._data.errors:
            return
        data, session = self._with_caught_errors(self._data), self._context.sessions.existing()
        if session is None or not session.in_transaction() or not transactions.holds_server_state(session):
            self._commit(data)
        elif not self._options.atomic:  # a commit would release the job's locks; an atomic step fails as a whole
            self._record.write(data)
