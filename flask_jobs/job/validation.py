"""Validates the jobs and middleware that an application passes in."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

from .._internal.introspection import signature_of
from .._internal.unused_jobs import unused
from ..errors import InvalidArgument
from .base import Job, Middleware
from .tasks import Task


def require_job(job: object) -> None:
    """Raise `InvalidArgument` with a suggested fix unless the value is a `Job` instance."""
    if isinstance(job, Job):
        unused.pop(id(job), None)
        return
    if isinstance(job, Task):
        raise InvalidArgument(f"{job.__name__} is a task: call it with its arguments to get the job to dispatch.")
    raise InvalidArgument(f"Only a job can be dispatched, an instance of a Job class; this is {_describe(job)}.")


def require_body(job: Job) -> None:
    """Raise `InvalidArgument` if the job's class does not define `handle()`."""
    if type(job).handle is Job.handle:
        raise InvalidArgument(f"{type(job).__qualname__} has no handle() method. Define the job's work there.")


def require_no_arguments(cls: type[Job]) -> None:
    """Raise `InvalidArgument` if the class's `handle()` requires arguments, because workers pass none."""
    handle = inspect.getattr_static(cls, "handle")
    if inspect.isabstract(cls) or not inspect.isfunction(handle):
        return
    try:
        # Do not unwrap decorators, because they may supply the wrapped function's arguments.
        signature_of(handle, follow_wrapped=False).bind("self")
    except TypeError as error:
        raise InvalidArgument(
            f"{cls.__qualname__}.handle() must take only self, because a worker calls it without arguments: {error}. "
            "Get what it needs inside handle(), for example from current_app, or store it in __init__()."
        ) from None


def _describe(thing: object) -> str:
    if isinstance(thing, type) and issubclass(thing, Job):
        return f"the class {thing.__qualname__}: call it with its arguments"
    if isinstance(thing, type):
        return f"the class {thing.__qualname__}"
    if inspect.isfunction(thing):
        return f"the function {thing.__qualname__}: put @jobs.task('some.name') above it and call it"
    return f"an object of type {type(thing).__qualname__}"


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
