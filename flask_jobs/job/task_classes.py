"""Builds the job class of a task from its function and options."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from .._internal.introspection import signature_of
from .._internal.task_calls import VARIADIC, Parameters
from ..errors import InvalidArgument
from .base import Job
from .tasks import TaskJob
from .validation import checked_middleware

TASK_HOOKS = ("middleware", "failed", "tags")
"""Methods of `Job` that a task sets through options."""


def task_job(function: Callable[..., Any], options: Mapping[str, object]) -> type[TaskJob]:
    """Create a job class for the function, with `options` as its class attributes.

    The options `unique_id`, `partition_key` and `display_name` are functions, called with the task's arguments.
    `middleware` and `tags` may be either such functions or lists. `failed` receives the error before the arguments.
    """
    if isinstance(options.get("display_name"), str):
        raise InvalidArgument("display_name of a task must be a function that takes the arguments of the task.")
    found = {name: options.get(name) for name in ("unique_id", "partition_key", "display_name")}
    methods = {name: _method(function) for name, function in found.items() if callable(function)}
    signature = signature_of(function)
    members = {
        "__slots__": (),
        "function": staticmethod(function),
        "signature": signature,
        "parameters": Parameters(signature),
        "__module__": function.__module__,
        "__qualname__": function.__qualname__,
        "__doc__": function.__doc__,
        **options,
        **methods,
        **{name: _hook(name, options[name], signature) for name in TASK_HOOKS if name in options},
    }
    return type(function.__name__, (TaskJob,), members)


def _method(function: Callable[..., Any]) -> Callable[[TaskJob], Any]:
    return lambda job: job.call_with_arguments(function)


def _hook(name: str, option_value: object, signature: inspect.Signature) -> object:
    """Return the method that implements one of the `TASK_HOOKS`."""
    if option_value is None:
        return getattr(Job, name)
    if name == "middleware" and not inspect.isroutine(option_value) and not isinstance(option_value, partial):
        option_value = checked_middleware(option_value, what="middleware")
    if name != "failed" and isinstance(option_value, list | tuple):
        return lambda job: option_value
    function = _checked_hook(name, option_value, signature)

    def method(job: TaskJob, *error: BaseException) -> object:
        bound = inspect.BoundArguments(signature, dict(job.arguments))
        bound.apply_defaults()
        return function(*error, *bound.args, **bound.kwargs)

    return method


def _checked_hook(name: str, option_value: Any, signature: inspect.Signature) -> Any:
    """Validate the hook's signature early, because it may not be called until a job fails in production."""
    leading = ["error"] if name == "failed" else []
    named = {each.name: None for each in signature.parameters.values() if each.kind not in VARIADIC}
    sample = inspect.BoundArguments(signature, named)
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            signature_of(option_value, follow_wrapped=False).bind(*leading, *sample.args, **sample.kwargs)
    except TypeError:
        kind = "a function" if leading else "a list, or a function"
        raise InvalidArgument(f"{name} must be {kind} that takes ({', '.join([*leading, *named])}).") from None
    return option_value
