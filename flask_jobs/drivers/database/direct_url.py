"""Verifies that a `direct_url` points to the same job tables that the app reaches through its pooler."""

from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn

import sqlalchemy as sa

from ...config.urls import mask_password
from ...errors import ConfigurationError
from .servers.dialect import Dialect

_FIND_TABLE = "SELECT to_regclass('flask_jobs')::oid"


class DirectUrl:
    """Checks that the driver's and the app's engines reach the same tables. See `Surroundings.app_connection`."""

    def __init__(
        self,
        dialect: Dialect,
        engine: sa.Engine,
        app_engine: sa.Engine,
        app_connection: Callable[[sa.Engine], sa.Connection | None],
    ) -> None:
        self._dialect = dialect
        self._engine = engine
        self._app_engine = app_engine
        self._app_connection = app_connection
        self._is_verified = app_engine.dialect.is_async  # jobs never join the transactions of an asyncio driver

    @property
    def has_own_address(self) -> bool:
        """Whether the URL differs from the app's, in which case it uses a separate pool of server connections."""
        own, app_side = (
            (url.username, url.host, url.port, url.database) for url in (self._engine.url, self._app_engine.url)
        )
        return own != app_side

    def verify(self, connection: sa.Connection | None = None) -> None:
        """Raise `ConfigurationError` if the URL points to a different database. Defer the check if it may deadlock."""
        if self._is_verified:
            return
        pool = self._app_engine.pool
        if connection := connection or self._app_connection(self._app_engine):
            self._compare_databases(connection)
        elif isinstance(pool, sa.QueuePool) and not pool.checkedout():
            with self._app_engine.connect() as connection:
                self._compare_databases(connection)

    def check(self) -> None:
        """Like `verify`, but also compare schemas and permissions. The caller must not hold an app connection."""
        if self._app_engine.dialect.is_async:
            return
        with self._app_engine.connect() as app_side:
            self.verify(app_side)
            with self._engine.connect() as own:
                table = own.exec_driver_sql(_FIND_TABLE).scalar()
            if app_side.exec_driver_sql(_FIND_TABLE).scalar() not in (None, table):
                self._raise_error("does not find the app's job tables", "Give it the app's user and search_path.")
            if table and not app_side.exec_driver_sql(f"SELECT has_table_privilege({table}::oid, 'INSERT')").scalar():
                self._raise_error(
                    "has job tables that the app's user cannot write to", "Use one user, or grant access."
                )

    def _compare_databases(self, connection: sa.Connection) -> None:
        self._is_verified = self._dialect.is_same_database(self._engine, connection.connection)
        if not self._is_verified:
            self._raise_error("leads to another database, so workers would miss jobs", "Point it at the same database.")

    def _raise_error(self, problem: str, advice: str) -> NoReturn:
        own = mask_password(self._engine.url)
        app_side = mask_password(self._app_engine.url)
        raise ConfigurationError(f"The direct_url {own} {problem}. The app uses {app_side}. {advice}")
