"""The `retries` command, for jobs that are waiting for another attempt."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import islice

import click

from .. import clock
from ..driver import Inspectable
from ..operations.documents import shortened
from ..operations.formatting import relative
from ..operations.jobs.bulk import promote_selected
from ..operations.jobs.retries import Retry, RetryCause, error_text, group_retries, scan_retries
from ..operations.jobs.search import Search
from ..operations.jobs.selection import Selection
from ..operations.notes.kinds import store_time
from . import parameters
from .group import jobs_cli
from .output import json_option, show_json, show_page
from .queue_option import list_selected, queue_filter, split_queues
from .queues import run_selections_now
from .target import CommandTarget, connection_option


@jobs_cli.command()
@queue_filter("Only jobs in these queues.")
@click.option("--name", help="Only jobs with this name.")
@click.option("--cause", type=parameters.cause, metavar="CAUSE", help="Only jobs with this cause.")
@click.option("--by-cause", is_flag=True, help="Group the jobs by cause.")
@click.option("--limit", type=parameters.LIMIT, default=50, show_default=True, help="List at most this many rows.")
@click.option("--run-now", is_flag=True, help="Run all matching jobs now instead of listing them.")
@connection_option
@json_option
def retries(
    *,
    queue: str | None,
    name: str | None,
    cause: str | None,
    by_cause: bool,
    limit: int,
    run_now: bool,
    connection: str | None,
    as_json: bool,
) -> None:
    """List jobs that are retrying after a failed attempt or are held back, or run them now."""
    if run_now and (by_cause or parameters.is_given("limit")):
        raise click.UsageError("--run-now runs all matching jobs. It cannot be combined with --by-cause or --limit.")
    target = CommandTarget.of(connection)
    driver = target.require(Inspectable)
    queues = split_queues(queue)
    target.warn_of_misspelling(*queues)
    if run_now:
        now = store_time(driver)
        selections = [Selection(now, queue=each, name=name, cause=cause) for each in list_selected(queues)]
        run_selections_now(target, selections, promote_selected, as_json=as_json)
        return
    # Several queues share one scan, which keeps their jobs in the store's order.
    search = Search(queue=queues[0] if len(queues) == 1 else None)
    rows = scan_retries(target, search, limit=sys.maxsize, name=name, cause=cause)
    matching = (row["retry"] for row in rows if row["is_match"] and (not queues or row["envelope"].queue in queues))
    found: Sequence[Retry | RetryCause] = group_retries(matching)[:limit] if by_cause else [*islice(matching, limit)]
    if as_json:
        show_json({"connection": target.name, "causes" if by_cause else "retries": [one.document() for one in found]})
        return
    first = ("Cause", "Job", "Jobs") if by_cause else ("ID", "Job", "Attempts")
    show_page((*first, "Next run", "Error"), [*map(_row, found)], empty="No matching jobs are retrying.")


def _row(one: Retry | RetryCause) -> tuple[str, ...]:
    retry, key, count = (one, one.id, one.attempts) if isinstance(one, Retry) else (one.next, one.next.cause, one.count)
    return key, retry.name, f"{count:,}", relative(retry.due, clock.now()), shortened(error_text(retry.error), 200)
