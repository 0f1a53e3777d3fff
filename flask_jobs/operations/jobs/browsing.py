"""Pages of stored and failed jobs, and a search among them that reads a bounded number."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Any, TypeVar

from ... import clock
from ...driver import PORTION, Driver, Inspectable, StoresFailedJobs
from ...errors import InvalidArgument, SchemaMissing, StoreRefused
from ...operator_capabilities import GroupsFailedJobs, ListsAllJobs, ListsInOrder
from ...stored import FailedJob, FailureCause, State, StoredJob

T = TypeVar("T")

P = TypeVar("P")

AnyJob = StoredJob | FailedJob

J = TypeVar("J", StoredJob, FailedJob)

PAGE = 20
"""How many jobs are read first. A body may be a megabyte, so this number limits the memory that a command needs."""

# How many bytes the jobs of the further pages may take, as far as those before tell. A page has at most `_GROWTH` times
# as many jobs as the one before.
_PAGE_BYTES, _GROWTH = 10_000_000, 8

# For how many seconds a page or a round of the leader groups failed jobs. The next one goes on.
_GROUP_SECONDS = 0.5


def stored_jobs(
    driver: Inspectable,
    queues: Sequence[str],
    *,
    state: State | None,
    after: str | None,
    limit: int,
    convert: Callable[[StoredJob], dict[str, Any]],
    page: int = PAGE,
) -> Iterator[dict[str, Any]]:
    """Up to `limit` jobs of these queues, sorted by id. Of each queue `page` jobs are read at a time.

    `convert` returns a dict with the job's "id" and without its body, so that few bodies are in memory at a time.
    """
    if state is None and len(queues) > 1 and isinstance(driver, ListsAllJobs):
        return _jobs_by_id(driver, set(queues), after, limit, convert)
    each = [_jobs_of_queue(driver, queue, state, after, convert, page) for queue in queues]
    return islice(heapq.merge(*each, key=itemgetter("id")), limit)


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
    """Up to `limit` jobs of a queue or of all queues, in an order that the driver reads quickly.

    For jobs of one state or queue that is the order of the queue, unless the driver is no `ListsInOrder`. `from_end`
    then reverses the order of one queue. `names` are those of all queues, if the caller has read them already.

    `convert` returns a dict without the job's body. It gets the key "after": with that, the next page begins behind the
    job. An `after` that is no such text, and no id, raises `InvalidArgument`.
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

    def read(place: str, size: int) -> list[tuple[str, StoredJob]]:
        return driver.jobs_in_order(queue=queue, state=state, after=place, limit=size, backwards=from_end)

    return _read_growing(read, after or "", limit, lambda place, job: {**convert(job), "after": place})


def failed_jobs(
    driver: StoresFailedJobs,
    *,
    queue: str | None,
    name: str | None,
    before: int | None,
    limit: int,
    convert: Callable[[FailedJob], T],
    cause: str | None = None,
) -> Iterator[T]:
    """Up to `limit` failed jobs, newest first. `convert` returns a value without the job's body."""
    failed = with_cause(driver.failed, cause)

    def read(before: int | None, size: int) -> list[tuple[int | None, FailedJob]]:
        return [(job.position, job) for job in failed(queue=queue, name=name, before=before, limit=size)]

    return _read_growing(read, before, limit, lambda position, job: convert(job))


