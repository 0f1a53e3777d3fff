"""When a worker process must be killed."""

from __future__ import annotations

import pytest

from flask_jobs.scoreboard.layout import TIMER_STOPPED, JobStage, ThreadView
from flask_jobs.supervisor.watchdog import HealthRules, KillReason, Observation, has_timed_out, reason_to_kill

from .views import running, view

RULES = HealthRules(retry_after=90.0, timeout=60.0)


def judge(
    thread: ThreadView,
    *,
    rules: HealthRules = RULES,
    now: float = 101.0,
    lease_began: float = 100.0,
    unchanged_for: float = 0.0,
    has_lost_lease: bool = False,
    is_suspended: bool = False,
) -> KillReason | None:
    return reason_to_kill(Observation(thread, now, lease_began, unchanged_for, has_lost_lease, is_suspended), rules)


@pytest.mark.parametrize(
    ("retry_after", "margin"), [(1.0, 0.3), (3.0, 0.3), (10.0, 1.0), (20.0, 2.0), (90.0, 2.0), (3_600.0, 2.0)]
)
def test_a_worker_is_ended_a_tenth_of_its_lease_before_its_end_within_bounds(retry_after: float, margin: float) -> None:
    rules = HealthRules(retry_after=retry_after, timeout=0.0)
    ends = 100.0 + retry_after - margin

    assert rules.margin == pytest.approx(margin)
    assert judge(view(JobStage.STARTED), rules=rules, now=ends - 0.01) is None
    assert judge(view(JobStage.STARTED), rules=rules, now=ends + 0.01) is KillReason.LEASE


@pytest.mark.parametrize("state", [JobStage.ENTERED, JobStage.STARTED])
def test_a_worker_whose_lease_was_lost_is_ended_at_once(state: JobStage) -> None:
    assert judge(view(state), has_lost_lease=True) is KillReason.LEASE


@pytest.mark.parametrize("state", [JobStage.HELD, JobStage.DONE, JobStage.SKIPPED, JobStage.SETTLED])
def test_a_lease_that_nothing_runs_on_ends_no_worker(state: JobStage) -> None:
    assert judge(view(state), now=1_000.0, has_lost_lease=True) is None


@pytest.mark.parametrize("state", [JobStage.HELD, JobStage.DONE, JobStage.SKIPPED])
def test_a_stopped_worker_is_ended_also_for_what_it_has_finished_or_not_begun(state: JobStage) -> None:
    assert judge(view(state), now=187.9, is_suspended=True) is None
    assert judge(view(state, is_busy=False), now=188.0, is_suspended=True) is KillReason.LEASE
    assert judge(view(JobStage.SETTLED), now=1_000.0, is_suspended=True) is None


def test_an_idle_thread_ends_no_worker_however_long_it_says_the_same() -> None:
    idle = view(JobStage.STARTED, running=running(1.0), is_busy=False)

    assert judge(idle, now=1_000.0, unchanged_for=1_000.0, has_lost_lease=True) is None


def test_a_job_has_two_seconds_beyond_its_limit() -> None:
    thread = view(JobStage.STARTED, running=running(10.0))

    assert judge(thread, now=111.9) is None
    assert judge(thread, now=112.0) is KillReason.TIMEOUT


def test_a_job_without_a_limit_runs_as_long_as_its_lease_is_renewed() -> None:
    thread = view(JobStage.STARTED, running=running(0.0))

    assert judge(thread, now=100_000.0, lease_began=99_990.0, unchanged_for=99_000.0) is None


def test_a_job_within_its_limit_may_be_silent_for_longer_than_the_code_around_it() -> None:
    thread = view(JobStage.STARTED, running=running(600.0))

    assert judge(thread, now=500.0, lease_began=490.0, unchanged_for=400.0) is None


def test_the_code_around_a_job_has_the_patience_of_the_worker() -> None:
    thread = view(JobStage.DONE, running=running(TIMER_STOPPED))

    assert judge(thread, unchanged_for=64.9) is None
    assert judge(thread, unchanged_for=65.0) is KillReason.HUNG
    assert judge(thread, rules=HealthRules(retry_after=90.0, timeout=0.0), unchanged_for=1_000.0) is None


@pytest.mark.parametrize(("timeout", "patience"), [(600.0, 605.0), (5.0, 65.0), (0.0, float("inf"))])
def test_the_loading_of_a_job_may_take_as_long_as_the_job_itself(timeout: float, patience: float) -> None:
    rules = HealthRules(retry_after=90.0, timeout=60.0, timeouts={"shop.greet": timeout})

    assert judge(view(JobStage.ENTERED), rules=rules, unchanged_for=min(1e9, patience - 0.1)) is None
    assert (
        patience == float("inf")
        or judge(view(JobStage.ENTERED), rules=rules, unchanged_for=patience) is KillReason.HUNG
    )


def test_a_lost_lease_comes_before_a_time_limit() -> None:
    thread = view(JobStage.STARTED, running=running(10.0))

    assert judge(thread, now=1_000.0) is KillReason.LEASE


def test_only_what_is_entered_and_past_its_limit_has_timed_out() -> None:
    late = running(10.0)

    assert has_timed_out(view(JobStage.STARTED, running=late), RULES, now=112.0)
    assert has_timed_out(view(JobStage.ENTERED, running=late), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=late), RULES, now=111.0)
    assert not has_timed_out(view(JobStage.DONE, running=late), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=running(0.0)), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=running(TIMER_STOPPED)), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=running(10.0, position=1)), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED), RULES, now=112.0)
