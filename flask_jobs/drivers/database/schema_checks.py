"""Checks the database driver's tables and server, and creates or upgrades the tables."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress

import sqlalchemy as sa

from ..._internal import log, sentry_hooks
from ...config.urls import mask_password
from ...driver import Driver
from ...errors import ConfigurationError, JobsError, SchemaMissing, Stored, StoreRefused
from . import schema
from .direct_url import DirectUrl
from .outcomes.access import OutcomeAccess
from .servers.dialect import Dialect
from .servers.engines import dialect_of, engine_beside
from .servers.errors import (
    DIRECT_URL_WARNING,
    POOLER_WARNING,
    NotAllowed,
    ReadOnly,
    Translation,
    describe_lagging_sequence,
)

logger = logging.getLogger(__name__)


class SchemaChecks(Driver):
    """Ensures that the tables exist, and remembers that until an error shows that one is missing.

    With `wal`, `prepare` enables SQLite's write-ahead log.
    """

    direct_url: DirectUrl | None = None
    has_lines = False

    def __init__(self, engine: sa.Engine, *, wal: bool, owns_engine: bool) -> None:
        # SQLAlchemy would apply the map to only some of the driver's statements, because it skips textual SQL.
        is_mapped = "schema_translate_map" in engine.get_execution_options()
        self.engine = engine.execution_options(schema_translate_map=None) if is_mapped else engine
        self.dialect: Dialect = dialect_of(engine)
        self._wal = wal
        self._owns_engine = owns_engine
        self._shares_pooler: bool | None = None
        self._ready = False
        self._is_up_to_date = False  # `_ensure_tables` found no table, column or index missing
        self._is_complete = False
        self._required: set[str] = set()
        self._schema: str | None = None
        self.own_access = OutcomeAccess(self.dialect)
        self.app_access = OutcomeAccess(self.dialect)  # the app may connect as a different user

    def prepare(self) -> None:
        """Create the tables, check their version, and enable SQLite's write-ahead log.

        If existing tables cannot be upgraded, jobs still run, but without this release's schema additions.
        """
        try:
            self.create_tables()
        except ReadOnly:  # no job can run yet, and the upgrade will succeed after the failover
            raise
        except (SchemaMissing, StoreRefused) as error:
            if not self.has_tables():
                raise
            log.write(logger, logging.WARNING, "Could not update the tables; using the existing schema. %s", error)

    def create_tables(self) -> None:
        """Like `prepare`, but raise if the tables cannot be fully upgraded."""
        with _start_span(), self.translating():
            self.dialect.check_engine(self.engine)
            with self.engine.connect() as connection:
                self.dialect.configure_database(connection, wal=self._wal)
            if self.direct_url is not None:
                self.direct_url.check()
            self._ensure_tables()
            self._check_server()
            self.dialect.advance_sequences(self.engine)
            with self._connecting() as connection:
                self.own_access.check(connection.connection)
        if not self.app_access.can_write:
            self.app_access.reset()
        self._ready = True

    def problems(self) -> list[str]:
        """Report missing or outdated tables and unsupported servers."""
        try:
            with self.translating(), self._connecting() as connection:
                self.dialect.check_engine(self.engine)
                if self.direct_url is not None:
                    self.direct_url.check()
                if self._is_complete:  # a full comparison takes dozens of statements, and need not be repeated
                    self._check_version(schema.read_version(connection))
                    self.dialect.check_writable(connection, schema.jobs)
                    return []
                if not self._tables_exist(connection):
                    self._require_auto_create()
                    return []
                self.dialect.check_server(connection)
                # On SQLite, anything missing is created on first use.
                if not self.dialect.creates_tables and not self._is_up_to_date and self._missing_sql(connection):
                    where = mask_password(self.engine.url)
                    raise SchemaMissing(
                        f"The tables of flask_jobs in {where} need an upgrade for this release. Run `flask jobs "
                        "init-db`."
                    )
                if tables := self.dialect.tables_ahead_of_sequence(connection):
                    return [describe_lagging_sequence(table, self.engine) for table in tables]
                self._is_complete = True
                self.dialect.check_writable(connection, schema.jobs)
        except ConfigurationError as error:
            return [str(error)]
        return []

    def pooler_warnings(self) -> list[str]:
        """Warn if the app's open transactions could exhaust a pooler, or if `direct_url` seems to lead to one."""
        # A `direct_url` may point to a separate pool.
        is_separate = self.direct_url is not None and self.direct_url.has_own_address
        if is_separate and self.dialect.pooler is not None:
            return []
        with self.translating(), self._connecting() as connection:
            if not self.dialect.is_pooled(connection.connection):
                return []
        return [f"{mask_password(self.engine.url)} {DIRECT_URL_WARNING if is_separate else POOLER_WARNING}"]

    def find_missing_grants(self, *, with_history: bool) -> list[str]:
        """Return the tables and sequences on which the user lacks a privilege that the driver needs."""
        # `problems` reads the version table, and only its owner has to write it.
        unused = [schema.schema] if with_history else [schema.schema, schema.outcomes, schema.refs]
        tables = [table for table in schema.metadata.tables.values() if table not in unused]
        with self.translating(), self._connecting() as connection:
            return self.dialect.find_missing_grants(connection, tables)

    def require_table(self, table: sa.Table) -> None:
        """Ensure that a table added after the first release exists.

        On SQLite it is created now. On a server, the next statement raises `SchemaMissing` if it is missing.
        """
        if table.name in self._required or not self.dialect.creates_tables:
            return
        with _start_span(), self.translating():
            self._ensure_ready()
            self._ensure_tables()
        self._required.add(table.name)

    def require_table_within(self, connection: sa.Connection, table: sa.Table) -> None:
        """Like `require_table`, but in the app's transaction. A rollback undoes the table's creation."""
        if table.name not in self._required and self.dialect.creates_tables and self.has_tables():
            self._create_tables_within(connection)

    def check_lines(self, connection: sa.Connection | None = None, schema_name: str | None = None) -> None:
        """Set `has_lines` if the partitions table exists. An app that has never used partitions may lack it."""
        if self.has_lines:
            return
        connecting = self._connecting() if connection is None else nullcontext(connection)
        # With per-table grants, MySQL denies access to a table even if it does not exist.
        with suppress(NotAllowed), self.translating(), connecting as connected:
            self.has_lines = sa.inspect(connected).has_table(schema.partitions.name, _unquote(schema_name))

    def has_tables(self) -> bool:
        """Whether the tables exist. Never creates them, because the app may have a transaction open."""
        if self._ready:
            return True
        with self.translating():
            self.dialect.check_engine(self.engine)
            with self._connecting() as connection:
                return self._tables_exist(connection)

    def shares_pooler(self, connection: sa.Connection) -> bool:
        """Whether the driver's connections go through the same pooler as this app connection."""
        if self._shares_pooler is None:
            self._shares_pooler = self.direct_url is None and self.dialect.is_pooled(connection.connection)
        return self._shares_pooler

    def translating(self) -> Translation:
        """Return a context manager that translates database errors into library errors."""
        return Translation(self._translate)

    def _translate(self, error: Exception, stored: Stored) -> JobsError | None:
        translated = self.dialect.translate(error, self.engine, stored)
        # Another process may have dropped the tables since the last check.
        if isinstance(translated, SchemaMissing):
            self._ready = self._is_up_to_date = self._is_complete = False
            self._required.clear()
            self._schema = None
        if isinstance(translated, SchemaMissing | NotAllowed):
            self._recheck_outcome_access()
        return translated

    def _recheck_outcome_access(self) -> None:
        self.own_access.reset()
        self.app_access.reset()

    @contextmanager
    def _connecting(self) -> Iterator[sa.Connection]:
        """Connect for reading, with the same timeouts as `checkout`, even if the tables do not exist."""
        with _start_span(), self.engine.connect() as connection, self.dialect.on_checkout(connection.connection):
            connection.begin()  # otherwise SQLAlchemy would not roll back a transaction that a raw cursor begins
            pooled = connection.connection
            sa.event.listen(connection, "after_cursor_execute", lambda *_: self.dialect.restart_timeout(pooled))
            yield connection

    def _ensure_ready(self) -> None:
        if self.direct_url is not None:
            self.direct_url.verify()
        if self._ready:
            return
        self.dialect.check_engine(self.engine)
        with _start_span():
            with self._connecting() as connection:
                found = self._tables_exist(connection)
            if not found:
                self._require_auto_create()
                self._ensure_tables()
            self._check_server()
        self._ready = True

    def _ensure_ready_within(self, connection: sa.Connection) -> str | None:
        """Like `_ensure_ready`, but in the app's transaction. Return the result of `_find_schema`."""
        self.dialect.check_engine(self.engine)
        if self.direct_url is not None:
            self.direct_url.verify(connection)
        schema_name = self._find_schema(connection)
        # If the app rolls back, tables created here are dropped, so `_ready` stays false.
        if schema_name is None and not self._ready:
            self._ensure_tables_within(connection)
        return schema_name

    def _find_schema(self, app_side: sa.Connection) -> str | None:
        """Return the schema in which workers find the tables, or None if all connections see the same tables."""
        if self._schema is not None or not self.dialect.has_schemas:
            return self._schema
        # A `direct_url` may use a different user, and therefore a different search path.
        if self.direct_url is None:
            known = self.dialect.schema_within(app_side.connection, is_pooled=self.shares_pooler(app_side))
            if known is not None:
                schema_name, version = known
                self._check_version(version)
                self._schema = schema_name
                return schema_name
        # The app's transaction may have a different search path, and may hold the only connection in its pool.
        engine = self.engine if self._owns_engine else engine_beside(self.engine)
        with _start_span(), engine.connect() as connection, self.dialect.on_checkout(connection.connection):
            connection.detach()  # a process that only pushes within app transactions never needs this connection again
            found = self.dialect.schema_of(connection, schema.schema.name)
            # Cache the schema only once the tables exist, because they could still be created elsewhere.
            if self._tables_exist(connection):
                self._schema = found
        return found

    def _ensure_tables(self) -> None:
        with self.engine.connect() as connection:
            self._is_up_to_date = self._tables_exist(connection) and not self._missing_sql(connection)
        if self._is_up_to_date:
            return
        with self.dialect.creating_tables(self.engine) as connection:
            self._create_tables(connection)
        self._recheck_outcome_access()

    def _missing_sql(self, connection: sa.Connection) -> list[str]:
        return schema.missing_sql(connection, self.dialect.tables_elsewhere(connection))

    def _check_server(self) -> None:
        with self._connecting() as connection:
            self.dialect.check_server(connection)
            if self._owns_engine:
                self._schema = self.dialect.schema_of(connection, schema.schema.name)

    def _ensure_tables_within(self, connection: sa.Connection) -> None:
        if self._tables_exist(connection):
            return
        self._require_auto_create()
        self._create_tables_within(connection)

    def _create_tables_within(self, connection: sa.Connection) -> None:
        with _start_span():
            self.dialect.ensure_app_transaction(connection)
            self._create_tables(connection)

    def _create_tables(self, connection: sa.Connection) -> None:
        where = mask_password(self.engine.url)
        found = self._tables_exist(connection)
        missing = self._missing_sql(connection)
        try:
            schema.create_tables(connection, missing)
        except sa.exc.DBAPIError as error:
            translated = self.dialect.translate(error, self.engine, Stored.NO)
            if isinstance(translated, ReadOnly):
                connection.invalidate()  # after a failover, a new connection reaches the new primary
            if not isinstance(translated, NotAllowed):
                raise
            if found:
                statements = "; ".join(" ".join(statement.split()) for statement in missing)
                raise SchemaMissing(
                    f"The tables of flask_jobs in {where} need an upgrade for this release, and its user may not "
                    "change them. Run `flask jobs init-db`, or your migration, as a user who may create and change "
                    f"tables. Missing: {statements}."
                ) from error
            raise SchemaMissing(
                f"The tables of flask_jobs are missing in {where}, and its user lacks permission to create them. Run "
                "`flask jobs init-db`, or your migration, as a user who may create tables."
            ) from error

    def _require_auto_create(self) -> None:
        if not self.dialect.creates_tables:
            raise SchemaMissing(
                f"The tables of flask_jobs are missing in {mask_password(self.engine.url)}. Create them with `flask "
                "jobs init-db`."
            )

    def _tables_exist(self, connection: sa.Connection) -> bool:
        version = schema.found_version(connection)
        self._check_version(version)
        return version is not None

    def _check_version(self, version: int | None) -> None:
        if version is not None and version > schema.VERSION:
            raise SchemaMissing(
                f"The tables of flask_jobs in {mask_password(self.engine.url)} are of version {version}, created by a "
                f"newer release; this one supports version {schema.VERSION}. Install the newer release here, too."
            )


def _start_span() -> AbstractContextManager[object]:
    """Make a check one trace in Sentry. Unlike the driver's other statements, its queries pass through SQLAlchemy."""
    return sentry_hooks.start_span("flask_jobs schema check", "queue.schema", only_as_root=True)


def _unquote(name: str | None) -> str | None:
    """Convert a schema's name from the SQL form of `Dialect.schema_of` to the plain form that SQLAlchemy expects."""
    if name is None or (quote := name[0]) not in '"`':
        return name
    return name[1:-1].replace(quote * 2, quote)
