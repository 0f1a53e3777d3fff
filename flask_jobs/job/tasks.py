"""Tasks: functions that are dispatched as jobs."""

from __future__ import annotations

import datetime as dt
import inspect
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Literal, ParamSpec, TypedDict, TypeVar

from .._internal.task_calls import Parameters, explain_mismatch
from .._internal.unused_jobs import unused, warn_if_dropped
from .base import Duration, Job, Middleware

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class ConsumerOptions(TypedDict, total=False):
    """The `TaskOptions` without `queue` and `connection`, which are parameters of `Jobs.consumer`."""

    max_attempts: int
    max_exceptions: int | None
    backoff: Duration | Sequence[Duration] | Callable[..., Duration] | None
    retry_until: Duration | dt.datetime | Callable[..., Duration | dt.datetime | None] | None
    timeout: Duration | None
    fail_on_timeout: bool
    prefetch: int | None
    max_releases: int | None
    max_interruptions: int | None
    after_commit: bool | None
    unique: bool | Literal["until_finished", "until_processing"] | str  # `str` allows non-literal values
    unique_for: Duration | None
    partition_stops: bool
    delete_when_missing: bool | None
    keep_result: Duration | None
    atomic: bool
    expires: Duration | dt.datetime | None
    version: int
    sensitive: Iterable[str] | None
    unique_id: Callable[..., str | int | uuid.UUID] | None
    partition_key: Callable[..., str | int | uuid.UUID | None] | None
    display_name: Callable[..., str] | None
    middleware: Sequence[Middleware] | Callable[..., Iterable[Middleware]] | None
    failed: Callable[..., object] | None
    tags: Sequence[str] | Callable[..., Iterable[str]] | None


class TaskOptions(ConsumerOptions, total=False):
    """The keyword arguments of `Jobs.task`, for annotating shared options. `Job` describes each of them."""

    queue: str | None
    connection: str | None


class TaskJob(Job):
    """A job that calls a function. Its stored fields are the arguments of the call.

    Other attributes cannot be set, because they would not be stored. Options belong to the task.
    """

    __slots__ = ("__weakref__", "arguments")

    function: ClassVar[Callable[..., Any]]
    signature: ClassVar[inspect.Signature]
    parameters: ClassVar[Parameters]

    def __init__(self, arguments: Mapping[str, object]) -> None:
        self.arguments: dict[str, Any] = dict(arguments)

    def handle(self) -> object:
        """Call the function with the stored arguments."""
        return self.call_with_arguments(type(self).function)

    def call_with_arguments(self, function: Callable[..., Any]) -> Any:
        """Call any function with the stored arguments and return its result."""
        if unused:
            unused.pop(id(self), None)
        return self.parameters.call(function, self.arguments)


class Task(Generic[P, R_co]):
    """A function that can be dispatched. Calling the task returns a job; `call` runs the function directly."""

    def __init__(self, function: Callable[P, R_co], job: type[TaskJob]) -> None:
        self.call = function
        self.job = job
        self.__name__ = getattr(function, "__name__", job.__name__)
        self.__doc__ = function.__doc__
        self.__wrapped__ = function

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> TaskJob:
        """Return the job that will call the function with these arguments."""
        try:
            job = self.job(self.job.parameters.bind(args, kwargs))
        except TypeError as error:
            problem, cause = f"{self.__name__}(): {error}", explain_mismatch(self.__wrapped__, args, kwargs)
            raise TypeError(f"{problem}. {cause}" if cause else problem) from None
        warn_if_dropped(job, self.__name__)
        return job

    if not TYPE_CHECKING:  # type checkers would otherwise accept any attribute

        def __getattr__(self, name: str) -> object:
            is_foreign = name in {"delay", "apply_async", "enqueue"}
            hint = f" Use jobs.dispatch({self.__name__}(...))." if is_foreign else ""
            raise AttributeError(f"A task has no attribute {name!r}.{hint}")


def body_of(cls: type[Job]) -> Callable[..., Any]:
    """Return the function of a task, or the `handle` method of any other job class."""
    return cls.function if issubclass(cls, TaskJob) else cls.handle
