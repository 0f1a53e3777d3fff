"""Finds the queues that an app's jobs and schedules declare, and those that belong to other services."""

from __future__ import annotations

from typing import NamedTuple

from ..app_state import AppState
from ..config import ConnectionSettings
from ..registry.options import read_or_default


class QueueUse(NamedTuple):
    """A job's name, and a queue that its options or one of its schedules send it to."""

    job: str
    queue: str
    is_scheduled: bool
    is_remote: bool


def list_queue_uses(state: AppState, settings: ConnectionSettings) -> list[QueueUse]:
    """Return the declared queues of the connection's schedules, and then those of its registered jobs."""
    registry = state.registry
    uses = []
    for schedule in state.schedules(settings.name):
        name = registry.name_of(schedule.job_class)
        declared = schedule if schedule.rows is None else schedule.rows.declared
        queue = declared.queue or read_or_default(schedule.job_class, "queue") or settings.queue
        uses.append(QueueUse(name, queue, is_scheduled=True, is_remote=registry.is_remote(name)))
    for name, cls in registry.jobs().items():
        if (read_or_default(cls, "connection") or state.config.default) == settings.name:
            queue = read_or_default(cls, "queue") or settings.queue
            uses.append(QueueUse(name, queue, is_scheduled=False, is_remote=registry.is_remote(name)))
    return uses


def find_remote_queues(state: AppState, settings: ConnectionSettings) -> set[str]:
    """Return the connection's queues that only remote tasks use. Any job may be dispatched to the default queue."""
    uses = list_queue_uses(state, settings)
    return {use.queue for use in uses} - {use.queue for use in uses if not use.is_remote} - {settings.queue}
