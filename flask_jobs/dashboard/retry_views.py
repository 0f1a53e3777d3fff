"""The Retries page, and the counts in the navigation. Both scan a bounded number of delayed jobs."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

from flask import Response, request

from .. import clock
from ..driver import PORTION, Inspectable, StoresFailedJobs, validation
from ..driver.operator_capabilities import Promotable
from ..execution.attempt_log import RETRIED
from ..operations.jobs.browsing import SEARCHED_JOBS, first_matches
from ..operations.jobs.retries import Retry, group_retries, scan_retries
from ..operations.jobs.search import Search
from ..operations.notes.heartbeats import read_heartbeats
from ..operations.notes.queue_sizes import count_failed, measure_queues, recent_queue_sizes
from ..operations.notes.stats import HOUR, read_stats, sum_stats
from .rendering import PAGE_ROWS
from .responses import DashboardRequest, json_response

_JOBS_PER_CAUSE = 5


def retries(current: DashboardRequest) -> Response:
    """Show the jobs that are waiting to be retried, either grouped by cause or listed for a single cause."""
    driver = current.bound.require(Inspectable)
    text = request.args.get("q", "").strip()
    cause = validation.cause(cause_key) if (cause_key := request.args.get("cause")) else None
    search = current.search(text)
    after = request.args.get("after") or None
    listed: dict[str, list[tuple[Retry, str, object]]] = defaultdict(list)

    def summarize(row: dict[str, Any]) -> dict[str, Any]:
        envelope = row.pop("envelope")
        retry = row["retry"]
        if row["is_match"] and len(listed[retry.cause]) < (PAGE_ROWS if cause else _JOBS_PER_CAUSE):
            listed[retry.cause].append((retry, current.summary(envelope), current.max_attempts(envelope)))
        return row

    rows = scan_retries(current.bound, search, limit=SEARCHED_JOBS, cause=cause, after=after, redact=current.visible)
    found = first_matches(map(summarize, rows), limit=PAGE_ROWS if cause else PORTION)
    causes = group_retries(row["retry"] for row in found.rows)
    document = {
        "retries": [row["retry"].document() for row in found.rows],
        "causes": [group.document() for group in causes],
        "after": found.last and found.last["after"],
        "problem": search.problem or None,
    }
    return current.show(
        "retries.html",
        document,
        text=text,
        search=search,
        cause=cause,
        causes=causes[:PAGE_ROWS],
        listed=listed,
        found=found,
        is_partial=bool(found.last or after),
        queues=_queues_with_retries(driver) if found.last and search.queue is None else [],
        can_promote=isinstance(driver, Promotable) and not search.problem,
    )


def counts(current: DashboardRequest) -> Response:
    """Return the navigation badges. The browser loads them separately, so that they do not delay the page."""
    driver = current.driver
    now = clock.now()
    recorded = recent_queue_sizes(driver, now=now)
    numbers = {"workers": sum(len(report.workers) for report in read_heartbeats(driver) if not report.is_silent)}
    is_capped = False
    if isinstance(driver, StoresFailedJobs):
        numbers["failures"] = count_failed(driver, recorded)
    if isinstance(driver, Inspectable):
        levels = measure_queues(driver, driver.queues(), recorded)
        sizes = [driver.size(queue) if level is None else level.sizes for queue, level in levels.items()]
        numbers["jobs"] = sum(size.ready + size.delayed + size.reserved + size.waiting for size in sizes)
        rows = scan_retries(current.bound, Search(), limit=PORTION)
        scanned = Counter(row["is_match"] for row in rows)
        numbers["retries"], is_capped = scanned[True], scanned.total() == PORTION
    suffixes = {"retries": "+"} if is_capped else {}
    badges = {page: f"{number:,}{suffixes.get(page, '')}" for page, number in numbers.items() if number}
    return json_response(badges | {f"connection:{name}": text for name, text in current.count_alerts().items()})


def _queues_with_retries(driver: Inspectable) -> list[str]:
    """Return the queues with recent retries, to suggest as filters when the scan of delayed jobs hits its limit."""
    recent = sum_stats(read_stats(driver, since=clock.now() - HOUR).values())
    return sorted({queue for queue, _, stats in recent if stats.outcomes[RETRIED]})
