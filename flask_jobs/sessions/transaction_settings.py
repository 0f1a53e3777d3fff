"""Keeps a carried value in force if it is a setting of the transaction, such as a tenant's ``SET LOCAL``.

The library ends a job's transaction at each checkpoint, which would silently drop such a setting.
"""

from __future__ import annotations

from collections.abc import Callable

from .commit_queue import QUEUE, CommitQueue
from .write_tracker import WriteTracker, current_tracker

_NONE: tuple[int, list[object]] = (0, [])


def restore_and_remember(name: str, restore: Callable[[], object]) -> None:
    """Restore a carried value. If that changes the transaction's settings, remember it for `restore_again`."""
    if (tracker := current_tracker.get()) is None:
        restore()
        return
    before = _describe_settings(tracker)
    restore()
    if _describe_settings(tracker) != before:
        tracker.carried_settings = {**tracker.carried_settings, name: restore}


def restore_again(tracker: WriteTracker) -> None:
    """Restore the remembered values, unless the transaction has settings already."""
    if tracker.carried_settings and _describe_settings(tracker) == _NONE:
        for restore in tracker.carried_settings.values():
            restore()


def _describe_settings(tracker: WriteTracker) -> tuple[int, list[object]]:
    """Return how many statements may have made a setting, and the options that the connections were given."""
    session = tracker.sessions.existing()
    queue: CommitQueue | None = None if session is None else session.info.get(QUEUE)
    if queue is None:
        return _NONE
    options: list[object] = []
    for engine, connection in queue.state.connections.items():
        defaults = {**engine.get_execution_options(), **getattr(session, "execution_options", {})}
        given = connection.get_execution_options().items()
        options += [(name, value) for name, value in given if defaults.get(name) != value]
    return queue.state.setting_count, options
