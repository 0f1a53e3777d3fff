"""The outcomes of the recent runs of schedules."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ...app_state import BoundConnection
from ...driver import PORTION, Inspectable
from ...driver.stored import FailedJob
from ...execution.attempt_log import DONE, FAILED
from ...scheduling.state import Tick, TickResult
from ...serializer.metadata import tick_of
from ..formatting import format_job_count
from ..notes.kinds import FAILED_RUNS, NoteAccess
from ..notes.stats import HOUR, read_stats, sum_stats
from ..schedules import ScheduleStatus
from .browsing import read_failures_by_name
from .lookup.finder import JobFinder
from .lookup.infos import name_status

_WITHOUT_JOB = {
    TickResult.PAUSED: "paused",
    TickResult.MISSED: "missed",
    TickResult.DROPPED: "dropped, because another job held its unique key",
}

_LABELS = {"waiting": "queued", "forgotten": "deleted"}


class RunOutcome(NamedTuple):
    """What became of a run. `state` is for JSON, where any job that has left the store has "ended".

    `rows` says how many rows of a `for_each` schedule have failed, and `jobs` how many jobs the run dispatched.
    """

    state: str
    label: str
    rows: str = ""
    jobs: int | None = None

    @property
    def dispatched(self) -> str:
        """The number of dispatched jobs in words, or an empty string if it is unknown."""
        return "" if self.jobs is None else format_job_count(self.jobs)

    def __str__(self) -> str:
        text = f"{self.label} {self.rows}".rstrip()
        if self.jobs is None:
            return text
        return f"{text} {self.dispatched}" if self.label == "dispatched" else f"{text} ({self.dispatched} dispatched)"


def read_outcomes(
    bound: BoundConnection, statuses: Sequence[ScheduleStatus], *, last: int
) -> Mapping[Tick, RunOutcome]:
    """Describe the outcomes of recent ticks. `last` is the number of ticks and runs to include per schedule."""
    recent = {status.name: {*status.last[:last], *status.runs[:last]} for status in statuses}
    ticks = [tick for of_schedule in recent.values() for tick in of_schedule]
    by_id = _read_jobs(bound, {tick.job_id for tick in ticks if tick.job_id and tick.result not in _WITHOUT_JOB})
    outcomes = {}
    for tick in ticks:
        default = _WITHOUT_JOB.get(tick.result, "ended")
        known = None if tick.result in _WITHOUT_JOB else by_id.get(tick.job_id or "")
        outcomes[tick] = known or RunOutcome(default, default)
    failures = read_row_failures(bound, statuses, limit=PORTION)
    for status in statuses:
        for tick in recent[status.name] if status.name in failures else ():
            outcomes[tick] = _with_rows(outcomes[tick], status, tick=tick, failures=failures[status.name])
    return outcomes


def list_open_checks(status: ScheduleStatus, outcomes: Mapping[Tick, RunOutcome], *, last: int) -> list[Tick]:
    """Return the recent checks for due rows that have not finished or have failed, unless they are listed as runs."""
    checks = (tick for tick in status.last[:last] if tick.job_id and tick not in status.runs)
    return [tick for tick in checks if outcomes[tick].label not in ("dispatched", "ended")]


def read_row_failures(
    bound: BoundConnection, statuses: Sequence[ScheduleStatus], *, limit: int
) -> dict[str, list[FailedJob]]:
    """Return the newest failed jobs of each `for_each` schedule, by the schedule's name."""
    names = _name_row_jobs(bound, statuses)
    failures = read_failures_by_name(bound.driver, sorted(set(names.values())), limit=limit)
    return {
        schedule: [
            job for job in failures.get(name, ()) if (tick := tick_of(job.envelope)) and tick.schedule == schedule
        ]
        for schedule, name in names.items()
    }


def summarize_row_jobs(bound: BoundConnection, statuses: Sequence[ScheduleStatus]) -> dict[str, str]:
    """Describe how the jobs of each `for_each` schedule have ended in the last day. They are counted by job name."""
    if not (names := _name_row_jobs(bound, statuses)):
        return {}
    day = sum_stats(read_stats(bound.driver, since=statuses[0].now - 24 * HOUR, span=HOUR).values())
    totals = {schedule: day.total(name=name).outcomes for schedule, name in names.items()}
    return {
        schedule: f"{counts[DONE]:,} succeeded and {counts[FAILED]:,} failed in the last day"
        for schedule, counts in totals.items()
        if counts[DONE] or counts[FAILED]
    }


def _name_row_jobs(bound: BoundConnection, statuses: Sequence[ScheduleStatus]) -> dict[str, str]:
    schedules = [status.schedule for status in statuses if status.schedule is not None and status.last]
    return {schedule.name: bound.state.registry.name_of(schedule.job_class) for schedule in schedules if schedule.rows}


def _with_rows(outcome: RunOutcome, status: ScheduleStatus, *, tick: Tick, failures: Sequence[FailedJob]) -> RunOutcome:
    """Describe a run by its rows. The run's own job only dispatches theirs."""
    if (run := status.dispatches.get(tick)) is not None:
        outcome = outcome._replace(jobs=run.jobs)
    if outcome.state != "ended":
        return outcome
    if count := sum(1 for job in failures if (own := tick_of(job.envelope)) and _find_run(status, own.at) == tick.at):
        rows = "1 row" if count == 1 else f"{count:,} rows"
        return outcome._replace(
            label="failed", rows=f"for at least {rows}" if len(failures) == PORTION else f"for {rows}"
        )
    has_dispatched = outcome.label == "succeeded" or (outcome.label == "ended" and run is not None)
    return outcome._replace(label="dispatched") if has_dispatched else outcome


def _find_run(status: ScheduleStatus, row_tick: int) -> int:
    """Return the time of the run that dispatched the job of a row's tick. After downtime, it is later than the tick."""
    return min((run.until for run in status.dispatches.values() if run.covers(row_tick)), default=row_tick)


def _read_jobs(bound: BoundConnection, job_ids: Collection[str]) -> Mapping[str, RunOutcome]:
    driver = bound.driver
    if not job_ids or not isinstance(driver, Inspectable):
        return dict.fromkeys(job_ids, RunOutcome("dispatched", "dispatched"))
    failed_runs = NoteAccess(driver).newest(FAILED_RUNS, limit=FAILED_RUNS.keep)
    outcomes = {note.key: RunOutcome("failed", "failed") for note in failed_runs}
    for job_id, (info, job) in JobFinder(bound.state.records, driver, is_brief=True).find_in_bulk(job_ids).items():
        status = name_status(info) if info.id == job_id else "failed"
        state = status if info.id == job_id and job is not None else "ended"
        outcomes.setdefault(job_id, RunOutcome(state, _LABELS.get(status, status)))
    return outcomes
