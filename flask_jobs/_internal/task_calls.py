"""Binds the arguments of a task call."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from .introspection import signature_of

VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)

METHOD_ADVICE = (
    "A task is not bound to an instance or class. Put @jobs.task on a function that calls the method, or write a Job "
    "class."
)


def explain_mismatch(function: Callable[..., Any], args: Sequence[object], kwargs: Mapping[str, object]) -> str:
    """Return the likely reason why a call does not match a task's signature, or an empty string."""
    signature = signature_of(function)
    try:
        signature.bind_partial(*args, **kwargs)
    except TypeError:  # an argument is unexpected, not missing
        return ""
    owner = function.__qualname__.rpartition(".")[0]
    if owner and not owner.endswith("<locals>") and next(iter(signature.parameters), None) in ("self", "cls"):
        return f"{function.__qualname__} is a method. {METHOD_ADVICE}"
    if hasattr(function, "__wrapped__"):
        return (
            "A task takes the parameters of the function below its decorators. If a decorator supplies one of them, "
            "put @jobs.task on a plain function that calls the decorated one."
        )
    return ""


class Parameters:
    """Binds and checks the arguments of a task against its signature."""

    def __init__(self, signature: inspect.Signature) -> None:
        parameters = signature.parameters.values()
        self._signature = signature
        self._known = frozenset(signature.parameters)
        is_simple = all(each.kind is each.POSITIONAL_OR_KEYWORD for each in parameters)
        self._positional = tuple(signature.parameters) if is_simple else None
        self._required = frozenset(
            each.name for each in parameters if each.default is each.empty and each.kind not in VARIADIC
        )

    def bind(self, args: tuple[object, ...], kwargs: dict[str, object]) -> dict[str, object]:
        """Return the arguments of a call by name, in the order of the parameters, or raise `TypeError`."""
        if not kwargs and self._positional is not None and len(self._required) <= len(args) <= len(self._positional):
            return dict(zip(self._positional, args, strict=False))
        return self._signature.bind(*args, **kwargs).arguments

    def match(self, arguments: Mapping[str, object]) -> bool:
        """Whether all required arguments are present, and no unknown ones."""
        return self._required <= arguments.keys() <= self._known

    def missing(self, arguments: Mapping[str, object]) -> list[str]:
        """Return the required parameters without an argument."""
        return [name for name in self._signature.parameters if name in self._required and name not in arguments]

    def call(self, function: Callable[..., Any], arguments: Mapping[str, object]) -> Any:
        """Call a function with the arguments passed positionally, because its parameter names may differ."""
        if tuple(arguments) == self._positional:
            return function(*arguments.values())
        bound = inspect.BoundArguments(self._signature, dict(arguments))
        return function(*bound.args, **bound.kwargs)
