"""An index of a commit queue, so that a lookup does not take longer with each job in the transaction."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from itertools import count
from typing import Any, Protocol


class _Handler(Protocol):
    def index_entries(self, item: Any) -> Iterable[tuple[Hashable, object]]: ...


class _QueuedJob(Protocol):
    @property
    def handler(self) -> _Handler: ...
    @property
    def item(self) -> object: ...


class QueueIndex:
    """Holds the values that each job's handler returns from `index_entries`, by handler and key."""

    def __init__(self, jobs: Iterable[_QueuedJob]) -> None:
        self._entries: dict[tuple[int, Hashable], list[tuple[int, object]]] = {}
        self._positions = count()
        self.add(jobs)

    def add(self, jobs: Iterable[_QueuedJob]) -> None:
        """Index jobs that were added to the end of the queue."""
        for job in jobs:
            for key, value in job.handler.index_entries(job.item):
                self._entries.setdefault((id(job.handler), key), []).append((next(self._positions), value))

    def remove_last(self, jobs: Iterable[_QueuedJob]) -> None:
        """Remove the jobs that were added last, as those of the innermost savepoint always are."""
        for job in jobs:
            for key, _ in job.handler.index_entries(job.item):
                self._entries[id(job.handler), key].pop()

    def find_last(self, handler: object, key: Hashable) -> object | None:
        """Return the latest value under this key."""
        entries = self._entries.get((id(handler), key))
        return entries[-1][1] if entries else None

    def find_all(self, handler: object, keys: Iterable[Hashable]) -> list[object]:
        """Return the values under any of these keys, in the order in which they were added."""
        entries = [entry for key in keys for entry in self._entries.get((id(handler), key), ())]
        return [value for _, value in sorted(entries)]
