"""Values that the dispatcher, the driver and the worker pass to each other.

Instants are epoch seconds by the store's clock, durations are seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import TypeVar, dataclass_transform

T = TypeVar("T")


@dataclass_transform(frozen_default=True)
def fast_dataclass(cls: type[T]) -> type[T]:
    """Make a dataclass with slots that the type checker treats as frozen; equal and hashed by its fields.

    Nothing prevents a change at run time: `frozen=True` would make each new object take five times as long, and several
    are created for each job.
    """
    make: Callable[[type[T]], type[T]] = dataclass(slots=True, unsafe_hash=True)
    return make(cls)


@fast_dataclass
class After:
    """A delay: this many seconds after the store's current time."""

    seconds: float


@fast_dataclass
class At:
    """An instant, in epoch seconds."""

    instant: float


When = After | At

NOW = After(0.0)


def instant(when: When, now: float) -> float:
    """Return the instant that `when` means if the store's current time is `now`."""
    match when:
        case After(seconds):
            return now + seconds
        case At(at):
            return at


@fast_dataclass
class Key:
    """A unique key, held by one job at a time.

    Stores compare `digest`; `said` is for display. The job holds the key until the job has ended, or with
    `until_processing` until its body starts, and never longer than `seconds`.
    """

    digest: str
    said: str
    until_processing: bool = False
    seconds: float | None = None


@fast_dataclass
class Partition:
    """The partition of a job: its jobs run one at a time, in the order of their dispatch.

    Stores compare `number`, which is made from the queue and the key (see `partition_of`); `said` is for display. With
    `stops` the other jobs also wait while this one is stored as a failed job.
    """

    queue: str
    number: int
    said: str
    stops: bool = False


@fast_dataclass
class Ties:
    """What else changes when the job ends: its unique key, its chain and its place there (from 1), its batch.

    `is_callback`: the job is not part of the chain or batch itself, but runs when one of those jobs has ended. The end
    also lets the next job of the `partition` run.
    """

    key: Key | None = None
    chain: str | None = None
    link: int = 0
    batch: str | None = None
    is_callback: bool = False
    partition: Partition | None = None


@fast_dataclass
class Envelope:
    """A stored job: its signed body, and the fields that a store must be able to read.

    The body is never re-encoded or re-signed. `retried_from` is the id of the failed job that this one repeats. `ties`
    is None for a single job without a unique key and a partition, which costs nothing then.
    """

    id: str
    name: str
    queue: str
    body: str = field(repr=False)  # error trackers send the repr of local variables
    retried_from: str | None = None
    ties: Ties | None = None

    @property
    def owner(self) -> str | None:
        """The id of the job's chain or batch, or None."""
        return None if self.ties is None else self.ties.chain or self.ties.batch

    @property
    def stops_partition(self) -> bool:
        """Whether the job blocks its partition after a permanent failure."""
        return self.partition is not None and self.partition.stops

    @property
    def partition(self) -> Partition | None:
        """The partition of the job, or None."""
        return None if self.ties is None else self.ties.partition


@fast_dataclass
class Counters:
    """How often a job has started its body, raised an error, been released, and been interrupted."""

    attempts: int = 0
    errors: int = 0
    releases: int = 0
    interruptions: int = 0

    def plus(self, *, attempts: int = 0, errors: int = 0, releases: int = 0, interruptions: int = 0) -> Counters:
        """Return the counters with these numbers added; negative numbers subtract."""
        return Counters(
            self.attempts + attempts,
            self.errors + errors,
            self.releases + releases,
            self.interruptions + interruptions,
        )


class Event(Enum):
    """The kinds of entries in a job's history: everything that keeps an attempt from succeeding."""

    RELEASED = "released"
    ERROR = "error"
    TIMED_OUT = "timed-out"
    LEASE_EXPIRED = "lease-expired"
    INTERRUPTED = "interrupted"
    WORKER_DIED = "worker-died"
    UNKNOWN_JOB = "unknown-job"
    NEWER_VERSION = "newer-version"
    RETRIED = "retried"


@fast_dataclass
class Entry:
    """One entry of a job's history: what happened, when, in which attempt, why, and until when the job was delayed.

    `traceback` is that of the error. A history keeps it for the latest error only. `seconds` is how long the attempt
    ran; None if it had not started, or if an earlier release has written the entry.
    """

    event: Event
    at: float
    attempt: int
    reason: str = ""
    until: float | None = None
    traceback: str = ""
    seconds: float | None = None


