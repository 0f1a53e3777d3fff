"""Tells waiting jobs from delayed ones. Stores keep a job in `wait` or `wait_until` as delayed, without an index."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..driver import PORTION, Inspectable
from ..driver.history import current_wait
from ..driver.stored import Sizes, State, StoredJob
from ..operations.jobs.browsing import first_matches, listed_jobs


def listed_state(job: StoredJob) -> State:
    """Return the state under whose tab the job is listed."""
    return State.WAITING if job.state is State.DELAYED and current_wait(job.history) else job.state


def describe_wait(job: StoredJob) -> str:
    """Say what the job waits for. Return an empty string if it is not waiting."""
    if job.state is State.DELAYED:
        return current_wait(job.history)
    if job.state is not State.WAITING:
        return ""
    if (line := job.envelope.line) is not None:
        return f"waiting for lock {line.key}"
    partition = job.envelope.partition
    return "waiting for its turn" if partition is None else f"waiting for its turn in partition {partition.said}"


def format_state_counts(driver: Inspectable, sizes: Sequence[Sizes], *, queue: str | None) -> dict[str, str]:
    """Return the count of each tab. If there are too many delayed jobs to scan, two of the counts are bounds."""

    def row(job: StoredJob) -> dict[str, Any]:
        return {"id": job.envelope.id, "is_match": listed_state(job) is State.WAITING}

    delayed, in_line = sum(size.delayed for size in sizes), sum(size.waiting for size in sizes)
    rows = listed_jobs(driver, queue=queue, state=State.DELAYED, after=None, limit=PORTION, convert=row)
    sleeping = first_matches(rows if delayed else (), limit=PORTION, scan=PORTION)
    at_least, at_most = ("at least ", "at most ") if sleeping.last and sleeping.read != delayed else ("", "")
    return {
        "ready": f"{sum(size.ready for size in sizes):,}",
        "delayed": f"{at_most}{max(delayed - len(sleeping.rows), 0):,}",
        "waiting": f"{at_least}{in_line + len(sleeping.rows):,}",
        "running": f"{sum(size.reserved for size in sizes):,}",
    }
