"""Describes batches for the CLI and the dashboard."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ..._internal.ids import part_id
from ...driver import Driver, StoresFailedJobs
from ...driver.pushes import BATCH_PARTS
from ...driver.stored import FailedJob, StoredBatch
from ..formatting import duration, relative
from .browsing import failed_jobs

_SEARCHED_FAILED_JOBS = 1_000


@dataclass(frozen=True, slots=True)
class BatchReport:
    """A batch, and the ids of its callbacks that are known to have failed permanently."""

    batch: StoredBatch
    failed_callbacks: Sequence[str]

    @property
    def state(self) -> str:
        """The state that the dashboard shows. A batch has not succeeded until its callbacks have."""
        batch = self.batch
        if batch.cancelled_at is not None:
            return "failed" if batch.failed and not batch.allow_failures else "cancelled"
        if batch.finished_at is None:
            return "running" if batch.is_whole else "partially pushed"
        if batch.failed or self.failed_callbacks:
            return "failed"
        if batch.callbacks:
            return "finishing"
        return "ended" if batch.skipped or batch.dropped_callbacks else "succeeded"

    @property
    def dropped_notice(self) -> str:
        """A sentence about the callbacks that were dropped, or an empty string."""
        if not (count := self.batch.dropped_callbacks):
            return ""
        subject = "A callback was" if count == 1 else f"{count} callbacks were each"
        return f"{subject} cancelled, deleted after failing, or dropped as a duplicate."

    def describe(self, now: float) -> str:
        """Describe the state with the most relevant time, such as ``running for 5 min``."""
        callbacks = ", callback failed" if self.failed_callbacks else ", callback unfinished"
        dropped = ", callback dropped" if self.batch.dropped_callbacks else ""
        return f"{_describe_members(self.batch, now)}{callbacks if self.batch.callbacks else ''}{dropped}"

    def explain(self, now: float) -> str:
        """Describe the outcomes of the members, and any callbacks that have not succeeded."""
        batch = self.batch
        failed = "".join(f" Its callback {job_id} failed permanently." for job_id in self.failed_callbacks)
        unfinished = " A callback has not finished." if batch.callbacks > len(self.failed_callbacks) else ""
        return (
            f"{batch.total - batch.pending:,} of {batch.total:,} batch members have ended: {batch.done:,} succeeded, "
            f"{batch.failed:,} failed, {batch.skipped:,} skipped. {_latest_event(batch, now)}{failed}{unfinished} "
            f"{self.dropped_notice}"
        ).rstrip()


def report_on_batches(driver: Driver, batches: Sequence[StoredBatch]) -> list[BatchReport]:
    """Report on a page of batches. Their failed callbacks are searched for among the newest failed jobs."""
    found: list[tuple[str | None, str]] = []
    if isinstance(driver, StoresFailedJobs) and any(batch.callbacks for batch in batches):
        found += failed_jobs(driver, limit=_SEARCHED_FAILED_JOBS, convert=_as_callback)
    return [BatchReport(batch, sorted(id_ for owner, id_ in found if owner == batch.id)) for batch in batches]


def report_on_batch(driver: Driver, batch: StoredBatch) -> BatchReport:
    """Report on one batch. A failed callback is found at any age, unless a retry has changed its id."""
    found = set(report_on_batches(driver, [batch])[0].failed_callbacks)
    if isinstance(driver, StoresFailedJobs) and batch.callbacks > len(found):
        found.update(filter(driver.find_failed, (part_id(batch.id, part) for part in BATCH_PARTS.values())))
    return BatchReport(batch, sorted(found))


def _as_callback(job: FailedJob) -> tuple[str | None, str]:
    """Return the id of the batch whose callback the job is, if any, and the job's id."""
    ties = job.envelope.ties
    return ties.batch if ties is not None and ties.is_callback else None, job.envelope.id


def _describe_members(batch: StoredBatch, now: float) -> str:
    if batch.finished_at is not None:
        cancelled = "" if batch.cancelled_at is None else "cancelled, "
        return f"{cancelled}finished {relative(batch.finished_at, now)}"
    if not batch.is_whole:
        return "partially pushed"
    if batch.cancelled_at is not None:
        return f"cancelled {relative(batch.cancelled_at, now)}"
    return f"running for {duration(now - batch.created_at)}"


def _latest_event(batch: StoredBatch, now: float) -> str:
    if batch.finished_at is not None:
        return f"It finished {relative(batch.finished_at, now)}."
    if batch.cancelled_at is not None:
        return f"It was cancelled {relative(batch.cancelled_at, now)}."
    return f"It was dispatched {relative(batch.created_at, now)}."
