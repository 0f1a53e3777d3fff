"""Counts the stopped jobs in a retry, because whoever stopped them may not want them to run again."""

from __future__ import annotations

from ...driver import PORTION, StoresFailedJobs
from ...driver.stop_requests import was_stopped
from ..formatting import format_job_count
from .browsing import read_causes, with_cause
from .selection import Selection


def count_stopped(driver: StoresFailedJobs, selection: Selection) -> int:
    """Count the stopped jobs with the selection's queue, name and cause. Only jobs grouped by cause are seen."""
    return sum(
        with_cause(driver.count_failed, cause.key)(queue=selection.queue, name=selection.name)
        for cause in read_causes(driver, limit=PORTION // 2)
        if was_stopped(cause.error) and selection.cause in (None, cause.key)
    )


def mention_stopped(message: str, count: int) -> str:
    """Add the number of stopped jobs, if there are any, to the summary of a retry."""
    return f"{message} This includes {format_job_count(count, 'stopped')}." if count else message
