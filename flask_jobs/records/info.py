"""The status of a job, as `Jobs.find_job` returns it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import InitVar, dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, Generic, Literal, Protocol, TypeVar

from ..driver.envelope import Progress
from ..errors import NoResult

R_co = TypeVar("R_co", covariant=True)

EndReason = Literal["cancelled", "expired", "forgotten", "skipped"]

JobOutcome = Literal["succeeded", "failed", "cancelled", "expired", "skipped", "forgotten", "discarded"]


class Returns(Protocol[R_co]):
    """A protocol for jobs, generic in the return type of `handle()`."""

    def handle(self) -> R_co:
        """Run the job."""


class JobState(StrEnum):
    """The state of a job.

    - `WAITING`: ready, delayed, between attempts, in a wait, behind other jobs, or waiting for the caller's commit.
    - `RUNNING`: reserved by a worker.
    - `FAILED`: failed permanently.
    - `DONE`: succeeded, with a stored result.
    - `ENDED`: removed without a result, because it was cancelled, skipped or forgotten, or does not set `keep_result`.
    """

    WAITING = "waiting"
    RUNNING = "running"
    FAILED = "failed"
    DONE = "done"
    ENDED = "ended"


@dataclass(frozen=True)
class JobInfo(Generic[R_co]):
    """A snapshot of a job's status.

    `id` is the current id, which changes on a retry. `name` is None if the store has kept only the ended job's id.
    `attempt` counts the attempts since the job last yielded. `error` is a one-line summary of the latest failure.
    `reason` says why a job ended without running to completion. The times are in UTC, and `started_at` refers to the
    first attempt. What the store does not know is None.

    `outcome` is how the job ended. `chain` and `batch` are the id of its workflow, and `blocked_by` is the id of a
    failed job that it waits for.

    A snapshot can be copied, pickled and passed to `jsonify`, which omits `meta` and `value`. After unpickling, these
    two are decoded by the current app.
    """

    id: str
    name: str | None
    state: JobState
    attempt: int = 0
    progress: Progress | None = None
    error: str | None = None
    _decode: None = field(default=None, repr=False, compare=False)  # programs may delete this key from `asdict()`
    queue: str | None = None
    dispatched_at: datetime | None = None
    started_at: datetime | None = None
    ended_at: datetime | None = None
    reason: EndReason | None = None
    # An `InitVar` is not a field, so `jsonify` leaves it out. `dataclasses.replace` still copies it.
    _decode_value: InitVar[Callable[[], R_co] | None] = None
    _decode_meta: InitVar[Callable[[], Mapping[str, Any]] | None] = None
    outcome: JobOutcome | None = None
    chain: str | None = None
    batch: str | None = None
    blocked_by: str | None = None
    _connection: InitVar[str | None] = None

    def __post_init__(
        self,
        _decode_value: Callable[[], R_co] | None,
        _decode_meta: Callable[[], Mapping[str, Any]] | None,
        _connection: str | None,
    ) -> None:
        if _connection is not None:
            object.__setattr__(self, "_connection", _connection)
        if _decode_value is not None:
            object.__setattr__(self, "_decode_value", _decode_value)
        if _decode_meta is not None:
            object.__setattr__(self, "_decode_meta", _decode_meta)

    @property
    def meta(self) -> Mapping[str, Any]:
        """The job's metadata, decoded on each access. It is empty if the job has none, or if it is no longer kept."""
        decode: Callable[[], Mapping[str, Any]] = vars(self).get("_decode_meta", dict)
        return decode()

    @property
    def has_ended(self) -> bool:
        """Whether the job is neither waiting nor running."""
        return self.state not in (JobState.WAITING, JobState.RUNNING)

    @property
    def value(self) -> R_co:
        """The job's return value, decoded on each access. Raises `NoResult` unless the state is `DONE`."""
        decode: Callable[[], R_co] | None = vars(self).get("_decode_value")
        if decode is None:
            advice = "See .error for the cause." if self.state is JobState.FAILED else "Check for 'done' first."
            raise NoResult(f"Job {self.id} has no result: its state is '{self.state}'. {advice}")
        return decode()


def connection_of(info: JobInfo[Any]) -> str | None:
    """Return the name of the connection on which the job was found."""
    return vars(info).get("_connection")


@dataclass(frozen=True)
class WorkerInfo:
    """A worker process, as of its supervisor's latest heartbeat. `job_ids` are the jobs that it was running."""

    host: str
    pid: int
    queues: tuple[str, ...]
    pool: str | None
    job_ids: tuple[str, ...]
    is_paused: bool
    is_stopping: bool
