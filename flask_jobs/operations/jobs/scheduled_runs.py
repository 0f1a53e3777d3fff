"""The outcomes of the recent runs of schedules."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ...app_state import BoundConnection
from ...driver import Inspectable
from ...scheduling.state import Tick, TickResult
from ..notes.kinds import FAILED_RUNS, NoteStore
from ..schedules import ScheduleStatus
from .lookup.finder import JobFinder
from .lookup.infos import name_status

_WITHOUT_JOB = {
    TickResult.PAUSED: "paused",
    TickResult.MISSED: "missed",
    TickResult.DROPPED: "dropped, because another job held its unique key",
}

_LABELS = {"waiting": "queued", "forgotten": "deleted"}


class RunOutcome(NamedTuple):
    """What became of a run. `state` is for JSON, where any job that has left the store has "ended"."""

    state: str
    label: str


def read_outcomes(
    bound: BoundConnection, statuses: Sequence[ScheduleStatus], *, last: int
) -> Mapping[Tick, RunOutcome]:
    """Describe the outcomes of recent ticks. `last` is the number of ticks to include per schedule."""
    ticks = [tick for status in statuses for tick in status.last[:last]]
    by_id = _read_jobs(bound, {tick.job_id for tick in ticks if tick.job_id and tick.result not in _WITHOUT_JOB})
    outcomes = {}
    for tick in ticks:
        default = _WITHOUT_JOB.get(tick.result, "ended")
        known = None if tick.result in _WITHOUT_JOB else by_id.get(tick.job_id or "")
        outcomes[tick] = known or RunOutcome(default, default)
    return outcomes


def _read_jobs(bound: BoundConnection, job_ids: Collection[str]) -> Mapping[str, RunOutcome]:
    driver = bound.driver
    if not job_ids or not isinstance(driver, Inspectable):
        return dict.fromkeys(job_ids, RunOutcome("dispatched", "dispatched"))
    failed_runs = NoteStore(driver).newest(FAILED_RUNS, limit=FAILED_RUNS.keep)
    outcomes = {note.key: RunOutcome("failed", "failed") for note in failed_runs}
    for job_id, (info, job) in JobFinder(bound.state.records, driver, is_brief=True).find_many(job_ids).items():
        status = name_status(info) if info.id == job_id else "failed"
        state = status if info.id == job_id and job is not None else "ended"
        outcomes.setdefault(job_id, RunOutcome(state, _LABELS.get(status, status)))
    return outcomes
