"""Reads the middleware of a stored job outside a worker, for commands that must neither fail nor write."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import copy_context

from ...app_state import AppState
from ...control import DiscardJob, FailJob, ReleaseJob
from ...driver.envelope import Envelope
from ...middleware import ThrottlesExceptions
from ...sessions.base import NoSessions, Sessions


def read_middleware(state: AppState, envelope: Envelope) -> Sequence[object]:
    """Return the job's middleware, or only the app's if the job cannot be rebuilt or needs a worker for its own."""

    def read() -> Sequence[object]:
        job = state.serializer.decode(envelope, restores=True)
        with _discarding_changes(state.sessions):
            return list(job.middleware())

    try:
        with state.isolated_context():
            return [*state.config.middleware, *copy_context().run(read)]
    except (Exception, DiscardJob, FailJob, ReleaseJob):  # the app's code and its database may raise anything
        return state.config.middleware


@contextmanager
def _discarding_changes(sessions: Sessions) -> Iterator[None]:
    """Within the block, the session saves no change to a row. Its rows can still load their relationships."""
    if isinstance(sessions, NoSessions):
        yield
        return
    from sqlalchemy import event  # an app without sessions never imports SQLAlchemy

    session = sessions.current()

    def detach_rows(*_: object) -> None:
        rows = list(session)
        session.expunge_all()
        for row in rows:
            session.enable_relationship_loading(row)

    detach_rows()
    event.listen(session, "before_flush", detach_rows)
    try:
        yield
    finally:
        event.remove(session, "before_flush", detach_rows)


def describe_circuits(layers: Iterable[object], name: str) -> list[tuple[str, int, str | None]]:
    """Return the key, the threshold and the `store` option of each circuit breaker, for a job with this name."""
    circuits = []
    for layer in layers:
        if isinstance(layer, ThrottlesExceptions):
            with suppress(AttributeError):  # a subclass may delegate to another breaker, and never set up its own
                circuits.append(layer.describe_circuit(name))
    return circuits
