"""Finds delayed jobs that are waiting for another attempt, and groups them by cause."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from ...app_state import BoundConnection
from ...driver import Inspectable, history
from ...driver.causes import cause_of, place_of
from ...driver.envelope import ErrorRecord, Event
from ...driver.holds import held_entries, hold_of
from ...driver.stored import State, StoredJob
from ..formatting import iso
from .browsing import listed_jobs
from .search import Search

# These history entries have no exception type.
_ERROR_TYPES = {Event.TIMED_OUT: "Timeout", Event.WORKER_DIED: "Worker crash"}


@dataclass(frozen=True, slots=True)
class Retry:
    """A job whose latest attempt failed or was held back, and that will run again at `due`."""

    id: str
    name: str
    queue: str
    attempts: int
    due: float
    failed_at: float
    error: ErrorRecord
    place: str
    cause: str

    @classmethod
    def of(cls, job: StoredJob) -> Retry | None:
        """Return the job's pending retry, or None if it is not held back and no attempt has failed."""
        if (failure := _latest_hold(job) or _latest_failure(job)) is None:
            return None
        at, error = failure
        return cls(
            id=job.envelope.id,
            name=job.name,
            queue=job.envelope.queue,
            attempts=job.counters.attempts,
            due=job.due or at,
            failed_at=at,
            error=replace(error, traceback=""),
            place=place_of(error),
            cause=cause_of(job.name, error),
        )

    @property
    def state(self) -> str:
        """The name of the job's state: "held back" or "retrying"."""
        return "held back" if self.error.type.startswith("Held back (") else "retrying"

    def document(self) -> dict[str, Any]:
        """Return the retry as JSON."""
        return {
            "id": self.id,
            "name": self.name,
            "queue": self.queue,
            "attempts": self.attempts,
            "due": iso(self.due),
            "cause": self.cause,
            "place": self.place,
            "error": {"type": self.error.type, "message": self.error.message},
        }


@dataclass(slots=True)
class RetryCause:
    """The number of retries that share a cause, and the retry that is due first."""

    next: Retry
    count: int = 0

    def document(self) -> dict[str, Any]:
        """Return the cause as JSON."""
        return {"cause": self.next.cause, "count": self.count, "next": self.next.document()}


def latest_error(job: StoredJob) -> str:
    """Return the type and message of the job's latest failed attempt, or an empty string."""
    failure = _latest_failure(job)
    return "" if failure is None else error_text(failure[1])


def error_text(error: ErrorRecord) -> str:
    """Return the searchable text of an error."""
    return f"{error.type}: {error.message}"


def scan_retries(
    bound: BoundConnection,
    search: Search,
    *,
    limit: int,
    name: str | None = None,
    cause: str | None = None,
    after: str | None = None,
    redact: Callable[[StoredJob], StoredJob] = lambda job: job,
) -> Iterator[dict[str, Any]]:
    """Scan up to `limit` delayed jobs, and yield one row per job in the format that `first_matches` expects.

    Matching rows have "retry" and "envelope" keys. `cause` may be a prefix. No store has an index of retries, because
    maintaining one would slow down every failed attempt.
    """
    driver = bound.require(Inspectable)
    read_fields = bound.state.serializer.open_fields

    def row(job: StoredJob) -> dict[str, Any]:
        retry = Retry.of(redact(job)) if name in (None, job.name) else None
        is_match = (
            retry is not None
            and retry.cause.startswith(cause or "")
            and search.matches(job.envelope, error_text(retry.error), at=retry.failed_at, read_fields=read_fields)
        )
        return {"id": job.envelope.id, "is_match": is_match, "retry": retry, "envelope": job.envelope}

    return listed_jobs(driver, queue=search.queue, state=State.DELAYED, after=after, limit=limit, convert=row)


def group_retries(retries: Iterable[Retry]) -> list[RetryCause]:
    """Group retries by cause, largest group first."""
    causes: dict[str, RetryCause] = {}
    for retry in retries:
        group = causes.setdefault(retry.cause, RetryCause(retry))
        group.count += 1
        if retry.due < group.next.due:
            group.next = retry
    return sorted(causes.values(), key=lambda group: -group.count)


def _latest_hold(job: StoredJob) -> tuple[float, ErrorRecord] | None:
    if not (held := held_entries(job.history)) or (hold := hold_of(held[-1])) is None:
        return None
    return held[-1].at, ErrorRecord(f"Held back ({hold.name.lower().replace('_', ' ')})", hold.value)


def _latest_failure(job: StoredJob) -> tuple[float, ErrorRecord] | None:
    for entry in reversed(history.since_wait(job.history)):
        if entry.event is Event.RETRIED:  # earlier entries belong to the original failed job
            return None
        if entry.event is Event.ERROR:
            kind, _, message = entry.reason.partition(":")
            return entry.at, ErrorRecord(kind, message.strip(), entry.traceback)
        if entry.event in _ERROR_TYPES:
            return entry.at, ErrorRecord(_ERROR_TYPES[entry.event], entry.reason, entry.traceback)
    return None
