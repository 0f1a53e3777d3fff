"""Paginates stored and failed jobs in bounded memory, and groups failures by cause."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Any, TypeVar

from ... import clock
from ...driver import PORTION, Driver, Inspectable, KeepsRecords, RunsBatches, RunsChains, StoresFailedJobs, validation
from ...driver.operator_capabilities import GroupsFailedJobs, ListsAllJobs, ListsInOrder
from ...driver.stored import FailedJob, FailureCause, State, StoredBatch, StoredChain, StoredJob, StoredRecord
from ...errors import InvalidArgument, SchemaMissing, StoreRefused

T = TypeVar("T")

P = TypeVar("P")

_SEARCHED_JOBS = 1_000
"""The maximum number of jobs that `first_newer` scans. It applies separately to stored and failed jobs."""

AnyJob = StoredJob | FailedJob

J = TypeVar("J", StoredJob, FailedJob)

PAGE = 20
"""The initial page size. It is small because a job body may be a megabyte."""

# The approximate size limit for later pages, and the maximum factor by which the page size grows each time.
_PAGE_BYTES = 10_000_000
_GROWTH = 8

# The time budget for grouping failed jobs. Any remaining jobs are grouped by the next call.
_GROUP_SECONDS = 0.5

_CAUSE_LENGTH = 16


def stored_jobs(
    driver: Inspectable,
    queues: Sequence[str],
    *,
    state: State | None = None,
    after: str | None,
    limit: int,
    convert: Callable[[StoredJob], dict[str, Any]],
    page: int = PAGE,
) -> Iterator[dict[str, Any]]:
    """Yield up to `limit` jobs sorted by id, reading `page` jobs per queue at a time.

    `convert` must return a dict that has an "id" key. It must omit the job's body, to keep memory use bounded.
    """
    if state is None and len(queues) > 1 and isinstance(driver, ListsAllJobs):
        wanted = set(queues)  # a corrupt job may have an invalid queue name

        def read(after: str | None, size: int) -> list[tuple[str | None, StoredJob]]:
            return [(job.envelope.id, job) for job in driver.all_jobs(after=after, limit=size)]

        return _read_growing(read, after, limit, lambda _, job: convert(job) if job.envelope.queue in wanted else None)

    def read_queue(queue: str, after: str | None) -> Iterator[dict[str, Any]]:
        while True:
            rows = [convert(job) for job in driver.jobs(queue, state=state, after=after, limit=page)]
            yield from rows
            if len(rows) < page:
                return
            after = rows[-1]["id"]

    return islice(heapq.merge(*(read_queue(queue, after) for queue in queues), key=itemgetter("id")), limit)


def listed_jobs(
    driver: Inspectable,
    *,
    queue: str | None,
    state: State | None,
    after: str | None,
    limit: int,
    convert: Callable[[StoredJob], dict[str, Any]],
    from_end: bool = False,
    names: Sequence[str] | None = None,
) -> Iterator[dict[str, Any]]:
    """Yield up to `limit` jobs in the order that is cheapest for the driver.

    A `ListsInOrder` driver lists a single state or queue in queue order, or in reverse if `from_end` is set. Pass the
    queue names as `names` if they are already loaded. Each row from `convert` gets an "after" key, which holds the
    cursor for the next page. An invalid cursor raises `InvalidArgument`.
    """
    is_by_id = after is not None and ":" not in after
    if (
        is_by_id
        or not isinstance(driver, ListsInOrder)
        or ((queue, state) == (None, None) and isinstance(driver, ListsAllJobs))
    ):
        queues = [queue] if queue is not None else driver.queues() if names is None else names
        rows = stored_jobs(driver, queues, state=state, after=after, limit=limit, convert=convert)
        return ({**row, "after": row["id"]} for row in rows)

    def read(cursor: str, size: int) -> list[tuple[str, StoredJob]]:
        return driver.jobs_in_order(queue=queue, state=state, after=cursor, limit=size, backwards=from_end)

    return _read_growing(read, after or "", limit, lambda cursor, job: {**convert(job), "after": cursor})


def failed_jobs(
    driver: StoresFailedJobs,
    *,
    queue: str | None = None,
    name: str | None = None,
    before: int | None = None,
    limit: int,
    convert: Callable[[FailedJob], T],
    cause: str | None = None,
) -> Iterator[T]:
    """Yield up to `limit` failed jobs, newest first. The result of `convert` must not include the job's body."""
    failed = with_cause(driver.failed, cause)

    def read(before: int | None, size: int) -> list[tuple[int | None, FailedJob]]:
        return [(job.position, job) for job in failed(queue=queue, name=name, before=before, limit=size)]

    return _read_growing(read, before, limit, lambda position, job: convert(job))


