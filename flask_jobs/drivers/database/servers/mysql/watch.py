"""Waits for jobs on MySQL and MariaDB, which lack notifications, by polling on a dedicated connection."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from ..... import clock
from ..connection_cache import ConnectionOrigin, ReconnectingWatch

logger = logging.getLogger(__name__)

# Seconds between polls. A new job waits half of this on average.
_POLL_INTERVAL = 0.025

# Without a dedicated connection, each poll reads the queues in full.
_FALLBACK_POLL_INTERVAL = 0.05

# Seconds before reconnecting after a failed connection attempt.
_RECONNECT_DELAY = 2.0

_QUERY = 3
_PRIVATE_ATTRIBUTES = ("_execute_command", "_rfile", "_read_query_result")

# The final packet of a response with one row and one column, which always consists of five packets.
_END = b"\x05\x00\x00\x05\xfe"


# The ready, delayed and reserved states.
_STATES = range(3)


class PollingWatch(ReconnectingWatch):
    """Polls the state of the queues, and compares each response with the previous one.

    Most responses are byte-identical to the last. Comparing raw bytes avoids PyMySQL's parsing, which dominates the
    cost, but relies on PyMySQL's private attributes. If they are missing, or the pool is not `marked` as the driver's
    own, every poll counts as a change.
    """

    def __init__(self, engine: sa.Engine, *, marked: str) -> None:
        super().__init__(engine)
        self._mark = marked
        self._responses: dict[bytes, bytes] = {}
        self._changes = 0

    def count(self, queues: Sequence[str]) -> int | None:
        """Return how many polls so far have had a changed or missing response."""
        with self._lock:
            if self._has_changed(_state_query(tuple(queues))):
                self._changes += 1
            return self._changes

    def pause(self, limit: float) -> None:
        """Wait until `count` should be polled again, for at most `limit` seconds."""
        time.sleep(min(_FALLBACK_POLL_INTERVAL if self._connection is None else _POLL_INTERVAL, limit))

    def _has_changed(self, query: bytes) -> bool:
        if self._origin.is_outdated():
            self._disconnect()
        if self._connection is None and clock.monotonic() >= self._reconnect_at:
            self._open()
        if self._connection is None:
            return True
        try:
            return self._differs(query)
        except (OSError, ValueError, self._engine.dialect.loaded_dbapi.Error) as error:
            # The next read of the queues tells the worker that the server is down.
            logger.debug("Lost the connection that watches for jobs; opening a new one: %s", error)
            self._disconnect()
            return True
        except BaseException:
            self._disconnect()  # the rest of the response is still unread
            raise

    def _differs(self, query: bytes) -> bool:
        self._connection._execute_command(_QUERY, query)
        response = self._connection._rfile.peek()
        if response == self._responses.get(query):
            self._connection._rfile.read(len(response))
            return False
        self._connection._read_query_result()
        # Cache only complete responses: a partial one could later be mistaken for a complete one.
        if response[-9:-4] == _END:
            self._responses[query] = response
        return True

    def _open(self) -> None:
        self._reconnect_at = clock.monotonic() + _RECONNECT_DELAY
        self._origin = ConnectionOrigin(self._engine)
        try:
            pooled = self._engine.raw_connection()
            connection: Any = pooled.driver_connection
            if self._mark not in pooled.info or not all(hasattr(connection, part) for part in _PRIVATE_ATTRIBUTES):
                pooled.close()
                self._reconnect_at = float("inf")
                return
            pooled.detach()
            # Reads must not leave a transaction open.
            connection.autocommit(True)
        except (sa.exc.SQLAlchemyError, self._engine.dialect.loaded_dbapi.Error) as error:
            logger.debug("Cannot watch for jobs right now; falling back to polling: %s", error)
            return
        self._pooled = pooled
        self._connection = connection

    def _disconnect(self) -> None:
        self._responses.clear()
        super()._disconnect()


@cache
def _state_query(queues: tuple[str, ...]) -> bytes:
    """Return a query that selects the queues' state as one string. Queue names are validated, so need no escaping."""
    parts = [part for queue in queues for part in (*_earliest(queue), _paused(queue))]
    shown = ", ".join(f"COALESCE(({part}), '-')" for part in parts)
    return f"SELECT CONCAT_WS(' ', {shown}) AS shown".encode()


def _earliest(queue: str) -> list[str]:
    return [f"SELECT MIN(at) FROM flask_jobs WHERE state = {state} AND queue = '{queue}'" for state in _STATES]


def _paused(queue: str) -> str:
    return f"SELECT COALESCE(until, 1e18) FROM flask_jobs_paused WHERE queue = '{queue}'"
