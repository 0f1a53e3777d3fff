"""Finds waiting jobs among delayed ones. Stores keep a job in `wait` or `wait_until` as delayed, without an index."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..driver import PORTION, Inspectable
from ..driver.history import current_wait
from ..driver.stored import Sizes, State, StoredJob
from ..operations.jobs.browsing import first_matches, listed_jobs


def is_waiting(job: StoredJob) -> bool:
    """Whether the job is delayed by its own wait."""
    return job.state is State.DELAYED and bool(current_wait(job.history))


def describe_wait(job: StoredJob) -> str:
    """Say what the job waits for. Return an empty string if it is neither waiting nor in line."""
    if job.state is State.DELAYED:
        return current_wait(job.history)
    if job.state is not State.WAITING:
        return ""
    if (line := job.envelope.line) is not None:
        return f"in line for lock {line.key}"
    partition = job.envelope.partition
    return "in line for its turn" if partition is None else f"in line for its turn in partition {partition.said}"


def format_state_counts(driver: Inspectable, sizes: Sequence[Sizes], *, queue: str | None) -> dict[str, str]:
    """Return the count of each tab. If there are too many delayed jobs to scan, the waiting count is a bound."""

    def row(job: StoredJob) -> dict[str, Any]:
        return {"id": job.envelope.id, "is_match": is_waiting(job)}

    delayed = sum(size.delayed for size in sizes)
    in_line = sum(size.waiting for size in sizes)
    rows = listed_jobs(driver, queue=queue, state=State.DELAYED, after=None, limit=PORTION, convert=row)
    sleeping = first_matches(rows if delayed else (), limit=PORTION, scan=PORTION)
    at_least = "at least " if sleeping.last and sleeping.read != delayed else ""
    return {
        "ready": f"{sum(size.ready for size in sizes):,}",
        "delayed": f"{delayed:,}",
        "waiting": f"{at_least}{len(sleeping.rows):,}",
        "in line": f"{in_line:,}",
        "running": f"{sum(size.reserved for size in sizes):,}",
    }
