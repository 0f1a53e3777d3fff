"""The timeline that the search shows for a row or tag: its jobs in any state, newest first."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from operator import itemgetter
from typing import Any

from .. import clock
from .._internal.ids import created_at
from ..driver import PORTION, Inspectable
from ..driver.envelope import Envelope, Ties
from ..driver.stored import FailedJob
from ..operations import documents
from ..operations.jobs.browsing import Page, first_matches
from ..operations.jobs.indexed_search import SearchTerm
from ..operations.jobs.lookup import find_in_store, find_stop_request
from ..operations.jobs.outcomes import resolve_job
from ..operations.jobs.retries import error_text, latest_error
from ..operations.notes.finished import finished_body
from ..records.info import JobInfo, JobState
from .job_views import describe_state, label_status
from .rendering import PAGE_ROWS
from .responses import DashboardRequest

# The time for which one page reads indexed jobs that the other terms reject.
_SECONDS = 1.0


def read_timeline(current: DashboardRequest, terms: Sequence[SearchTerm], *, skip: int, scanned: Iterable[str]) -> Page:
    """Return the page after the first `skip` indexed jobs. The last page adds the `scanned` ids that are unindexed."""
    # A row usually has fewer jobs than a tag.
    first, *others = sorted(terms, key=lambda term: (not term.names_row, not term.digests))
    infos = first.find_jobs()
    listed = {info.id for info in islice(infos, skip)}
    rows = (_row(current, info, others) for info in infos)
    page = first_matches(rows, limit=PAGE_ROWS, scan=PORTION, seconds=_SECONDS)
    if page.last is not None:
        return page
    listed.update(row["id"] for row in page.rows)
    unindexed = _unindexed_rows(current, set(scanned) - listed)
    return replace(page, rows=sorted([*page.rows, *unindexed], key=itemgetter("dispatched_at", "id"), reverse=True))


def _unindexed_rows(current: DashboardRequest, ids: Iterable[str]) -> Iterator[dict[str, Any]]:
    for job_id in ids:
        yield _row(current, resolve_job(current.bound, job_id) or JobInfo(job_id, None, JobState.ENDED), ())


def _row(current: DashboardRequest, info: JobInfo[Any], terms: Sequence[SearchTerm]) -> dict[str, Any]:
    driver, has_left = current.bound.require(Inspectable), info.state in (JobState.DONE, JobState.ENDED)
    if not has_left and (job := find_in_store(driver, info.id)) is not None:
        job = current.visible(job)
        envelope, state = job.envelope, describe_state(job, clock.now(), find_stop_request(driver, job))
        error = error_text(job.error) if isinstance(job, FailedJob) else latest_error(job)
    else:
        body = finished_body(driver, info.id) if current.settings.keep_fields else None
        ties = Ties(chain=info.chain, batch=info.batch)
        envelope = Envelope(info.id, info.name or "", info.queue or "", body or "", ties=ties)
        state, error = {"state": label_status(info)}, ""
    ended_at = None if info.ended_at is None else info.ended_at.timestamp()
    dispatched_at = created_at(info.id) or (info.dispatched_at.timestamp() if info.dispatched_at else 0.0)
    return {
        "id": info.id,
        "is_match": all(term.matches(envelope, error, at=ended_at or dispatched_at) for term in terms),
        "document": documents.job_status(info),
        "about": current.summary(envelope) if envelope.body else "",
        "error": error,
        "dispatched_at": dispatched_at,
        "ended_at": ended_at,
        **state,
    }