def failed_jobs_in(
    driver: StoresFailedJobs,
    queues: Sequence[str],
    *,
    name: str | None,
    cause: str | None,
    before: int | None,
    limit: int,
    convert: Callable[[FailedJob], T],
) -> Iterator[T]:
    """Like `failed_jobs`, but merges several queues. Without `queues`, it reads all of them."""

    def with_position(job: FailedJob) -> tuple[int, T]:
        return job.position, convert(job)

    read = partial(failed_jobs, driver, name=name, cause=cause, before=before, limit=limit, convert=with_position)
    listings = [read(queue=queue) for queue in queues] or [read()]
    return (row for _, row in islice(heapq.merge(*listings, key=itemgetter(0), reverse=True), limit))


def read_failures_by_name(driver: Driver, names: Sequence[str], *, limit: int) -> dict[str, list[FailedJob]]:
    """Return up to `limit` failed jobs of each name, newest first. One read is enough unless many have failed."""
    if not names or not isinstance(driver, StoresFailedJobs):
        return {}
    if len(names) == 1:
        return {names[0]: driver.failed(name=names[0], limit=limit)}
    page_size = min(limit * len(names), PORTION)
    newest = driver.failed(limit=page_size)
    found = {}
    for name in names:
        own = [job for job in newest if job.name == name][:limit]
        is_complete = len(newest) < page_size or len(own) == limit
        found[name] = own if is_complete else driver.failed(name=name, limit=limit)
    return found


