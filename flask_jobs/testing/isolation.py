"""Rebuilds recorded jobs without changing the test's carried values or its transaction."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from contextvars import copy_context
from typing import TypeVar

import sqlalchemy as sa

from ..app_state import AppState
from ..registry.carried import CarriedValue

T = TypeVar("T")


def call_isolated(state: AppState, function: Callable[[], T]) -> T:
    """Call the function with its own app context, session and context variables."""

    def call() -> T:
        shared = _find_shared_connections(state)
        with state.isolated_context():
            for connection in shared:  # a session that joins a transaction does not roll it back when it closes
                state.sessions.current().connection(bind_arguments={"bind": connection})
            return function()

    with ExitStack() as stack:
        for carried in reversed(state.registry.carried.by_name.values()):
            with suppress(Exception):  # the app's function may need a request
                stack.callback(_reset, carried, carried.read())
        return copy_context().run(call)


def _reset(carried: CarriedValue, previous: object) -> None:
    """Undo a change that has outlived the context, such as that of a thread-local."""
    with suppress(Exception):  # the app's function need not accept None
        if carried.read() != previous:
            carried.restore(previous)


def _find_shared_connections(state: AppState) -> list[sa.Connection]:
    """Return the test's connections that the pool would also give to another session, as on in-memory SQLite."""
    session = state.sessions.existing()
    if session is None or not session.in_transaction() or not session.is_active:
        return []
    with state.ensure_context():
        engines = () if state.sessions.bound_connections() else state.sessions.engines()
        shared = [engine for engine in engines if isinstance(engine.pool, sa.StaticPool | sa.SingletonThreadPool)]
        return [session.connection(bind_arguments={"bind": engine}) for engine in shared]
