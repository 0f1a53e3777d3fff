"""Detects the rows of a `for_each` schedule whose job fails in every run, while other rows may succeed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby, islice

from ...app_state import BoundConnection
from ...driver import KeepsHistory
from ...driver.stop_requests import was_stopped
from ...driver.stored import FailedJob
from ...serializer.codec import InvalidValue, Reference
from ...serializer.decoding import references_in
from ...serializer.index_keys import digests_in_any_scope, row_key
from ...serializer.metadata import tick_of
from ..findings import Finding
from ..jobs.lookup.finder import JobFinder
from ..jobs.scheduled_runs import read_row_failures
from ..schedules import ScheduleStatus
from .failures import IN_A_ROW, name_error
from .snapshot import RowRuns, Snapshot

# How many failed jobs and rows of a schedule are examined, and how many jobs of any name for each row.
_MAX_FAILURES = 200
_MAX_ROWS = 5
_MAX_JOBS = 500


def read_row_runs(bound: BoundConnection, schedules: Sequence[ScheduleStatus]) -> Iterator[RowRuns]:
    """Read the latest runs of the rows that have failed several times, the most recent first."""
    driver = bound.driver
    if not isinstance(driver, KeepsHistory) or not driver.keep_history:
        return
    failures = read_row_failures(bound, [status for status in schedules if not status.is_paused], limit=_MAX_FAILURES)
    finder = JobFinder(bound.state.records, driver, is_brief=True)
    for status in schedules:
        by_row = _group_by_row(bound, failures.get(status.name, ()))
        suspects = [(row, jobs) for row, jobs in by_row.items() if len(jobs) >= IN_A_ROW][:_MAX_ROWS]
        if not suspects or (start := driver.history_start()) is None:
            continue
        for row, jobs in suspects:
            indexed = islice(finder.find_by_digests(digests_in_any_scope(row_key(row))), _MAX_JOBS)
            ended = (info.id for info, _ in indexed if info.name == jobs[0].name and info.has_ended)
            yield RowRuns(status, row, jobs, list(islice(ended, IN_A_ROW)), start)


def check_rows(snapshot: Snapshot, others: Sequence[Finding]) -> list[Finding]:
    """Return an alert for each schedule that has rows whose latest runs have all failed."""
    failing = groupby(filter(_has_failed_in_a_row, snapshot.row_runs), key=lambda runs: runs.schedule.name)
    return [_describe(name, list(rows), others) for name, rows in failing]


def _group_by_row(bound: BoundConnection, failures: Sequence[FailedJob]) -> dict[Reference, list[FailedJob]]:
    by_row = defaultdict(list)
    for job in failures:
        with suppress(InvalidValue):
            rows = list(references_in(dict(bound.state.serializer.open_fields(job.envelope))))
            if rows and not was_stopped(job.error):
                by_row[rows[-1]].append(job)  # the first argument comes last
    return by_row


def _has_failed_in_a_row(runs: RowRuns) -> bool:
    latest = [job for job in runs.failures if job.envelope.id in runs.latest_ids]
    if len(latest) < IN_A_ROW:
        return False
    if latest[-1].failed_at >= runs.history_start:
        return True
    # The history may have dropped a success in between, unless these were consecutive runs of the schedule.
    failed_ticks = {tick.at for job in latest if (tick := tick_of(job.envelope)) is not None}
    return failed_ticks == set([tick.at for tick in runs.schedule.last if tick.job_id][:IN_A_ROW])


def _describe(name: str, rows: Sequence[RowRuns], others: Sequence[Finding]) -> Finding:
    title = f"Schedule {name} has rows that keep failing"
    latest = rows[0].failures[0]
    listed = ", ".join(str(runs.row)[:200] for runs in rows) + (
        " and possibly others" if len(rows) == _MAX_ROWS else ""
    )
    problem = (
        f"{title}: the last {IN_A_ROW} runs for {listed} have failed, most recently with {name_error(latest.error)}."
    )
    advice = f"`flask jobs explain {latest.envelope.id}` shows the error. If the row is at fault, correct it."
    # A row that has been failing for weeks must not turn a later outage of the whole job into a follow-up.
    job_name = latest.name if any(other.job_name == latest.name for other in others) else None
    return Finding("schedule-row", problem, advice, name, title=title, job_name=job_name, cause="failing")
