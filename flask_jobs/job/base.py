"""The `Job` class that applications subclass, and the interface of its middleware."""

from __future__ import annotations

import datetime as dt
import inspect
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, ClassVar, Literal, Protocol

from .._internal.redaction import sensitive_names
from ..errors import InvalidArgument

Duration = float | dt.timedelta
"""A duration in the public API: a number of seconds or a timedelta."""

Backoff = Duration | Sequence[Duration] | Callable[[int], Duration] | None

Deadline = Duration | dt.datetime | Callable[[], Duration | dt.datetime | None] | None


class Middleware(Protocol):
    """Code that runs around a job's `handle()` method.

    If the middleware does not call `call_next()`, the job is skipped. If the middleware raises
    `ReleaseJob(delay)`, the job is requeued.
    """

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Call `call_next()` to run the inner middleware and the job itself."""


def checked_middleware(value: object, *, what: str) -> tuple[Middleware, ...]:
    """Return a list of middleware as a tuple, or raise `InvalidArgument`."""
    if isinstance(value, list | tuple) and all(hasattr(m, "handle") and not isinstance(m, type) for m in value):
        return tuple(value)
    raise InvalidArgument(
        f"{what} must be a list of instances with a handle(job, call_next) method, such as [RateLimited('emails')]."
    )


def find_async_middleware(layers: object) -> Iterator[str]:
    """Yield a message for each asynchronous middleware in the list, since it would make every job fail."""
    for layer in layers if isinstance(layers, list | tuple) else ():
        if inspect.iscoroutinefunction(layer.handle) or inspect.isasyncgenfunction(layer.handle):
            yield f"{type(layer).__name__}.handle() is async. Write it with def: it also wraps async jobs."


class Job:
    """A unit of background work. Subclasses must define `handle()`; everything else is optional.

    The constructor runs once, at dispatch. The worker restores the instance's attributes without calling it. Only
    instance attributes are stored, so changing a class attribute also affects jobs that are already queued.
    """

    __slots__ = ()

    max_attempts: int = 3
    """The maximum number of attempts; 0 means no limit."""

    max_exceptions: int | None = None
    """The number of exceptions after which the job fails permanently; None means no limit."""

    backoff: Backoff = None
    """The retry delay in seconds: a number, a list with one delay per attempt (the last repeats), or a method that
    takes the attempt number. None means exponential backoff with jitter (see `policy.default_backoff`).
    """

    retry_until: Deadline = None
    """The deadline for retries, fixed at dispatch. It does not apply to the first attempt. If the job does not also set
    `max_attempts`, the deadline replaces that limit.
    """

    # `Any` allows a timedelta without causing type errors in code that treats the value as a number.
    timeout: float | Any | None = None
    """The time limit per attempt, in seconds or as a timedelta. 0 means no limit, and None uses the worker's limit."""

    fail_on_timeout: bool = False
    """Whether a timeout fails the job without a retry."""

    prefetch: int | None = None
    """Set to 1 to prevent workers from prefetching this job with other jobs. None uses the connection's setting."""

    max_releases: int | None = None
    """How many times the job may be released before `handle()` starts. None means no limit."""

    max_interruptions: int = 20
    """How many times worker shutdowns may interrupt the job before it fails."""

    queue: str | None = None
    """The queue to use unless the dispatch specifies one. None means the connection's queue."""

    connection: str | None = None
    """The connection to use unless the dispatch specifies one. None means JOBS_DEFAULT."""

    after_commit: bool | None = None
    """Whether a dispatch waits for the open transaction to commit. None uses the connection's setting."""

    unique: bool | Literal["until_finished", "until_processing"] = False
    """Whether to drop duplicates, which are jobs on the same connection with the same name and `unique_id()`. The job
    stays unique until it finishes or, with ``"until_processing"``, until `handle()` starts.
    """

    unique_for: Duration | None = None
    """How long after dispatch the unique key expires, in seconds. None means no expiry."""

    partition_stops: bool = False
    """Whether a permanent failure blocks the job's partition until the job is retried or forgotten."""

    delete_when_missing: bool | None = None
    """Whether to skip the job if a database row that it refers to no longer exists. None uses the model's setting."""

    # The next three options have no value here, because a dataclass field of the same name would use it as a default.
    keep_result: ClassVar[Duration | None]
    """How many seconds to keep the return value for `Jobs.find_job` and `Jobs.results`. By default it is not kept."""

    atomic: ClassVar[bool]
    """Whether the job's writes and the jobs it dispatches are committed together, exactly once. Off by default."""

    expires: ClassVar[Duration | dt.datetime | None]
    """Skip the job unless it starts within this many seconds of its due time, or by this aware datetime."""

    version: int = 1
    """The version of the stored fields. When the fields change, increment it and register an upcaster."""

    sensitive: tuple[str, ...] = ()
    """The names of fields that are never logged or shown. Subclasses extend the names set by their base classes."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        names = dict.fromkeys(name for base in cls.__mro__ for name in sensitive_names(vars(base).get("sensitive")))
        if isinstance(cls.sensitive, Iterable | None) and names.keys() - sensitive_names(cls.sensitive):
            cls.sensitive = tuple(names)

    def handle(self) -> object:
        """Do the work. May be `async def`. The return value is stored if the job sets `keep_result`."""
        raise TypeError(f"{type(self).__name__} has no handle() method. Define the job's work there.")

    def middleware(self) -> Sequence[Middleware]:
        """Return the middleware around `handle()`, outermost first."""
        return ()

    def unique_id(self) -> str | int | uuid.UUID:
        """Return the id used to detect duplicates of a unique job. Called once, at dispatch. Visible to operators."""
        return ""

    def partition_key(self) -> str | int | uuid.UUID | None:
        """Return the key of the job's partition, such as "customer:7", or None. Called once, at dispatch.

        Jobs of one queue with the same key run one at a time, in dispatch order. Operators see the key.
        """
        return None

    def failed(self, error: BaseException) -> None:
        """Handle a permanent failure. Called once, after the failure is stored."""

    def display_name(self) -> str:
        """Return a label shown after the registered name, such as "invoice 17". Called once, at dispatch."""
        return ""

    def tags(self) -> Iterable[str]:
        """Return the tags shown with the job, such as "customer:7". Called once, at dispatch."""
        return ()


def is_set(job: Job | type[Job], option: str) -> bool:
    """Whether the option is set on the instance or on a subclass of `Job`, rather than inherited from `Job`."""
    if isinstance(job, Job) and option in getattr(job, "__dict__", ()):
        return True
    cls = job if isinstance(job, type) else type(job)
    own = cls.__mro__[: cls.__mro__.index(Job)]
    return any(option in vars(c) for c in own)
