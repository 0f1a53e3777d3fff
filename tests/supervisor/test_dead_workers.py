"""The outcomes assigned to the jobs of a dead worker."""

from __future__ import annotations

import pytest

from flask_jobs.control import JobTimeout
from flask_jobs.errors import WorkerDied
from flask_jobs.execution.outcome import Died, Done, Interrupted, Outcome, Skipped, TimedOut
from flask_jobs.scoreboard.layout import JobStage, ThreadView
from flask_jobs.supervisor.rescuer import DeadWorker

from .views import running, view


def dead_worker(*threads: ThreadView, was_killed: bool = False, timed_out: tuple[int, ...] = ()) -> DeadWorker:
    return DeadWorker(
        threads=threads,
        cause="was ended by signal 9 (SIGKILL)",
        was_killed=was_killed,
        timed_out=frozenset(timed_out),
        died_at=130.0,
    )


def outcome_of(thread: ThreadView, *, was_killed: bool = False, timed_out: tuple[int, ...] = ()) -> Outcome | None:
    return dead_worker(thread, was_killed=was_killed, timed_out=timed_out).outcome_of(thread, thread.held[0])


@pytest.mark.parametrize("was_killed", [False, True])
def test_unstarted_job_has_no_outcome(was_killed: bool) -> None:
    assert outcome_of(view(JobStage.HELD), was_killed=was_killed) is None


@pytest.mark.parametrize("was_killed", [False, True])
@pytest.mark.parametrize("timed_out", [(), (0,)])
@pytest.mark.parametrize(("state", "kind"), [(JobStage.DONE, Done), (JobStage.SKIPPED, Skipped)])
def test_finished_job_keeps_its_outcome_however_the_worker_died(
    state: JobStage, kind: type[Outcome], was_killed: bool, timed_out: tuple[int, ...]
) -> None:
    assert isinstance(outcome_of(view(state), was_killed=was_killed, timed_out=timed_out), kind)


def test_the_outcome_of_a_running_job_says_how_its_worker_died() -> None:
    outcome = outcome_of(view(JobStage.STARTED))

    assert isinstance(outcome, Died)
    assert isinstance(outcome.error, WorkerDied)
    assert "was ended by signal 9 (SIGKILL)" in str(outcome.error)


def test_job_is_interrupted_if_its_worker_died_before_calling_handle() -> None:
    outcome = outcome_of(view(JobStage.ENTERED))

    assert isinstance(outcome, Interrupted)
    assert "was ended by signal 9 (SIGKILL)" in outcome.reason


@pytest.mark.parametrize("state", [JobStage.ENTERED, JobStage.STARTED])
def test_a_job_counts_as_interrupted_if_its_worker_is_killed_for_an_unrelated_reason(state: JobStage) -> None:
    assert isinstance(outcome_of(view(state), was_killed=True), Interrupted)


@pytest.mark.parametrize("state", [JobStage.ENTERED, JobStage.STARTED])
def test_a_job_killed_for_exceeding_its_time_limit_counts_as_timed_out(state: JobStage) -> None:
    outcome = outcome_of(view(state, running=running(1.5)), was_killed=True, timed_out=(0,))

    assert isinstance(outcome, TimedOut)
    assert outcome.limit == 1.5
    assert isinstance(outcome.error, JobTimeout)
    assert "1.5 s" in str(outcome.error)


def test_a_dead_worker_counts_as_holding_jobs_if_it_has_unsettled_jobs_or_a_pending_pop() -> None:
    assert dead_worker(view(JobStage.SETTLED, JobStage.SETTLED), view()).held_nothing
    assert not dead_worker(view(JobStage.SETTLED, JobStage.HELD)).held_nothing
    assert not dead_worker(view(JobStage.SETTLED), view(JobStage.DONE)).held_nothing
    assert not dead_worker(view(pending_token="another token")).held_nothing
