"""Binds the arguments of a task call, and warns if the caller discards the resulting job."""

from __future__ import annotations

import inspect
import sys
import warnings
import weakref
from collections.abc import Callable, Mapping
from dis import opmap
from types import CodeType
from typing import Any

VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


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
        bound = inspect.BoundArguments(self._signature, dict(arguments))
        return function(*bound.args, **bound.kwargs)


_POP = opmap["POP_TOP"]

# The size of one bytecode instruction. Inline cache entries, which may follow an instruction, read as zeros.
_INSTRUCTION_BYTES = 2

_watched: set[weakref.ref[object]] = set()


def warn_if_discarded(job: object, name: str) -> None:
    """Warn if the code that called the task does not use the job.

    The job is unused if the caller's next instruction discards the result and the job is freed as a consequence. If the
    job is not freed, other code holds a reference to it, as in ``found.extend(map(remind, names))``.
    """
    frame = sys._getframe(2)
    code, offset = frame.f_code, frame.f_lasti + _INSTRUCTION_BYTES
    instructions = code.co_code
    while instructions[offset] == 0:
        offset += _INSTRUCTION_BYTES
    if instructions[offset] == _POP:
        _watch(job, name, code, offset)


def _watch(job: object, name: str, code: CodeType, offset: int) -> None:
    def on_collected(reference: weakref.ref[object]) -> None:
        _watched.discard(reference)
        frame = sys._getframe(1)
        if frame.f_code is code and frame.f_lasti == offset:
            warnings.warn(
                f"{name}(...) created a job that was never dispatched. Write jobs.dispatch({name}(...)), or "
                f"{name}.call(...) to run the function now.",
                RuntimeWarning,
                stacklevel=2,
            )

    _watched.add(weakref.ref(job, on_collected))
