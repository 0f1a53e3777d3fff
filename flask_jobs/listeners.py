"""Implements `Jobs.listen`, which runs signal receivers as jobs."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from blinker import NamedSignal, Signal
from flask import Flask, current_app, has_app_context
from werkzeug.local import LocalProxy

from .dispatch.results import Options
from .errors import InvalidArgument, UnknownJob
from .events import OWN_SIGNALS, worker_idle
from .job import Task
from .registry.options import read_or_default
from .registry.registry import Registry

if TYPE_CHECKING:
    from .app_state import AppState

P = ParamSpec("P")
R = TypeVar("R")

# Unserializable arguments of this library's signals. They are only passed to in-process receivers.
_LOCAL = frozenset({"job", "error"})

_POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


class Listeners:
    """The listeners registered on a `Jobs` object, which keeps them alive."""

    def __init__(self, registry: Registry) -> None:
        self.registry = registry
        self._by_name: dict[str, _Listener] = {}

    def listen(
        self, signal: Signal, name: str, *, sender: object, aliases: Sequence[str], options: Mapping[str, Any]
    ) -> Callable[[Callable[P, R]], Task[P, R]]:
        """Turn a function into a task, and dispatch it whenever the signal is sent."""
        if not isinstance(signal, Signal):
            raise InvalidArgument(
                f"jobs.listen takes a blinker signal and a name, as in jobs.listen(user_logged_in, {name!r}); the "
                f"first argument is of type {type(signal).__name__}."
            )
        if signal is worker_idle:
            raise InvalidArgument(
                "A job cannot listen to worker_idle: running it would trigger the signal again, in an infinite loop. "
                "Connect a plain receiver: worker_idle.connect(...)."
            )
        register_task = self.registry.task(name, aliases=aliases, **options)

        def add(function: Callable[P, R]) -> Task[P, R]:
            task = register_task(function)
            listener = _Listener(self, signal, name, task)
            self._by_name[name] = listener  # replaces the earlier listener if its module was reloaded
            signal.connect(listener, sender)
            return task

        return add

    def would_recurse(self, signal: Signal, payload: Mapping[str, object]) -> bool:
        """Whether this library signal is about a job that itself listens to library signals, causing a loop."""
        name = payload.get("job_name")
        if not _is_library_signal(signal) or not isinstance(name, str):
            return False
        try:
            known = self.registry.name_of(self.registry.job_class(name))
        except UnknownJob:
            return False
        return known in self._by_name and _is_library_signal(self._by_name[known].signal)


class _Listener:
    """A signal receiver that dispatches a task with the signal's arguments."""

    def __init__(self, listeners: Listeners, signal: Signal, name: str, task: Task[..., Any]) -> None:
        self.signal = signal
        self._listeners = listeners
        self._name = name
        self._task = task
        params = list(task.job.signature.parameters.values())
        if not params or params[0].kind not in _POSITIONAL:
            raise InvalidArgument(
                f"The listener {name!r} must take the sender first, as every receiver of a signal does: "
                "def ...(sender, ...)."
            )
        named = [p for p in params[1:] if p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY)]
        self._sender = params[0].name
        self._accepted = {p.name for p in named}
        self._required = {p.name for p in named if p.default is p.empty}
        self._takes_all = any(p.kind is p.VAR_KEYWORD for p in params)
        self._unstorable = _LOCAL if _is_library_signal(signal) else frozenset()
        if local := sorted(self._unstorable & self._accepted):
            raise InvalidArgument(
                f"The listener {name!r} cannot take {' and '.join(local)}: only receivers in the same process get "
                "that, because it cannot be stored. Take job_id and job_name, or connect a plain receiver."
            )

    def __call__(self, sender: Any, /, **payload: object) -> None:
        from .app_state import state_if_any  # keeps `import flask_jobs` fast

        sender = _unwrap_proxy(sender)
        state = state_if_any(sender if isinstance(sender, Flask) else None, self._listeners.registry)
        if (
            state is None
            or self._listeners.would_recurse(self.signal, payload)
            or self._would_outlive_test_run(state, payload)
        ):
            return
        self._check(payload)
        with _context_of(state):
            first = sender if state.resources.serializer.can_store(self._task.job, self._sender, sender) else None
            accepted = payload.keys() - self._unstorable if self._takes_all else self._accepted
            arguments = {key: value for key, value in payload.items() if key in accepted}
            state.dispatcher.dispatch(self._task(first, **arguments), Options())

    def _would_outlive_test_run(self, state: AppState, payload: Mapping[str, object]) -> bool:
        """Whether the listener's job would be stored with the id of a `Jobs.run` job, which is never stored."""
        is_test_run = _is_library_signal(self.signal) and payload.get("job_id") in state.test_run_ids
        return is_test_run and state.connections.stores(read_or_default(self._task.job, "connection"), [self._task.job])

    def _check(self, payload: Mapping[str, object]) -> None:
        if self._sender in payload:
            raise InvalidArgument(
                f"The listener {self._name!r} takes the sender as {self._sender!r}, which {_label(self.signal)} "
                f"also sends as an argument. Write the sender first: def ...(sender, {self._sender})."
            )
        missing = sorted(self._required - payload.keys())
        if missing:
            raise InvalidArgument(
                f"{_label(self.signal)} does not send what the listener {self._name!r} takes: {', '.join(missing)}. "
                f"It sends {', '.join(sorted(payload)) or 'nothing but its sender'}."
            )


def _is_library_signal(signal: Signal) -> bool:
    return any(own is signal for own in OWN_SIGNALS)


def _unwrap_proxy(sender: Any) -> Any:
    return sender._get_current_object() if isinstance(sender, LocalProxy) else sender


def _context_of(state: AppState) -> AbstractContextManager[None]:
    """Reuse the current app context so that the dispatch joins its transaction. Create a context if there is none."""
    has_context = has_app_context() and _unwrap_proxy(current_app) is state.app
    return nullcontext() if has_context else state.isolated_context()


def _label(signal: Signal) -> str:
    return f"the signal {signal.name!r}" if isinstance(signal, NamedSignal) else "the signal"