def _read_growing(
    read: Callable[[P, int], list[tuple[P, J]]], after: P, limit: int, convert: Callable[[P, J], T | None]
) -> Iterator[T]:
    """Yield up to `limit` converted jobs, reading larger pages when the jobs are small enough.

    `read` returns ``(cursor, job)`` pairs. `convert` returns None to skip a job.
    """
    size = PAGE
    while limit > 0:
        size = min(size, limit)
        page = read(after, size)
        if page:
            after = page[-1][0]
        is_last = len(page) < size
        largest = max((_length(job) for _, job in page), default=0)
        size = min(max(PAGE, _PAGE_BYTES // max(largest, 1)), _GROWTH * size, PORTION)
        # Drop each job once it is converted, so that two pages of bodies are never in memory together.
        page.reverse()
        while page:
            if (converted := convert(*page.pop())) is not None:
                limit -= 1
                yield converted
        if is_last:
            return


def _length(job: AnyJob) -> int:
    return len(job.envelope.body) + (len(job.error.traceback) if isinstance(job, FailedJob) else 0)


SEARCHED_JOBS = 5_000
"""The maximum number of jobs scanned for one page of search results."""

_SEARCH_SECONDS = 0.15


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Page:
    """A page of search results. `last` is the row to continue from, if any; `read` counts the jobs scanned."""

    rows: list[dict[str, Any]]
    last: dict[str, Any] | None
    read: int


def first_matches(
    rows: Iterable[dict[str, Any]], *, limit: int, scan: int | None = None, seconds: float | None = None
) -> Page:
    """Return up to `limit` rows whose "is_match" is true.

    The scan stops after `SEARCHED_JOBS` rows, or after 150 ms if any row failed to match. `scan` and `seconds` override
    these limits. The time starts at the first row, because some drivers must first read a page of every queue.
    """
    matches: list[dict[str, Any]] = []
    read = 0
    last = None
    deadline = float("inf")
    for row in rows:
        if len(matches) == limit or (len(matches) < read and clock.monotonic() > deadline):
            return Page(matches, last, read)
        if not read:
            deadline = clock.monotonic() + (seconds or _SEARCH_SECONDS)
        read = read + 1
        last = row
        if row["is_match"]:
            matches.append(row)
        if read == (scan or SEARCHED_JOBS):
            return Page(matches, last, read)
    return Page(matches, None, read)


def read_causes(driver: Driver, *, limit: int = 50, with_latest: bool = True) -> list[FailureCause]:
    """Return the failure causes, newest first. `with_latest` first groups new failures, which writes to the store."""
    if not isinstance(driver, GroupsFailedJobs):
        return []
    try:
        if with_latest:
            with suppress(StoreRefused):  # another transaction has locked the jobs; a later call groups them
                group_new_failures(driver)
        return driver.causes(limit=limit)
    except SchemaMissing:
        return []


def group_new_failures(driver: Driver, *, seconds: float = _GROUP_SECONDS) -> int:
    """Assign causes to ungrouped failed jobs for about `seconds`, and return how many were grouped."""
    deadline = clock.monotonic() + seconds
    total = 0
    while isinstance(driver, GroupsFailedJobs) and (grouped := driver.group_failed()):
        total += grouped
        if clock.monotonic() >= deadline:
            break
    return total


def resolve_cause(driver: Driver, cause: str | None) -> str | None:
    """Group new failures and return the full key of `cause`. Raises if the prefix is unknown or ambiguous."""
    if cause is None:
        return None
    if not isinstance(driver, GroupsFailedJobs):
        raise InvalidArgument("This driver does not group failed jobs by their cause.")
    prefix = validation.cause(cause)
    group_new_failures(driver)
    if len(prefix) == _CAUSE_LENGTH:
        return prefix
    keys = [found.key for found in driver.causes(limit=PORTION // 2) if found.key.startswith(prefix)]
    if len(keys) != 1:
        raise InvalidArgument(f"{len(keys)} causes start with {prefix!r}. See `flask jobs failed --by-cause`.")
    return keys[0]


def with_cause(method: Callable[..., T], cause: str | None) -> Callable[..., T]:
    """Bind `cause` to a driver method unless it is None, because not all drivers accept the argument."""
    return method if cause is None else partial(method, cause=cause)


def find_stored_job(driver: Inspectable, job_id: str) -> AnyJob | None:
    """Return the waiting, running or failed job with this id."""
    return driver.find(job_id) or (driver.find_failed(job_id) if isinstance(driver, StoresFailedJobs) else None)


def find_workflow(driver: Driver, id_: str) -> StoredChain | StoredBatch | None:
    """Return the chain or batch with this id."""
    chain = driver.chain(id_) if isinstance(driver, RunsChains) else None
    return chain or (driver.batch(id_) if isinstance(driver, RunsBatches) else None)


def find_record(driver: Driver, job_id: str) -> StoredRecord | None:
    """Return the record with the steps and result of this job, or of its latest retry."""
    return driver.find_record(job_id) if isinstance(driver, KeepsRecords) else None


def chain_of(driver: Driver, job: AnyJob) -> StoredChain | None:
    """Return the chain that the job belongs to."""
    ties = job.envelope.ties
    if ties is None or ties.chain is None or ties.is_callback or not isinstance(driver, RunsChains):
        return None
    return driver.chain(ties.chain)


def first_newer(driver: Inspectable, old_id: str, predicate: Callable[[AnyJob], bool]) -> str | None:
    """Return the id of the first matching job created after `old_id`. Ids sort by creation time."""

    def summary(job: AnyJob) -> dict[str, Any]:
        return {"id": job.envelope.id, "is_match": predicate(job)}

    newer = stored_jobs(driver, driver.queues(), after=old_id, limit=_SEARCHED_JOBS, convert=summary)
    failed: Iterator[dict[str, Any]] = iter(())
    if isinstance(driver, StoresFailedJobs):
        failed = failed_jobs(driver, limit=_SEARCHED_JOBS, convert=summary)
    return next((job["id"] for jobs in (newer, failed) for job in jobs if job["is_match"]), None)