def _read_growing(
    read: Callable[[P, int], list[tuple[P, J]]], after: P, limit: int, convert: Callable[[P, J], T | None]
) -> Iterator[T]:
    """Yield up to `limit` converted jobs, reading few at first and then as many at a time as their size allows.

    `read` returns a page of jobs, each after its place, behind which the next page begins. `convert` returns None for a
    job that is left out.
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
        # Each job is given up as soon as it is converted, so that the bodies of two pages are never in memory together.
        page.reverse()
        while page:
            if (converted := convert(*page.pop())) is not None:
                limit -= 1
                yield converted
        if is_last:
            return


def _length(job: AnyJob) -> int:
    return len(job.envelope.body) + (len(job.error.traceback) if isinstance(job, FailedJob) else 0)


def _jobs_of_queue(
    driver: Inspectable,
    queue: str,
    state: State | None,
    after: str | None,
    convert: Callable[[StoredJob], dict[str, Any]],
    size: int,
) -> Iterator[dict[str, Any]]:
    while True:
        page = [convert(job) for job in driver.jobs(queue, state=state, after=after, limit=size)]
        yield from page
        if len(page) < size:
            return
        after = page[-1]["id"]


def _jobs_by_id(
    driver: ListsAllJobs,
    queues: Collection[str],
    after: str | None,
    limit: int,
    convert: Callable[[StoredJob], dict[str, Any]],
) -> Iterator[dict[str, Any]]:
    def read(after: str | None, size: int) -> list[tuple[str | None, StoredJob]]:
        return [(job.envelope.id, job) for job in driver.all_jobs(after=after, limit=size)]

    # A damaged job may name a queue that cannot be.
    return _read_growing(read, after, limit, lambda _, job: convert(job) if job.envelope.queue in queues else None)


SEARCHED_JOBS = 5_000
"""The most jobs that are read for one page of a search."""

_SEARCH_SECONDS = 0.15


@dataclass(frozen=True, slots=True)
class Page:
    """The jobs that a search has found, as rows. `last` is the row after which it goes on, None at the end.

    `read` is the number of jobs that were looked at.
    """

    rows: list[dict[str, Any]]
    last: dict[str, Any] | None
    read: int


def first_wanted(rows: Iterable[dict[str, Any]], *, limit: int) -> Page:
    """Return up to `limit` rows whose "is_wanted" is true. Stops after `SEARCHED_JOBS` rows, and a search after 150 ms.

    The first row may take longer, because some drivers need a page of every queue.
    """
    wanted: list[dict[str, Any]] = []
    read, last, ends = 0, None, float("inf")
    for row in rows:
        if len(wanted) == limit or (len(wanted) < read and clock.monotonic() > ends):
            return Page(wanted, last, read)
        if not read:
            ends = clock.monotonic() + _SEARCH_SECONDS
        read, last = read + 1, row
        if row["is_wanted"]:
            wanted.append(row)
        if read == SEARCHED_JOBS:
            return Page(wanted, last, read)
    return Page(wanted, None, read)


def read_causes(driver: Driver, *, limit: int = 50, with_latest: bool = True) -> list[FailureCause]:
    """Return the causes of the failed jobs, that of the latest failure first. Empty if the driver groups none.

    Without the latest jobs nothing is written: only those count that have been grouped, by a supervisor or a page.
    """
    if not isinstance(driver, GroupsFailedJobs):
        return []
    try:
        if with_latest:
            with suppress(StoreRefused):  # another transaction holds the jobs: a later page groups them
                group_new_failures(driver)
        return driver.causes(limit=limit)
    except SchemaMissing:
        return []


def group_new_failures(driver: Driver, *, seconds: float = _GROUP_SECONDS) -> int:
    """Give their causes to failed jobs that have none, for about so many seconds, and return how many were grouped."""
    ends, total = clock.monotonic() + seconds, 0
    while isinstance(driver, GroupsFailedJobs) and (grouped := driver.group_failed()):
        total += grouped
        if clock.monotonic() >= ends:
            break
    return total


def require_causes(driver: Driver, cause: str | None) -> None:
    """Raise an error if a cause is given and the driver groups no failed jobs. Group the latest ones."""
    if cause is not None and not isinstance(driver, GroupsFailedJobs):
        raise InvalidArgument("This driver does not group failed jobs by their cause.")
    if cause is not None:
        group_new_failures(driver)


def with_cause(method: Callable[..., T], cause: str | None) -> Callable[..., T]:
    """Return a method of a driver, such as `retry_many`, for the failed jobs of this cause; None: for all.

    A driver that groups no failed jobs has no such argument.
    """
    return method if cause is None else partial(method, cause=cause)
