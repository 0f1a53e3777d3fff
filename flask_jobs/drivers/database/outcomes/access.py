"""Tracks whether the history tables can be used. They may be missing, or the user may lack privileges on them."""

from __future__ import annotations

from sqlalchemy.pool import PoolProxiedConnection

from .... import clock
from ..schema import outcomes, refs
from ..servers.dialect import Dialect

_RECHECK_INTERVAL = 60.0


class OutcomeAccess:
    """What one database user may do with the history tables. Threads need no lock: a race only repeats a check."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self.reset()

    def reset(self) -> None:
        """Discard the result of the last check."""
        self.can_read = self.can_write = False
        self._check_at = float("-inf")

    def is_check_due(self) -> bool:
        """Whether the tables may have become writable since the last check."""
        return not self.can_write and clock.monotonic() >= self._check_at

    def check(self, connection: PoolProxiedConnection, schema_name: str | None = None) -> None:
        """Look up the tables and privileges, without disturbing the connection's transaction."""
        prefix = "" if schema_name is None else f"{schema_name}."
        tables = [prefix + table.name for table in (outcomes, refs)]
        self.can_read, self.can_write = self._dialect.outcome_access(connection, tables)
        self._check_at = clock.monotonic() + _RECHECK_INTERVAL
