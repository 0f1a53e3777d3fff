"""Detects anomalies: new failures, failure spikes and unusually long jobs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from ...driver.causes import place_of
from ...driver.stop_requests import was_stopped
from ...driver.stored import FailureCause
from ...execution.attempt_log import DONE
from ..findings import Finding
from ..formatting import duration
from ..notes.heartbeats import DATABASE_LOCK_ADVICE, LONG_RUN, SupervisorReport
from ..notes.stats import HOUR, MINUTE, Stats, sum_stats
from .failures import IN_A_ROW, advise_on_circuit, is_deliberate, key_of_error, name_error
from .snapshot import RECENT, Snapshot

MANY_FAILURES, TIMES_USUAL = 10, 5
"""A spike needs at least `MANY_FAILURES` failures in ten minutes, and `TIMES_USUAL` times the usual number."""

TIMES_P95 = 10
"""A job is unusually long once it exceeds both `LONG_RUN` and this multiple of its p95 run time."""

PROGRESS_WITHIN = 5 * MINUTE
"""A job that has reported progress or stored a checkpoint within this many seconds is never unusually long."""

# The minimum sample size for a job's p95.
_MIN_RUNS = 20

_DAY = 24 * HOUR


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Baseline:
    """Failure counts by cause for the last day (`failures`) and the last ten minutes (`recent`).

    `runs_p95` maps job names to p95 run times in seconds. `known_before` holds the causes seen before the last deploy.
    """

    failures: Mapping[str, int] = field(default_factory=dict)
    recent: Mapping[str, int] = field(default_factory=dict)
    runs_p95: Mapping[str, float] = field(default_factory=dict)
    known_before: frozenset[str] = frozenset()


def check_anomalies(snapshot: Snapshot) -> list[Finding]:
    """Compare the `RECENT` window with the last day."""
    now = snapshot.now
    deployed = snapshot.deployed_ago
    minutes = snapshot.recent
    causes = snapshot.causes
    deployed_at = None if deployed is None else now - deployed
    baseline = compute_baseline(snapshot.hours, sum_stats(minutes.values()), deployed_at=deployed_at)
    recovered = {cause.key for cause in causes if _has_succeeded_since(cause, minutes)}
    failures = [
        replace(finding, has_recovered=finding.subject in recovered)
        for finding in check_failures(causes, baseline, deployed=deployed, now=now)
    ]
    return [*failures, *check_runs(snapshot.supervisors, baseline, snapshot.overruns)]


def _has_succeeded_since(cause: FailureCause, minutes: Mapping[float, Stats]) -> bool:
    later = (stats for begins, stats in minutes.items() if begins > cause.last_at)
    return any(stats.total(name=cause.name).outcomes[DONE] for stats in later)


def compute_baseline(hours: Mapping[float, Stats], recent: Stats, *, deployed_at: float | None) -> Baseline:
    """Compute the baseline from hourly and recent statistics."""
    day = sum_stats(hours.values())
    before = Counter[str]()
    for begins, stats in hours.items():
        if deployed_at is not None and begins + HOUR <= deployed_at:
            before.update(stats.causes)
    runs_p95 = {}
    for name in {name for _, name, _ in day}:
        runs = day.total(name=name).runs
        if runs.total >= _MIN_RUNS and (p95 := runs.quantile(0.95)) is not None:
            runs_p95[name] = p95
    return Baseline(day.causes, recent.causes, runs_p95, frozenset(before))


def check_failures(
    causes: Sequence[FailureCause], baseline: Baseline, *, deployed: float | None, now: float
) -> Iterator[Finding]:
    """Yield alerts for failure spikes and new failures, most frequent first. `deployed` is the last deploy's age."""
    for cause in sorted(causes, key=lambda cause: -baseline.recent.get(cause.key, 0)):
        if was_stopped(cause.error) or (is_deliberate(cause.error) and cause.count < IN_A_ROW):
            continue
        recent = baseline.recent.get(cause.key, 0)
        # Exclude the recent window, which the day's count includes.
        usual = max(0, baseline.failures.get(cause.key, 0) - recent) * RECENT / (_DAY - RECENT)
        is_new = deployed is not None and cause.first_at >= now - deployed and cause.key not in baseline.known_before
        if recent and is_new:
            times = "once" if cause.count == 1 else f"{cause.count:,} times"
            yield _failure("new-failure", cause, f"{times} in the {duration(deployed or 0.0)} since the last deploy")
        elif recent >= MANY_FAILURES and recent >= TIMES_USUAL * usual:
            yield _failure("rising-failure", cause, f"{recent:,} times in the last ten minutes")


def has_long_runs(supervisors: Sequence[SupervisorReport]) -> bool:
    """Whether any job has run for long enough that `check_runs` could report it."""
    return any(job.seconds + report.seconds_ago >= LONG_RUN for report in supervisors for job in report.jobs)


def check_runs(
    supervisors: Sequence[SupervisorReport], baseline: Baseline, overruns: Mapping[str, float]
) -> Iterator[Finding]:
    """Yield alerts for unusually long jobs, longest first.

    `overruns` has, by job name, the run time in seconds beyond which a scheduled job is overrunning its later runs.
    """
    live = [report for report in supervisors if not report.is_silent]
    running = [(job.seconds + report.seconds_ago, job, report.host) for report in live for job in report.jobs]
    for seconds, job, host in sorted(running, key=lambda each: -each[0]):
        if job.progressed_ago is not None and job.progressed_ago <= PROGRESS_WITHIN:
            continue
        usual = baseline.runs_p95.get(job.name)
        if usual is not None and seconds > max(LONG_RUN, TIMES_P95 * usual):
            why = f"its p95 run time is at most {duration(max(usual, 1.0))}"
        elif not job.limit and seconds > max(LONG_RUN, overruns.get(job.name, seconds)):
            why = "it has no timeout, and its schedule has fallen due again"
        else:
            continue
        title = f"{job.name} is unusually slow"
        problem = f"{title}: it has been running for {duration(seconds)} on {host} (job {job.id}); {why}."
        advice = f"Stop it with `flask jobs stop {job.id}`."
        if job.waits_for_database_lock:
            problem = f"{problem} It is {job.lock_wait}."
            advice = DATABASE_LOCK_ADVICE
        elif job.progressed_ago is not None:
            problem += f" It has made no progress for {duration(job.progressed_ago)}."
        yield Finding("long-job", problem, advice, job.id, title=title)


def _failure(kind: str, cause: FailureCause, frequency: str) -> Finding:
    place = place_of(cause.error)
    error = f"{name_error(cause.error)}{f' in {place}' if place else ''}"
    advice = (
        f"List the jobs with `flask jobs failed --cause {cause.key}`, and retry them with `flask jobs retry --cause "
        f"{cause.key}` once the cause is fixed."
    )
    title = f"New failure in {cause.name}" if kind == "new-failure" else f"Failure spike in {cause.name}"
    problem = f"{title}: it has failed {frequency} with {error}."
    return Finding(
        kind,
        problem,
        advise_on_circuit(cause.error, advice),
        cause.key,
        title=title,
        affected=cause.count,
        job_name=cause.name,
        error_key=key_of_error(cause.error),
    )
