"""The search across queued, failed and finished jobs."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from itertools import takewhile
from typing import Any

from flask import Response, request

from ..driver import PORTION, Inspectable, StoresFailedJobs
from ..driver.operator_capabilities import ListsAllJobs
from ..driver.validation import split_short_id
from ..operations.jobs.browsing import first_matches
from ..operations.jobs.lookup import find_stored_job, trace_job
from .failure_views import failed_rows
from .job_views import finished_rows, queued_rows, url_for_id
from .responses import DashboardRequest

# The row and time limits for each of the three result sections. In total, they cost about as much as searching a single
# list.
_ROWS, _SECONDS = 20, 0.05

# The minimum length of an id prefix. Shorter text, such as "feed" or "4711", is more likely a search term.
_ID_PREFIX = 8


def search(current: DashboardRequest) -> Response:
    """Show the first matching jobs in each state. A search for a full id redirects to its job, chain or batch."""
    driver, text = current.bound.require(Inspectable), request.args.get("q", "").strip()
    address = url_for_id(current, driver, text)
    if address is not None and not _is_foreign_id(driver, text):
        return Response(status=303, headers={"Location": address})
    query = current.search(text)
    prefix, _ = split_short_id(text) or ("", "")
    sources: dict[str, Iterator[dict[str, Any]]] = {"jobs": queued_rows(current, query, limit=PORTION)}
    if len(prefix) >= _ID_PREFIX and isinstance(driver, ListsAllJobs):
        first = driver.all_jobs(after=prefix, limit=1)
        if first and first[0].envelope.id.startswith(prefix):
            by_id = queued_rows(current, query, limit=PORTION, after=prefix)
            sources["jobs"] = takewhile(lambda row: row["id"].startswith(prefix), by_id)
    if isinstance(driver, StoresFailedJobs):
        sources["failed"] = failed_rows(current, query, limit=PORTION)
    if current.settings.keep_fields or not query.reads_bodies:
        sources["finished"] = finished_rows(current, query)
    found = {state: first_matches(rows, limit=_ROWS, scan=PORTION, seconds=_SECONDS) for state, rows in sources.items()}
    query = query if any(page.rows for page in found.values()) else current.with_hint(query)
    document = {
        **{state: [row["document"] for row in page.rows] for state, page in found.items()},
        "incomplete": [state for state, page in found.items() if page.last],
        "problem": query.problem or None,
    }
    return current.show("search.html", document, text=text, search=query, found=found)


def _is_foreign_id(driver: Inspectable, text: str) -> bool:
    """Whether a UUID is application data, such as a partition key, rather than a job id. Generated ids are UUIDv7."""
    parsed = uuid.UUID(text)
    return parsed.version != 7 and not (find_stored_job(driver, str(parsed)) or trace_job(driver, str(parsed)))
