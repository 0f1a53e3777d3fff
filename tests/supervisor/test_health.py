"""When a worker process must be killed."""

from __future__ import annotations

import pytest

from flask_jobs.scoreboard.layout import TIMER_STOPPED, JobStage, ThreadView
from flask_jobs.supervisor.watchdog import HealthRules, KillReason, has_timed_out, reason_to_kill

from .views import running, view

RULES = HealthRules(retry_after=90.0, timeout=60.0)


def kill_reason(
    thread: ThreadView,
    *,
    rules: HealthRules = RULES,
    now: float = 101.0,
    lease_began: float = 100.0,
    unchanged_for: float = 0.0,
    has_lost_lease: bool = False,
    is_suspended: bool = False,
) -> KillReason | None:
    return reason_to_kill(
        thread,
        rules,
        now=now,
        lease_began=lease_began,
        unchanged_for=unchanged_for,
        has_lost_lease=has_lost_lease,
        is_suspended=is_suspended,
    )


@pytest.mark.parametrize(
    ("retry_after", "margin"), [(1.0, 0.3), (3.0, 0.3), (10.0, 1.0), (20.0, 2.0), (90.0, 2.0), (3_600.0, 2.0)]
)
def test_a_worker_is_killed_shortly_before_its_lease_expires(retry_after: float, margin: float) -> None:
    rules = HealthRules(retry_after=retry_after, timeout=0.0)
    kill_at = 100.0 + retry_after - margin

    assert rules.margin == pytest.approx(margin)
    assert kill_reason(view(JobStage.STARTED), rules=rules, now=kill_at - 0.01) is None
    assert kill_reason(view(JobStage.STARTED), rules=rules, now=kill_at + 0.01) is KillReason.LEASE


@pytest.mark.parametrize("state", [JobStage.ENTERED, JobStage.STARTED])
def test_worker_that_lost_its_lease_is_killed_immediately(state: JobStage) -> None:
    assert kill_reason(view(state), has_lost_lease=True) is KillReason.LEASE


@pytest.mark.parametrize("state", [JobStage.HELD, JobStage.DONE, JobStage.SKIPPED, JobStage.SETTLED])
def test_a_worker_is_not_killed_for_losing_the_lease_of_a_job_that_is_not_running(state: JobStage) -> None:
    assert kill_reason(view(state), now=1_000.0, has_lost_lease=True) is None


@pytest.mark.parametrize("state", [JobStage.HELD, JobStage.DONE, JobStage.SKIPPED])
def test_a_suspended_worker_with_any_unsettled_job_is_killed_before_its_lease_expires(state: JobStage) -> None:
    assert kill_reason(view(state), now=187.9, is_suspended=True) is None
    assert kill_reason(view(state, is_busy=False), now=188.0, is_suspended=True) is KillReason.LEASE
    assert kill_reason(view(JobStage.SETTLED), now=1_000.0, is_suspended=True) is None


def test_idle_thread_is_never_considered_hung() -> None:
    idle = view(JobStage.STARTED, running=running(1.0), is_busy=False)

    assert kill_reason(idle, now=1_000.0, unchanged_for=1_000.0, has_lost_lease=True) is None


def test_a_job_gets_two_seconds_of_grace_after_its_time_limit() -> None:
    thread = view(JobStage.STARTED, running=running(10.0))

    assert kill_reason(thread, now=111.9) is None
    assert kill_reason(thread, now=112.0) is KillReason.TIMEOUT


def test_a_job_without_a_time_limit_runs_as_long_as_its_lease_is_renewed() -> None:
    thread = view(JobStage.STARTED, running=running(0.0))

    assert kill_reason(thread, now=100_000.0, lease_began=99_990.0, unchanged_for=99_000.0) is None


def test_a_job_within_its_time_limit_is_not_considered_hung() -> None:
    thread = view(JobStage.STARTED, running=running(600.0))

    assert kill_reason(thread, now=500.0, lease_began=490.0, unchanged_for=400.0) is None


def test_the_worker_timeout_applies_to_code_that_runs_outside_handle() -> None:
    thread = view(JobStage.DONE, running=running(TIMER_STOPPED))

    assert kill_reason(thread, unchanged_for=64.9) is None
    assert kill_reason(thread, unchanged_for=65.0) is KillReason.HUNG
    assert kill_reason(thread, rules=HealthRules(retry_after=90.0, timeout=0.0), unchanged_for=1_000.0) is None


@pytest.mark.parametrize(("timeout", "hung_after"), [(600.0, 605.0), (5.0, 65.0), (0.0, float("inf"))])
def test_loading_a_job_may_take_as_long_as_its_timeout(timeout: float, hung_after: float) -> None:
    rules = HealthRules(retry_after=90.0, timeout=60.0, timeouts={"shop.greet": timeout})

    assert kill_reason(view(JobStage.ENTERED), rules=rules, unchanged_for=min(1e9, hung_after - 0.1)) is None
    assert (
        hung_after == float("inf")
        or kill_reason(view(JobStage.ENTERED), rules=rules, unchanged_for=hung_after) is KillReason.HUNG
    )


def test_expired_lease_takes_precedence_over_a_timeout() -> None:
    thread = view(JobStage.STARTED, running=running(10.0))

    assert kill_reason(thread, now=1_000.0) is KillReason.LEASE


def test_only_an_active_job_past_its_time_limit_counts_as_timed_out() -> None:
    late = running(10.0)

    assert has_timed_out(view(JobStage.STARTED, running=late), RULES, now=112.0)
    assert has_timed_out(view(JobStage.ENTERED, running=late), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=late), RULES, now=111.0)
    assert not has_timed_out(view(JobStage.DONE, running=late), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=running(0.0)), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=running(TIMER_STOPPED)), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED, running=running(10.0, position=1)), RULES, now=112.0)
    assert not has_timed_out(view(JobStage.STARTED), RULES, now=112.0)
