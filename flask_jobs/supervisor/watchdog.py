"""Pure functions that decide from a worker's scoreboard whether its process must be killed."""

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


# Extra seconds for the code that runs before and after a job, so that its own timeouts expire first.
_EXTRA_SECONDS = 5.0


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class HealthRules:
    """Time limits for worker processes, all in seconds.

    `retry_after` is the lease duration. `timeout` is the default job time limit, which `timeouts` overrides by job
    name. 0 means no limit. `overtime` is how long a job may exceed its limit before its process is killed.
    `start_timeout` is how long a process may take to become ready.
    """

    retry_after: float
    timeout: float
    timeouts: Mapping[str, float] = field(default_factory=dict)
    overtime: float = 2.0
    start_timeout: float = 300.0

    @property
    def margin(self) -> float:
        """The safety margin between killing a worker and its lease expiring, so that attempts never overlap."""
        return safety_margin(self.retry_after)

    def limit_around(self, job: HeldEntry | None) -> float:
        """Return the time limit for setup and cleanup, such as loading the job. It exceeds the job's own limit."""
        limits = [self.timeout, self.timeout if job is None else self.timeouts.get(job.name, self.timeout)]
        return max(limits) + _EXTRA_SECONDS if all(limits) else math.inf


def reason_to_kill(
    view: ThreadView,
    rules: HealthRules,
    *,
    now: float,
    lease_began: float,
    unchanged_for: float,
    has_lost_lease: bool,
    is_suspended: bool,
) -> KillReason | None:
    """Return the reason to kill this thread's process, or None if the thread is healthy at monotonic time `now`.

    `lease_began` is when its leases were last granted or renewed. `unchanged_for` is the age of its scoreboard entry in
    seconds. `has_lost_lease` means that the store reported the current job as no longer held by the worker.
    `is_suspended` means that the process was stopped by SIGSTOP.
    """
    # Finished jobs need a lease only if the worker is suspended. Otherwise it settles them and detects expiry itself.
    needs_lease = bool(view.unsettled) if is_suspended else view.is_busy and view.current_job is not None
    if needs_lease and (has_lost_lease or now >= lease_began + rules.retry_after - rules.margin):
        return KillReason.LEASE
    if not view.is_busy:
        return None
    if view.running is not None and view.running.limit != TIMER_STOPPED:
        return KillReason.TIMEOUT if _is_past_limit(view, rules, now) else None
    return KillReason.HUNG if unchanged_for >= rules.limit_around(view.current_job) else None


def has_timed_out(view: ThreadView, rules: HealthRules, *, now: float) -> bool:
    """Whether this thread's job is still running past its time limit."""
    job = view.running_job
    return job is not None and job.stage in (JobStage.ENTERED, JobStage.STARTED) and _is_past_limit(view, rules, now)


def is_running_in_time(view: ThreadView, rules: HealthRules, *, now: float) -> bool:
    """Whether the thread is running a job or a hook such as `failed()` within its time limit."""
    has_timer = view.running is not None and view.running.limit != TIMER_STOPPED
    return view.is_busy and has_timer and not _is_past_limit(view, rules, now)


def _is_past_limit(view: ThreadView, rules: HealthRules, now: float) -> bool:
    running = view.running
    return running is not None and running.limit > 0 and now >= running.began + running.limit + rules.overtime
