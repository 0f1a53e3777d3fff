"""Builds the `Surroundings` through which a driver accesses its app."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from ..config import ConnectionSettings
from ..dispatch.results import Options
from ..driver.pushes import Push
from ..drivers import Consumer, Surroundings
from ..errors import ConfigurationError
from ..registry.consumers import Message
from ..registry.options import read_or_default
from ..sessions.transactions import open_connection
from .state import AppState

if TYPE_CHECKING:
    import sqlalchemy as sa

T = TypeVar("T")


def build_surroundings(state: AppState, settings: ConnectionSettings) -> Surroundings:
    """Return the `Surroundings` for this connection's driver."""

    def connection(name: str) -> tuple[ConnectionSettings, Surroundings]:
        other = state.config.connection(name)
        return other, build_surroundings(state, other)

    return Surroundings(
        app_engine=partial(_app_engine, state, settings),
        instance_path=Path(state.app.instance_path),
        run=partial(state.run_inline, settings.name),
        testing=state.app.testing,
        silenced_checks=state.config.silenced_checks,
        context=_call_weakly(AppState.ensure_context, state, default=nullcontext()),
        app_connection=_call_weakly(_app_connection, state, default=None),
        connection=connection,
        consumer=partial(_call_weakly(_consumer, state, default=None), settings.name),
        queues=_call_weakly(_declared_queues, state, default=set()),
        used_queues=state.used_queues.setdefault(settings.name, set()),
    )


def _call_weakly(function: Callable[..., T], state: AppState, *, default: T) -> Callable[..., T]:
    """Bind `state` weakly, so that a driver that keeps the function does not keep the app alive."""
    reference = weakref.ref(state)
    return lambda *args: default if (alive := reference()) is None else function(alive, *args)


def _app_engine(state: AppState, settings: ConnectionSettings) -> sa.Engine | None:
    bind = settings.options.get("bind")
    with state.ensure_context():
        if bind is None:
            return state.sessions.engine()
        binds = state.sessions.binds()
        if bind in binds:
            return binds[bind]
        known = ", ".join(repr(name) for name in binds if name is not None)
        raise ConfigurationError(
            f"JOBS_CONNECTIONS[{settings.name!r}]['bind'] is {bind!r}, and Flask-SQLAlchemy has no such bind; the "
            f"choices are: {known or 'none'}."
        )


def _app_connection(state: AppState, engine: sa.Engine) -> sa.Connection | None:
    return open_connection(state.resources.sessions.existing(), lambda each: each.pool is engine.pool)


def _declared_queues(state: AppState) -> set[str]:
    return {read_or_default(cls, "queue") for cls in state.registry.jobs().values()} - {None}


def _consumer(state: AppState, connection: str, queue: str) -> Consumer | None:
    task = state.registry.consumers.find(queue, connection, state.config.default)

    def build(message: Message, job_id: str) -> Push:
        assert task is not None
        with state.isolated_context():
            named = state.dispatcher.builder.connection_for(None, Options(connection=connection))
            return state.dispatcher.builder.build_scheduled(task(message), named, None, job_id)

    return None if task is None else build
