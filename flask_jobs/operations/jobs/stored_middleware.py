"""Reads the middleware of a stored job outside a worker, for commands that must neither fail nor write."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from contextvars import copy_context

from ...app_state import AppState
from ...control import DiscardJob, FailJob, ReleaseJob
from ...driver.envelope import Envelope
from ...middleware import ThrottlesExceptions


def read_middleware(state: AppState, envelope: Envelope) -> Sequence[object]:
    """Return the job's middleware, or only the app's if the job cannot be rebuilt or needs a worker for its own."""

    def read() -> Sequence[object]:
        job = state.serializer.decode(envelope, restores=True)
        if (session := state.sessions.existing()) is not None:
            rows = list(session)
            session.expunge_all()  # what `middleware()` does to the job's rows must not be saved
            for row in rows:
                session.enable_relationship_loading(row)
        return list(job.middleware())

    try:
        with state.isolated_context():
            return [*state.config.middleware, *copy_context().run(read)]
    except (Exception, DiscardJob, FailJob, ReleaseJob):  # the app's code and its database may raise anything
        return state.config.middleware


def describe_circuits(layers: Iterable[object], name: str) -> list[tuple[str, int, str | None]]:
    """Return the key, the threshold and the `store` option of each circuit breaker, for a job with this name."""
    circuits = []
    for layer in layers:
        if isinstance(layer, ThrottlesExceptions):
            with suppress(AttributeError):  # a subclass may delegate to another breaker, and never set up its own
                circuits.append(layer.describe_circuit(name))
    return circuits
