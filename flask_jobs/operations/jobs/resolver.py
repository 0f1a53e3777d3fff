"""Decides what has become of a job. `find_job`, the commands and the dashboard all present this one answer.

A job is stored, failed, not yet queued by its workflow, or in the history. Its record only adds results and metadata.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterator
from dataclasses import replace
from itertools import islice
from operator import itemgetter
from typing import Any

from ..._internal.ids import MAX_PART, created_at, part_id, split_part_id
from ...dispatch.planned import find_planned
from ...driver import Inspectable, KeepsHistory, StoresFailedJobs
from ...driver.digests import digests_in
from ...driver.pushes import BATCH_PARTS, Role
from ...driver.stored import FailedJob, StoredBatch, StoredChain, StoredOutcome
from ...errors import CapabilityMissing
from ...records.info import JobInfo, JobOutcome, JobState
from ...records.service import AppRecords
from .browsing import AnyJob, failed_jobs
from .describing import JobDescriber, as_time, with_outcome
from .lookup import find_in_store, find_record, find_workflow

# An id that the app has chosen does not sort by time. Jobs are put in order within windows of this size.
_SORTED_AT_ONCE = 1_000

_SEARCHED_FAILED_JOBS = 1_000


class JobResolver:
    """Resolves job ids in one store. With `hides_expired_results`, a job is unknown once its result has expired."""

    def __init__(self, records: AppRecords, driver: Inspectable, *, hides_expired_results: bool = False) -> None:
        self._driver = driver
        self._describer = JobDescriber(records, driver)
        self._hides_expired_results = hides_expired_results

    def resolve(self, job_id: str) -> JobInfo[Any] | None:
        """Return the status of this job or of its latest retry, or None if nothing is known about it."""
        while (info := self._find_live(job_id)) is None:
            nearest = self._driver.find_outcome(job_id) if isinstance(self._driver, KeepsHistory) else None
            own = nearest if nearest is not None and nearest.job_id == job_id else None
            record = find_record(self._driver, job_id)
            if own is not None and own.retried_as is not None:
                job_id = own.retried_as
            elif record is not None and record.job_id != job_id and (own is None or own.outcome in (None, "failed")):
                job_id = record.job_id  # the history has no entry for this retry
            elif self._hides_expired_results and record is None and self._describer.has_lost_result(own):
                return None
            else:
                return self._describer.describe_ended(job_id, record, own) or self._describe_unrun(job_id, nearest)
        return info

    def find_all(self, digests: Collection[str], *, ended: bool = True) -> Iterator[JobInfo[Any]]:
        """Return the jobs under any of these digests, newest first. A retried job appears once, as its latest run.

        Without `ended`, only waiting, running and failed jobs are read.
        """
        if not isinstance(self._driver, KeepsHistory):
            raise CapabilityMissing("Finding jobs by row or tag requires a driver that implements KeepsHistory.")
        if not self._driver.keep_history:
            raise CapabilityMissing("Jobs cannot be found by row or tag, because the connection's keep_history is 0.")
        sources = [self._driver.find_by_digest(digest, ended=ended) for digest in digests]
        return self._describe_entries(heapq.merge(*sources, key=itemgetter(0), reverse=True), set(digests), ended=ended)

    def _describe_entries(
        self, entries: Iterator[tuple[str, StoredOutcome | None]], digests: set[str], *, ended: bool
    ) -> Iterator[JobInfo[Any]]:
        while window := dict(islice(entries, _SORTED_AT_ONCE)):
            infos = self._describe_window(dict(window), digests, ended=ended)
            yield from infos if all(map(created_at, window)) else sorted(infos, key=_dispatch_time, reverse=True)

    def _describe_window(
        self, entries: dict[str, StoredOutcome | None], digests: set[str], *, ended: bool
    ) -> Iterator[JobInfo[Any]]:
        def take(job_id: str) -> JobInfo[Any] | None:
            if job_id not in entries:
                return None
            return self._describe_entry(job_id, entries.pop(job_id), digests=digests, ended=ended)

        for info in filter(None, map(take, list(entries))):
            # A caller that cancelled the members of a batch first would start its callbacks.
            if info.batch is not None and not info.has_ended:
                yield from filter(None, (take(part_id(info.batch, number)) for number in BATCH_PARTS.values()))
            yield info

    def _describe_entry(
        self, job_id: str, stored: StoredOutcome | None, *, digests: set[str], ended: bool
    ) -> JobInfo[Any] | None:
        if (job := find_in_store(self._driver, job_id)) is not None:
            # The app may have reused the id for another row.
            return None if digests.isdisjoint(digests_in(job.envelope.body)) else self._describe(job)
        if not ended:
            return self._find_live(job_id)
        if stored is not None and stored.retried_as is not None:  # the retry has entries of its own
            return None
        if stored is not None and stored.outcome not in (None, "failed"):
            return self._describer.describe_ended(job_id, find_record(self._driver, job_id), stored)
        info = self.resolve(job_id)
        return info if info is not None and info.id == job_id else None

    def _find_live(self, job_id: str) -> JobInfo[Any] | None:
        if (job := find_in_store(self._driver, job_id)) is not None:
            return self._describe(job)
        if (info := self._describe_planned(job_id)) is not None:
            return info
        # A link or callback may have been queued between the two reads.
        job = find_in_store(self._driver, job_id)
        return None if job is None else self._describe(job)

    def _describe(self, job: AnyJob) -> JobInfo[Any]:
        return self._describer.describe_stored(job, find_record(self._driver, job.envelope.id))

    def _describe_planned(self, job_id: str) -> JobInfo[Any] | None:
        if (planned := find_planned(self._driver, job_id)) is None:
            return None
        envelope, workflow = planned
        info = replace(self._describer.describe_envelope(envelope), dispatched_at=as_time(workflow.created_at))
        return replace(info, blocked_by=self._find_blocker(workflow, job_id))

    def _find_blocker(self, workflow: StoredChain | StoredBatch, job_id: str) -> str | None:
        """Return the id of a failed job that must be retried or forgotten before this link or callback can run."""
        if not isinstance(self._driver, StoresFailedJobs):
            return None
        if isinstance(workflow, StoredChain):
            return None if self._driver.find_failed(workflow.job_id) is None else workflow.job_id
        if not workflow.failed or job_id != part_id(workflow.id, BATCH_PARTS[Role.THEN]):
            return None
        members = failed_jobs(self._driver, limit=_SEARCHED_FAILED_JOBS, convert=_as_member)
        return next((member_id for batch_id, member_id in members if batch_id == workflow.id), None)

    def _describe_unrun(self, job_id: str, nearest: StoredOutcome | None) -> JobInfo[Any] | None:
        """Describe a link or callback that has no outcome. `nearest` is that of an earlier part of its workflow."""
        workflow_id, number = split_part_id(job_id)
        if not number or created_at(job_id) is None:
            return None
        workflow = find_workflow(self._driver, workflow_id)
        if isinstance(workflow, StoredBatch):
            return self._describe_callback(job_id, workflow) if number in BATCH_PARTS.values() else None
        if nearest is None or nearest.outcome is None:
            last = self._describer.find_last_link(workflow_id, before=number)
        else:
            last = self.resolve(nearest.job_id) or self._describer.describe_ended(nearest.job_id, None, nearest)
        if last is None or last.state in (JobState.WAITING, JobState.RUNNING, JobState.FAILED):
            return None
        info = self._describer.describe_unstored(job_id)
        info = replace(info, state=JobState.ENDED, chain=workflow_id)
        if (outcome := _outcome_after(last, is_catch=number == MAX_PART)) is None:
            return info
        return replace(with_outcome(info, outcome), ended_at=last.ended_at)

    def _describe_callback(self, job_id: str, batch: StoredBatch) -> JobInfo[Any] | None:
        number = split_part_id(job_id)[1]
        is_then = number == BATCH_PARTS[Role.THEN]
        info = self._describer.describe_unstored(job_id)
        info = replace(info, batch=batch.id, dispatched_at=as_time(batch.created_at))
        may_run = batch.finished_at is None or (is_then and batch.failed and not batch.cancelled_at)
        if may_run and not isinstance(self._driver, KeepsHistory):  # such a driver cannot list planned callbacks
            return info
        is_skipped = batch.cancelled_at if is_then else number == BATCH_PARTS[Role.CATCH] and not batch.failed
        info = replace(info, state=JobState.ENDED)
        return replace(with_outcome(info, "skipped"), ended_at=as_time(batch.finished_at)) if is_skipped else info


def _outcome_after(last: JobInfo[Any], *, is_catch: bool) -> JobOutcome | None:
    """Return the outcome of a job whose chain has ended with the link `last`, or None if that does not tell."""
    if last.reason in ("cancelled", "forgotten"):
        return last.reason
    was_duplicate = last.outcome == "skipped" and not last.attempt
    return "skipped" if is_catch or was_duplicate else None


def _as_member(job: FailedJob) -> tuple[str | None, str]:
    """Return the id of the batch whose member the job is, if any, and the job's id."""
    ties = job.envelope.ties
    return None if ties is None or ties.is_callback else ties.batch, job.envelope.id


def _dispatch_time(info: JobInfo[Any]) -> float:
    known = info.dispatched_at or info.ended_at
    return created_at(info.batch or info.id) or (0.0 if known is None else known.timestamp())
