"""Tracks what this process has recently written through SQLAlchemy, so that no job gets an outdated prefetched row."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.orm import InstanceState, Mapper
from sqlalchemy.pool import ConnectionPoolEntry, Pool

from .. import clock
from ..dispatch.statements import effect_of

MAX_AGE = 0.04
"""How long a prefetched row may wait for its job, in seconds. Prefetched jobs return to their queue just as soon."""

# Keys in a connection's `info`: what it has written since its checkout, and whether a flush is updating rows.
_WRITTEN, _IS_UPDATING = "flask_jobs.written", "flask_jobs.is_updating"

# Stands in for the primary key if a write may have changed any row.
_ANY_ROW = None


class RecentWrites:
    """The times of recent writes, by primary key. A write counts when it is sent, and again after its commit."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._written_at: dict[object, float] = {}

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Track the writes of all engines during the `with` block."""
        listeners: list[tuple[type, str, Callable[..., None]]] = [
            (Mapper, "before_update", self._before_update),
            (Mapper, "after_update", self._after_update),
            *((sa.Engine, name, self._on_execute) for name in ("do_execute", "do_executemany", "do_execute_no_params")),
            (Pool, "checkin", self._on_checkin),
        ]
        with ExitStack() as stack:
            for target, name, listener in listeners:
                event.listen(target, name, listener)
                stack.callback(event.remove, target, name, listener)
            yield

    def are_current(self, rows: Iterable[object], *, since: float) -> bool:
        """Whether rows that were read at this monotonic time are recent enough, and have not been written since."""
        keys = (_ANY_ROW, *map(_key_of, rows))
        is_written = any(self._written_at.get(key, -math.inf) >= since for key in keys)
        return not is_written and clock.monotonic() - since <= MAX_AGE

    def _before_update(self, mapper: Mapper[Any], connection: sa.Connection, row: object) -> None:
        connection.info[_IS_UPDATING] = True
        self._add(connection, _key_of(row))

    def _after_update(self, mapper: Mapper[Any], connection: sa.Connection, row: object) -> None:
        connection.info[_IS_UPDATING] = False

    def _on_execute(self, cursor: object, statement: str, *arguments: Any) -> None:
        context = arguments[-1]
        if context is not None and not _is_plain_flush(context) and effect_of(statement, context).writes:
            self._add(context.root_connection, _ANY_ROW)

    def _on_checkin(self, connection: object, entry: ConnectionPoolEntry) -> None:
        # Another thread may have read a row between the write and its commit.
        entry.info.pop(_IS_UPDATING, None)
        if written := entry.info.pop(_WRITTEN, None):
            self._record(written)

    def _add(self, connection: sa.Connection, key: object) -> None:
        written = connection.info.setdefault(_WRITTEN, set())
        written.add(key if len(written) < _MAX_KEYS else _ANY_ROW)
        self._record([key])

    def _record(self, keys: Iterable[object]) -> None:
        with self._lock:
            now = clock.monotonic()
            self._written_at.update(dict.fromkeys(keys, now))
            if len(self._written_at) > _MAX_KEYS:
                self._written_at = {_ANY_ROW: now}


# Above this many keys, they are replaced with a single write to all rows.
_MAX_KEYS = 1_000


def _key_of(row: object) -> str:
    """Return the row's primary key in a form that also matches an instance built with `id="17"` instead of 17."""
    state: InstanceState[Any] = sa.inspect(row, raiseerr=True)
    return " ".join(map(str, state.identity or ())).casefold()


def _is_plain_flush(context: DefaultExecutionContext) -> bool:
    """Whether the statement is a flush that only adds rows, or updates rows that `before_update` has reported."""
    # The unit of work passes its own cache. If a release of SQLAlchemy does not, each flush discards all rows.
    if "compiled_cache" not in context.execution_options or context.compiled is None:
        return False
    if context.isupdate:
        return bool(context.root_connection.info.get(_IS_UPDATING))
    return type(context.compiled.statement) is sa.Insert  # the subclasses of dialects are upserts
