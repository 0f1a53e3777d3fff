"""Fails any test in whose process a connection returns to one of the library's pools with a transaction open.

It reads the status that came with the server's last response, so it sends nothing.
"""

from __future__ import annotations

import sqlite3
import traceback
from collections.abc import Iterator
from typing import Any

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database.servers import connection_cache, engines

_MYSQL_IN_TRANSACTION = 1
_LIBPQ_IN_TRANSACTION, _LIBPQ_IN_FAILED_TRANSACTION = 2, 3


@pytest.fixture(scope="session")
def leaked_transactions() -> Iterator[list[str]]:
    """The stack of each such return. Raising there would not do, because the library may catch the error."""
    stacks: list[str] = []
    check_on_checkout = engines.check_on_checkout

    def inspect(raw: Any, entry: Any) -> None:
        if raw is not None and connection_cache._IS_USABLE in entry.info and _is_in_transaction(raw):
            stacks.append("".join(traceback.format_stack(limit=20)))

    def watch_engine(engine: sa.Engine, create_check: Any) -> None:
        check_on_checkout(engine, create_check)
        sa.event.listen(engine, "checkin", inspect)

    def watch_cache(check_in: Any) -> Any:
        def watched(cache: Any, connection: Any) -> None:
            inspect(connection.dbapi_connection, connection)
            check_in(cache, connection)

        return watched

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engines, "check_on_checkout", watch_engine)
        for cache in (connection_cache.ConnectionCache, connection_cache.SharedConnectionCache):
            patch.setattr(cache, "check_in", watch_cache(cache.check_in))
        _keep_mysql_status(patch)
        yield stacks


@pytest.fixture(autouse=True)
def no_leaked_transactions(leaked_transactions: list[str]) -> Iterator[None]:
    yield
    if leaked_transactions:
        stack = leaked_transactions[0]
        leaked_transactions.clear()
        pytest.fail(f"A connection returned to the pool with a transaction open:\n{stack}", pytrace=False)


def _is_in_transaction(raw: Any) -> bool:
    if hasattr(raw, "server_status"):
        return bool(raw.open and raw.server_status & _MYSQL_IN_TRANSACTION)
    if hasattr(raw, "info"):
        return not raw.closed and raw.info.transaction_status in (_LIBPQ_IN_TRANSACTION, _LIBPQ_IN_FAILED_TRANSACTION)
    try:
        return bool(raw.in_transaction)
    except sqlite3.ProgrammingError:  # it is closed
        return False


def _keep_mysql_status(patch: pytest.MonkeyPatch) -> None:
    """PyMySQL discards the status that follows a result set, so it would miss a transaction that a read begins."""
    try:
        from pymysql.connections import MySQLResult
    except ImportError:
        return
    check = MySQLResult._check_packet_is_eof

    def check_and_keep(result: Any, packet: Any) -> bool:
        if is_last := check(result, packet):
            result.connection.server_status = int.from_bytes(packet.get_bytes(3, 2), "little")
        return bool(is_last)

    patch.setattr(MySQLResult, "_check_packet_is_eof", check_and_keep)
