"""Job state transitions shared by all drivers. Pure functions."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from enum import Enum
from itertools import chain, count
from typing import Protocol, TypeVar

from ..driver import PORTION, history
from ..driver.envelope import Ack, Counters, Entry, Envelope, ErrorRecord, Event, Fail, Progress
from ..driver.pushes import Push, Pushed, Role
from ..driver.stored import StoredBatch
from ..driver.validation import queue_name
from ..errors import KeyHeld

T = TypeVar("T")

RECLAIMED_AT_ONCE = 100
"""The maximum number of expired leases that one pop reclaims."""


class Placed(Protocol):
    """A ready or delayed job with its sort position. `at` is negative if the job is at the front of the queue."""

    @property
    def at(self) -> float: ...


R = TypeVar("R", bound=Placed)


def check_names(pushes: Iterable[Push]) -> None:
    """Raise `InvalidArgument` for an invalid queue name. Drivers call this before they store anything."""
    for queue in {push.envelope.queue for push in pushes}:
        queue_name(queue)


def in_turn(ready: Iterator[R], due: Iterator[R], *, due_first: bool) -> Iterator[R]:
    """Yield the jobs of a queue in pop order. Consumes the iterators lazily.

    Jobs at the front of the queue come first. Then ready jobs and due delayed jobs alternate, so that neither kind
    starves the other.
    """
    row = next(ready, None)
    while row is not None and row.at < 0:
        yield row
        row = next(ready, None)
    fresh = ready if row is None else chain([row], ready)
    sources = [due, fresh] if due_first else [fresh, due]
    while sources:
        for source in tuple(sources):
            row = next(source, None)
            if row is None:
                sources.remove(source)
            else:
                yield row


def taken_in(counters: Counters, *, alone: bool, now: float) -> tuple[Counters, Entry]:
    """Return the updated counters and the history entry for a job whose lease has expired.

    If the job was popped alone, it may have crashed its worker, so the attempt counts. If it was popped with other
    jobs, it may never have started, so the attempt does not count. Such a job is popped alone from then on.
    """
    attempt_number = counters.attempts
    if alone:
        return counters, Entry(Event.LEASE_EXPIRED, now, attempt_number, "the lease expired")
    given_back = counters.plus(attempts=-1, interruptions=1)
    reason = "the lease expired; fetched together with other jobs"
    return given_back, Entry(Event.INTERRUPTED, now, attempt_number, reason)


def retried(job_id: str, counters: Counters, now: float, due: float | None = None) -> Entry:
    """Return the history entry for a retry of the failed job with this id. `due` is given if the retry is delayed."""
    return Entry(Event.RETRIED, now, counters.attempts, f"repeats {job_id}", due)


def key_held(job: Envelope, holder: str) -> KeyHeld:
    """Return the error to raise when a job cannot be retried because a different job holds its unique key."""
    said = "" if job.ties is None or job.ties.key is None else f" {job.ties.key.said!r}"
    return KeyHeld(
        f"The failed job {job.id} ({job.name}) is not retried: its unique key{said} is held by the job {holder}. "
        f"Retry the failed job when {holder} has ended, or cancel {holder}.",
        holder=holder,
    )


def storable(error: ErrorRecord) -> ErrorRecord:
    """Return a copy of the error without characters that a store may reject."""
    return ErrorRecord(
        type=history.storable(error.type),
        message=history.storable(error.message),
        traceback=history.storable(error.traceback),
        causes=tuple(history.storable(cause) for cause in error.causes),
    )


def dump_progress(progress: Progress) -> str:
    """Serialize a job's progress for storage."""
    return json.dumps([progress.done, progress.total, progress.message])


def load_progress(text: str | bytes | None) -> Progress | None:
    """Deserialize a job's progress. Return None if there is none."""
    if not text:
        return None
    try:
        done, total, message, *_ = json.loads(text)
    except (ValueError, TypeError):  # corrupt progress must not make the whole job unreadable
        return None
    return Progress(done, total, message)


def moved_deadline(retry_until: float | None, *, pushed_at: float, now: float) -> float | None:
    """Return the deadline of a retried job. The job gets its original time window again, starting now."""
    return None if retry_until is None else now + (retry_until - pushed_at)


class End(Enum):
    """The outcome of a job, as reported to its chain and batch.

    `REMOVED` means the job was cancelled or deleted. `SKIPPED` means it never ran, or skipped itself.
    """

    DONE = "done"
    FAILED = "failed"
    SKIPPED = "skipped"
    REMOVED = "removed"

    @classmethod
    def of(cls, settlement: Ack | Fail) -> End:
        """Return the outcome that this settlement represents."""
        if isinstance(settlement, Fail):
            return cls.FAILED
        return cls.SKIPPED if settlement.skipped else cls.DONE


def has_failed_before(member: Envelope) -> bool:
    """Whether this member is a retry of a job that the batch has already counted as failed."""
    return member.retried_from is not None


def counted(batch: StoredBatch, end: End, *, again: bool, now: float) -> StoredBatch:
    """Return a copy of the batch that counts a member's outcome. Set `again` if the member has failed before."""
    if again and end is End.FAILED:
        return batch
    moved = replace(batch, failed=batch.failed - 1) if again else replace(batch, pending=batch.pending - 1)
    match end:
        case End.DONE:
            return replace(moved, done=moved.done + 1)
        case End.FAILED:
            cancels = not batch.allow_failures and batch.cancelled_at is None
            return replace(moved, failed=moved.failed + 1, cancelled_at=now if cancels else batch.cancelled_at)
        case End.SKIPPED | End.REMOVED:
            return replace(moved, skipped=moved.skipped + 1)


def with_members(batch: StoredBatch, results: Sequence[Pushed], *, assumed: int = 0) -> StoredBatch:
    """Return a copy of the batch that counts newly pushed members, of which `assumed` already count as pending."""
    stored = sum(result.stored for result in results) - assumed
    held = sum(result.holder is not None for result in results)
    return replace(
        batch, total=batch.total + stored + held, pending=batch.pending + stored, skipped=batch.skipped + held
    )


def callbacks_due(batch: StoredBatch) -> tuple[Role, ...]:
    """Return the callbacks that are due in the batch's current state, including any that have already run."""
    roles: list[Role] = []
    if batch.failed:
        roles.append(Role.CATCH)
    if batch.is_whole and not batch.pending:
        if not batch.failed and batch.cancelled_at is None:
            roles.append(Role.THEN)
        roles.append(Role.FINALLY)
    return tuple(roles)


def chunked(items: Sequence[T], size: int = PORTION) -> list[Sequence[T]]:
    """Split the items into chunks of at most `size`."""
    return [items[start : start + size] for start in range(0, len(items), size)]


def first_of_each(items: Iterable[T], limit: int, group: Callable[[T], object]) -> list[T]:
    """Return the first `limit` items of each group, in their original order."""
    counts: defaultdict[object, Iterator[int]] = defaultdict(count)
    return [item for item in items if next(counts[group(item)]) < limit]
