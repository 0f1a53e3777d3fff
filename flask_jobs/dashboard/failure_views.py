"""The Failures page: failed jobs grouped by cause, or listed individually."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import takewhile
from typing import Any

from flask import Response, request
from markupsafe import Markup

from ..driver import StoresFailedJobs
from ..driver.operator_capabilities import GroupsFailedJobs, SpreadsRetries
from ..driver.stored import FailedJob
from ..execution.attempt_log import FAILED
from ..operations import documents
from ..operations.jobs.browsing import SEARCHED_JOBS, failed_jobs, first_matches, read_causes, resolve_cause, with_cause
from ..operations.jobs.retries import error_text
from ..operations.jobs.search import Search
from ..operations.jobs.selection import Selection
from ..operations.notes.deploys import read_deploys, version_since
from ..operations.notes.kinds import store_time
from ..operations.notes.queue_sizes import count_failed
from ..operations.notes.stats import HOUR, MINUTE, Stats, read_stats, sum_stats
from .charts import sparkline
from .redaction import redact_error
from .rendering import PAGE_ROWS, browser_zone
from .responses import DashboardRequest, wants_json

_CAUSES = 50
"""The maximum number of causes listed."""

_DAY = 24 * HOUR


def failures(current: DashboardRequest) -> Response:
    """Show the failure causes, or the matching failed jobs, newest first."""
    store = current.bound.require(StoresFailedJobs)
    by = request.args.get("by") or ("job" if wants_json() or {"q", "cause", "before"} & {*request.args} else "cause")
    return _causes(current, store) if by == "cause" and isinstance(store, GroupsFailedJobs) else _jobs(current, store)


def _causes(current: DashboardRequest, store: StoresFailedJobs) -> Response:
    causes = read_causes(store, limit=_CAUSES)
    causes = causes if current.access.may_act else [replace(one, error=redact_error(one.error)) for one in causes]
    rows = [documents.failure_cause(cause) for cause in causes]
    if wants_json():
        return current.show("causes.html", {"causes": rows})
    now = store_time(store)
    upto = store.newest_failed()
    minutes = read_stats(store, since=now - HOUR)
    hours = read_stats(store, since=now - _DAY, span=HOUR)
    deploys = read_deploys(store)
    return current.show(
        "causes.html",
        {"causes": rows},
        causes=[
            {
                "cause": cause,
                "row": row,
                "selection": Selection(now, cause=cause.key, total=cause.count, upto=upto),
                "version": version_since(cause, deploys, hours),
                "trend": _trend(cause.key, minutes, hours, now),
            }
            for cause, row in zip(causes, rows, strict=True)
        ],
        total=count_failed(store),
        recent=sum_stats(minutes.values()).total().outcomes[FAILED],
        can_spread=isinstance(store, SpreadsRetries),
    )


def _trend(
    cause: str, minutes: Mapping[float, Stats], hours: Mapping[float, Stats], now: float
) -> tuple[Markup, str] | None:
    """Return a sparkline and label for this cause, or None if there were no failures.

    The sparkline shows the last hour by minute, falling back to the last day by hour.
    """
    for stats, span, count, label in ((minutes, MINUTE, 60, "last hour"), (hours, HOUR, 24, "last day")):
        begins = now // span * span
        counts = [
            stats[at].causes[cause] if at in stats else 0
            for at in (begins - number * span for number in reversed(range(count)))
        ]
        if any(counts):
            return sparkline(counts, "failed"), label
    return None


def _jobs(current: DashboardRequest, store: StoresFailedJobs) -> Response:
    text = request.args.get("q", "").strip()
    cause = request.args.get("cause") or None
    search = current.search(text)
    before = request.args.get("before", type=int)
    cause = resolve_cause(store, cause)
    # Positions fit into 63 bits in every store.
    before = before if before is not None and 0 < before < 2**63 else None
    # Read one extra row to detect a next page.
    limit = SEARCHED_JOBS if search.reads_jobs else PAGE_ROWS + 1
    found = first_matches(failed_rows(current, search, limit=limit, cause=cause, before=before), limit=PAGE_ROWS)
    search = search if found.rows else current.with_hint(search)
    document = {
        "failed": [row["document"] for row in found.rows],
        "before": found.last and found.last["position"],
        "problem": search.problem or None,
    }
    total = with_cause(store.count_failed, cause)(queue=search.queue)
    selection = Selection(
        store_time(store),
        text,
        search.queue,
        cause=cause,
        total=None if search.reads_jobs else total,
        upto=store.newest_failed(),
        zone=str(browser_zone()),
    )
    shown = {"text": text, "search": search, "cause": cause, "total": total, "selection": selection}
    can_spread = isinstance(store, SpreadsRetries) and not search.reads_jobs and total > 1
    return current.show("failures.html", document, found=found, can_spread=can_spread, **shown)


def failed_rows(
    current: DashboardRequest, search: Search, *, limit: int, cause: str | None = None, before: int | None = None
) -> Iterator[dict[str, Any]]:
    """Scan up to `limit` failed jobs, newest first, and yield one row per job for `first_matches`."""
    store = current.bound.require(StoresFailedJobs)
    read_fields = current.state.serializer.open_fields

    def row(job: FailedJob) -> dict[str, Any]:
        job, cursor = current.visible(job), {"position": job.position, "failed_at": job.failed_at}
        if not search.matches(job.envelope, error_text(job.error), at=job.failed_at, read_fields=read_fields):
            return {**cursor, "is_match": False}
        return {
            **cursor,
            "is_match": True,
            "error": documents.shortened(error_text(job.error)),
            "about": current.summary(job.envelope),
            "document": current.redact(documents.failed_job(job)),
        }

    rows = failed_jobs(store, queue=search.queue, cause=cause, before=before, limit=limit, convert=row)
    return takewhile(lambda row: not search.is_over(row["failed_at"]), rows)
