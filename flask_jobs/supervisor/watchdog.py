"""Decides when a worker process must be killed. Pure functions of what its scoreboard shows."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

from ..scoreboard.layout import TIMER_STOPPED, HeldEntry, JobStage, ThreadView
from ..worker.settings import safety_margin


class KillReason(Enum):
    """Why the supervisor has killed a worker process."""

    TIMEOUT = "a job did not end at its time limit"
    LEASE = "the lease of its job could not be renewed in time"
    HUNG = "code that runs before or after a job did not return in time"
    NOT_READY = "it was not ready in time"
    STOP = "its job did not end in time when it had to stop"
    STOPPED_JOB = "a job did not end when an operator stopped it"


# What code around a job gets beyond a time limit, in seconds: if the code has a limit itself, that one comes first.
_EXTRA_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class HealthRules:
    """Time limits for worker processes, all in seconds.

    `retry_after`: how long a lease lasts. `timeout`: the time limit of jobs that set none; `timeouts` has those of the
    others, by job name; 0 is no limit. `overtime`: what a job gets beyond its time limit before its process is killed.
    `start_timeout`: how long a process may take to be ready.
    """

    retry_after: float
    timeout: float
    timeouts: Mapping[str, float] = field(default_factory=dict)
    overtime: float = 2.0
    start_timeout: float = 300.0

    @property
    def margin(self) -> float:
        """How long before the end of a lease its worker is killed, so that no second attempt overlaps the first."""
        return safety_margin(self.retry_after)

    def limit_around(self, job: HeldEntry | None) -> float:
        """Return how long code around the job may take, such as loading it: longer than any time limit of a job."""
        limits = [self.timeout, self.timeout if job is None else self.timeouts.get(job.name, self.timeout)]
        return max(limits) + _EXTRA_SECONDS if all(limits) else math.inf


@dataclass(frozen=True, slots=True)
class Observation:
    """What the supervisor knows of one worker thread at the instant `now` of the monotonic clock.

    `lease_began`: when the leases of its jobs were last given or renewed. `unchanged_for`: for how many seconds the
    scoreboard has shown the same. `has_lost_lease`: the store has said that the worker no longer holds the current job.
    `is_suspended`: the process was stopped by SIGSTOP.
    """

    view: ThreadView
    now: float
    lease_began: float
    unchanged_for: float = 0.0
    has_lost_lease: bool = False
    is_suspended: bool = False


def reason_to_kill(seen: Observation, rules: HealthRules) -> KillReason | None:
    """Return why the process must be killed for what this thread does, or None if the process may continue."""
    view, now = seen.view, seen.now
    # A worker that is not suspended settles its finished jobs itself, and knows when a settlement comes too late.
    needs_lease = bool(view.unsettled) if seen.is_suspended else view.is_busy and view.current_job is not None
    if needs_lease and (seen.has_lost_lease or now >= seen.lease_began + rules.retry_after - rules.margin):
        return KillReason.LEASE
    if not view.is_busy:
        return None
    if view.running is not None and view.running.limit != TIMER_STOPPED:
        return KillReason.TIMEOUT if _is_past_limit(view, rules, now) else None
    return KillReason.HUNG if seen.unchanged_for >= rules.limit_around(view.current_job) else None


def has_timed_out(view: ThreadView, rules: HealthRules, *, now: float) -> bool:
    """Whether the job of this thread is past its time limit and has not ended."""
    job = view.running_job
    return job is not None and job.stage in (JobStage.ENTERED, JobStage.STARTED) and _is_past_limit(view, rules, now)


def is_running_in_time(view: ThreadView, rules: HealthRules, *, now: float) -> bool:
    """Whether the thread runs a job, or a method such as `failed()`, and is within its time limit."""
    has_timer = view.running is not None and view.running.limit != TIMER_STOPPED
    return view.is_busy and has_timer and not _is_past_limit(view, rules, now)


def _is_past_limit(view: ThreadView, rules: HealthRules, now: float) -> bool:
    running = view.running
    return running is not None and running.limit > 0 and now >= running.began + running.limit + rules.overtime
