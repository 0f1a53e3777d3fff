"""Validates the jobs that an application registers or dispatches."""

from __future__ import annotations

import inspect

from .._internal.introspection import signature_of
from .._internal.unused_jobs import unused
from ..errors import InvalidArgument
from .base import Job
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
