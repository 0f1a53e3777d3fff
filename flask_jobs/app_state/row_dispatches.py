"""How many jobs each run of a schedule with `for_each` has dispatched.

Each run has its own note, because workers may dispatch several runs concurrently. Each schedule has its own kind of
note, so that a frequent schedule does not displace the runs of a rare one.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, fields, replace

from ..dispatch.results import Dispatched
from ..driver import Driver, KeepsNotes
from ..driver.notes import Note
from ..scheduling.state import KEPT_TICKS
from ..serializer.codec import READ_ERRORS

_LIFETIME = 400 * 86_400.0


@dataclass(frozen=True, slots=True)
class RowDispatch:
    """A run, in which the job `job_id` has dispatched `jobs` jobs for the ticks after `since`, up to `until`.

    Without `since`, every row was due at `until`. `page` identifies the latest page of rows, and `page_jobs` is its
    share of `jobs`.
    """

    since: int | None
    until: int
    job_id: str
    jobs: int = 0
    page: str = ""
    page_jobs: int = 0

    def covers(self, tick: int) -> bool:
        """Whether this run was responsible for a row's tick."""
        return tick == self.until if self.since is None else self.since < tick <= self.until

    def with_page(self, results: Sequence[Dispatched]) -> RowDispatch:
        """Return a copy that counts these jobs, except duplicates. A page repeated after a crash counts once."""
        page = results[0].id
        earlier = self.jobs - self.page_jobs if page == self.page else self.jobs
        count = sum(map(bool, results))
        return replace(self, jobs=earlier + count, page=page, page_jobs=count)


def resume_dispatch(driver: Driver, schedule: str, run: RowDispatch) -> RowDispatch:
    """Return the run with the count of its earlier attempts."""
    note = driver.find_note(_kind(schedule), _key(run)) if isinstance(driver, KeepsNotes) else None
    stored = None if note is None else _parse(note.text)
    return run if stored is None else replace(stored, job_id=run.job_id)


def write_dispatch(driver: Driver, schedule: str, run: RowDispatch) -> None:
    """Record the run, unless it has dispatched nothing."""
    if run.jobs and isinstance(driver, KeepsNotes):
        driver.write_notes([Note(_kind(schedule), _key(run), json.dumps(asdict(run)), _LIFETIME)], keep=KEPT_TICKS)


def read_dispatches(driver: Driver, schedules: Collection[str]) -> dict[str, list[RowDispatch]]:
    """Return the recorded runs of these schedules, by name."""
    if not schedules or not isinstance(driver, KeepsNotes):
        return {}
    notes = driver.newest_notes({_kind(name): KEPT_TICKS for name in schedules})
    return {name: [run for note in notes.get(_kind(name), ()) if (run := _parse(note.text))] for name in schedules}


def _kind(schedule: str) -> str:
    return f"row-runs-{hashlib.sha256(schedule.encode()).hexdigest()[:16]}"


def _key(run: RowDispatch) -> str:
    return f"{run.until}-{run.since or 'all'}"


def _parse(text: str) -> RowDispatch | None:
    try:
        parts = json.loads(text)
        return RowDispatch(**{field.name: parts[field.name] for field in fields(RowDispatch)})
    except READ_ERRORS:  # written by another release
        return None