@fast_dataclass
class ErrorRecord:
    """A failure in storable form: see `history.describe`."""

    type: str
    message: str
    traceback: str = ""
    causes: tuple[str, ...] = ()


@fast_dataclass
class Reservation:
    """One job, given to one worker for the length of a lease.

    `counters.attempts` includes this attempt. Only the driver that wrote the `receipt` can read it; a settlement with
    an outdated receipt is refused. `now` is the store's clock when the job was reserved. `due` is the instant for which
    the job was delayed, if it waited in that state.
    """

    envelope: Envelope
    counters: Counters
    receipt: str
    now: float
    pushed_at: float
    retry_until: float | None = None
    history: tuple[Entry, ...] = ()
    due: float | None = field(default=None, compare=False)

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        return self.counters.attempts

    @property
    def due_since(self) -> float:
        """When the job became due: the end of its delay, or its push."""
        return self.pushed_at if self.due is None else max(self.due, self.pushed_at)


@fast_dataclass
class Ack:
    """Settlement: the job has ended and leaves the store. `skipped`: it ended without doing its work."""

    reservation: Reservation
    skipped: bool = False


@fast_dataclass
class Release:
    """Settlement: the job returns to its queue, due at `due`, with these counters and one more entry in its history."""

    reservation: Reservation
    due: When
    counters: Counters
    entry: Entry


@fast_dataclass
class Fail:
    """Settlement: the job has failed permanently. Its record is written and the job removed in one step."""

    reservation: Reservation
    error: ErrorRecord
    counters: Counters
    entry: Entry | None = None


Settlement = Ack | Release | Fail


@fast_dataclass
class Room:
    """Prefetch limit of one pop: at most `limit` jobs, and no more once they fill `box` seconds of expected run time.

    So no prefetched job waits longer than `box` for the jobs before it, if all of them take as long as expected.

    `means` holds the mean run time of the jobs of each name, in seconds. A job is only popped alone if its name is not
    in `means`, if it had an earlier attempt, or if it was interrupted: its run time is unknown.
    """

    limit: int = 1
    box: float = 0.02
    means: Mapping[str, float] = field(default_factory=dict)

    def expected(self, name: str, counters: Counters) -> float:
        """Return the expected run time of a waiting job, in seconds; `counters` are those before this attempt."""
        if counters.attempts or counters.interruptions:
            return float("inf")
        return self.means.get(name, float("inf"))

    def fits(self, expected: float, *, taken: int, used: float) -> bool:
        """Whether a job fits beside `taken` other jobs that fill `used` seconds. The first job always fits."""
        return taken == 0 or (taken < self.limit and used < self.box and expected <= self.box)


@fast_dataclass
class Popped:
    """The result of a pop. `next_due` is when the next delayed job or lease falls due, if no job was due now."""

    reservations: tuple[Reservation, ...]
    now: float
    next_due: float | None = None
    reclaimed: tuple[Reclaimed, ...] = ()


@fast_dataclass
class Reclaimed:
    """A job whose lease had expired and which this pop reclaimed. `charged`: its attempt stays counted."""

    envelope: Envelope
    attempt: int
    charged: bool


@fast_dataclass
class Followed:
    """A job that was stored in the step that ended another job: the next one of a chain, or a callback.

    If another job holds its unique key, `holder` is the id of that job. The new job was dropped then, and its chain
    with it.
    """

    envelope: Envelope
    holder: str | None = None


@fast_dataclass
class Settled:
    """The result of `settle`: the stale settlements, and the jobs that followed from the others."""

    stale: tuple[Settlement, ...] = ()
    followed: tuple[Followed, ...] = ()


@fast_dataclass
class Exchange:
    """The result of `exchange`: those of a `settle` and a `pop`."""

    settled: Settled
    popped: Popped

    @property
    def stale(self) -> tuple[Settlement, ...]:
        """The stale settlements."""
        return self.settled.stale


@fast_dataclass
class Progress:
    """The progress that a running job reports through `current_job.progress`."""

    done: float
    total: float | None = None
    message: str = ""


class Hook(Enum):
    """What happened to a failed job's `failed()` method."""

    PENDING = "pending"
    RAN = "ran"
    RAISED = "raised"
    NONE = "none"
