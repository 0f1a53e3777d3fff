"""Connections, transactions, table creation and error translation for the database driver."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cached_property
from typing import Self

import sqlalchemy as sa
from sqlalchemy.pool import PoolProxiedConnection

from ... import clock as clocks
from ..._internal import log
from ...config.urls import mask_password
from ...driver import Driver
from ...driver.validation import seconds
from ...errors import ConfigurationError, ConnectionLost, JobsError, SchemaMissing, Stored, StoreRefused
from . import schema
from .compiler import Compiler
from .direct_url import DirectUrl
from .notifier import QueueNotifier
from .partitions import Partitions
from .rate_limits import RateLimits
from .servers.connection_cache import ConnectionCache
from .servers.dialect import Dialect, Parameters, SingleStatement, Statement, StatementResult
from .servers.engines import dialect_of, engine_beside
from .servers.errors import POOLER_WARNING, NotAllowed, ReadOnly, describe_lagging_sequence
from .statements import AppTransaction, OwnTransaction, PipelinedTransaction, Row, Transaction

logger = logging.getLogger(__name__)


class Translation:
    """A context manager that translates database errors into library errors. No other code does so.

    `stored` indicates whether the changes would be committed if the connection were lost now.
    """

    __slots__ = ("_translate", "stored")

    def __init__(self, translated: Callable[[Exception, Stored], JobsError | None]) -> None:
        self._translate = translated
        self.stored = Stored.NO

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None and isinstance(error, sa.exc.StatementError):
            error.hide_parameters = True  # the parameters contain job arguments
        # Only the dialect knows the DBAPI's exception classes.
        if isinstance(error, Exception) and (translated := self._translate(error, self.stored)) is not None:
            raise translated from error


class DatabaseBase(Driver):
    """Opens transactions on the driver's engine and ensures that the tables exist.

    `clock` is "store" for server time or "local" for this process's time. With `wal`, `prepare` enables SQLite's
    write-ahead log. `close` disposes of the engine only if the driver owns it.
    """

    partitions: Partitions
    direct_url: DirectUrl | None = None
    has_lines = False

    def __init__(
        self, engine: sa.Engine, *, retry_after: float, clock: str, wal: bool, notify: bool, owns_engine: bool
    ) -> None:
        if clock not in ("store", "local"):
            raise ConfigurationError(f"clock must be 'store' or 'local', not {clock!r}.")
        self.retry_after = seconds(retry_after, what="retry_after")
        # SQLAlchemy would apply the map to only some of the driver's statements, because it skips textual SQL.
        is_mapped = "schema_translate_map" in engine.get_execution_options()
        self.engine = engine.execution_options(schema_translate_map=None) if is_mapped else engine
        self.dialect: Dialect = dialect_of(engine)
        self.compile = Compiler(self.dialect, engine, local_clock=clock == "local")
        self.notifier = QueueNotifier(self.compile, notify=notify)
        self._connection_cache = ConnectionCache(engine)
        self._wal = wal
        self._owns_engine = owns_engine
        self._shares_pooler: bool | None = None
        self._ready = False
        self._is_complete = False
        self._required: set[str] = set()
        self._schema: str | None = None
        self._select_now = self.compile(sa.select(self.compile.now))

    def prepare(self) -> None:
        """Create the tables, check their version, and enable SQLite's write-ahead log.

        If existing tables cannot be upgraded, jobs still run, but without this release's schema additions.
        """
        try:
            self.create_tables()
        except (SchemaMissing, StoreRefused) as error:
            if not self.has_tables():
                raise
            log.write(logger, logging.WARNING, "Could not update the tables; using the existing schema. %s", error)

    def create_tables(self) -> None:
        """Like `prepare`, but raise if the tables cannot be fully upgraded."""
        with self.translating():
            self.dialect.check_engine(self.engine)
            with self.engine.connect() as connection:
                self.dialect.configure_database(connection, wal=self._wal)
            if self.direct_url is not None:
                self.direct_url.check()
            self._ensure_tables()
            self._check_server()
            self.dialect.advance_sequences(self.engine)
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
                if not self.dialect.creates_tables and self._missing_sql(connection):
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
        """Warn if the app's open transactions could exhaust the pooler's connections and block the driver."""
        # A `direct_url` may point to a separate pool.
        if self.direct_url is not None and self.direct_url.has_own_address:
            return []
        with self.translating(), self._connecting() as connection:
            if not self.dialect.is_pooled(connection.connection):
                return []
        return [f"{mask_password(self.engine.url)} {POOLER_WARNING}"]

    def require_table(self, table: sa.Table) -> None:
        """Ensure that a table added after the first release exists.

        On SQLite it is created now. On a server, the next statement raises `SchemaMissing` if it is missing.
        """
        if table.name in self._required or not self.dialect.creates_tables:
            return
        with self.translating():
            self._ensure_ready()
            self._ensure_tables()
        self._required.add(table.name)

    def require_table_within(self, connection: sa.Connection, table: sa.Table) -> None:
        """Like `require_table`, but in the app's transaction. A rollback undoes the table's creation."""
        if table.name not in self._required and self.dialect.creates_tables and self.has_tables():
            self.dialect.ensure_app_transaction(connection)
            self._create_tables(connection)

    def check_lines(self, connection: sa.Connection | None = None, schema_name: str | None = None) -> None:
        """Set `has_lines` if the partitions table exists. An app that has never used partitions may lack it."""
        if not self.has_lines:
            with self.translating(), self._connecting() if connection is None else nullcontext(connection) as found:
                self.has_lines = sa.inspect(found).has_table(schema.partitions.name, schema_name)

    def close_idle(self) -> None:
        """Close the driver's idle connections."""
        self._connection_cache.return_idle()
        if self._owns_engine:
            self.engine.dispose()

    @cached_property
    def bookings(self) -> RateLimits:
        """The rate limit storage, which also releases a job's reserved slots when the job finishes."""
        return RateLimits(self.compile)

    @contextmanager
    def writing(self, *, durable: bool = True) -> Iterator[OwnTransaction]:
        """Open a read-write transaction. Commit on success, roll back on error.

        Unless `durable` is set, the commit may skip the disk flush, and be lost in a power failure.
        """
        with self.translating() as translation, self.checkout() as connection:
            try:
                self.dialect.begin(connection, durable=durable)
                transaction = self._transaction(connection)
                try:
                    yield transaction
                finally:
                    transaction.close_streams()
                if transaction.partitions:
                    self.partitions.advance(transaction)
                translation.stored = Stored.UNKNOWN
                transaction.commit()
            except Exception:
                self._roll_back(connection)
                raise
            self._wake(connection, transaction.queues_to_wake)

    def wake(self, queues: Collection[str]) -> None:
        """Wake the workers waiting on these queues after a commit. Never raises.

        A worker that misses the notification finds the jobs on its next poll.
        """
        if queues_due := self.notifier.queues_to_notify(queues):
            with suppress(JobsError), self.translating(), self.checkout() as connection:
                self._send_notification(connection, queues_due)

    def _wake(self, connection: PoolProxiedConnection, queues: Collection[str]) -> None:
        if queues_due := self.notifier.queues_to_notify(queues):
            self._send_notification(connection, queues_due)

    def _send_notification(self, connection: PoolProxiedConnection, queues: Collection[str]) -> None:
        statement, parameters = self.notifier.notification(queues)
        single = SingleStatement(statement, statement.bind(parameters, clocks.now()), (), durable=True)
        module = self.engine.dialect.loaded_dbapi
        with suppress(module.Error):  # a failed notification does not undo the preceding commit
            self.dialect.run_without_waiting(connection, single, module)

    def run_autocommit(
        self,
        statement: Statement,
        parameters: Parameters,
        *,
        durable: bool,
        before: Sequence[Statement] = (),
        wakes: Collection[str] = (),
    ) -> StatementResult:
        """Run `before` and then `statement` in a single transaction, and return the statement's result.

        After the commit, wake the workers waiting on the queues in `wakes`.
        """
        with self.translating() as translation, self.checkout() as connection:
            translation.stored = Stored.UNKNOWN
            single = SingleStatement(statement, statement.bind(parameters, clocks.now()), before, durable=durable)
            result = self.dialect.run_autocommit(connection, single, self.engine.dialect.loaded_dbapi)
            if wakes:
                self._wake(connection, wakes)
            return result

    def read_each(self, steps: Sequence[tuple[Statement, Parameters]]) -> list[Sequence[Row]]:
        """Run read-only statements in as few round trips as possible, and return the rows of each."""
        now, module = clocks.now(), self.engine.dialect.loaded_dbapi
        reads = [SingleStatement(statement, statement.bind(row, now), (), durable=True) for statement, row in steps]
        with self.translating(), self.checkout() as connection:
            return self.dialect.read_each(connection, reads, module)

    def read_autocommit(self, statement: Statement, parameters: Parameters) -> Sequence[Row]:
        """Run one read-only statement, and return its rows."""
        return self.read_each([(statement, parameters)])[0]

    def read_rows(self, statement: Statement, parameters: Parameters) -> Sequence[Row]:
        """Run one statement in a `reading` block, and return its rows."""
        with self.reading() as transaction:
            return transaction.rows(statement, parameters)

    def _transaction(self, connection: PoolProxiedConnection) -> OwnTransaction:
        if (send := self.dialect.pipeline(connection)) is not None:
            return PipelinedTransaction(connection, self.dialect, send)
        return OwnTransaction(connection, self.dialect)

    @contextmanager
    def reading(self) -> Iterator[OwnTransaction]:
        """Check out a connection for reading, without taking a write lock."""
        with self.translating(), self.checkout() as connection, self.dialect.reading(connection):
            yield OwnTransaction(connection, self.dialect)
            self.dialect.end_reading(connection)

    @contextmanager
    def checkout(self) -> Iterator[PoolProxiedConnection]:
        """Check out a connection once the tables are known to exist. Discard the connection if it breaks."""
        self._ensure_ready()
        connection = self._connection_cache.check_out()
        try:
            with self.dialect.on_checkout(connection):
                yield connection
        except BaseException as error:
            if self._is_unusable(error, connection):
                self._discard(connection, only_this=not isinstance(error, Exception))
            raise
        finally:
            self._connection_cache.check_in(connection)

    @contextmanager
    def _connecting(self) -> Iterator[sa.Connection]:
        """Connect for reading, with the same timeouts as `checkout`, even if the tables do not exist."""
        with self.engine.connect() as connection, self.dialect.on_checkout(connection.connection):
            yield connection

    @contextmanager
    def within(self, connection: sa.Connection) -> Iterator[AppTransaction]:
        """Join the app's transaction. Create missing tables in it if the dialect supports that."""
        with self.translating():
            self.dialect.check_engine(self.engine)
            if self.direct_url is not None:
                self.direct_url.verify(connection)
            schema_name = self._find_schema(connection)
            # If the app rolls back, tables created here are dropped, so `_ready` stays false.
            if schema_name is None and not self._ready:
                self._ensure_tables_within(connection)
            with AppTransaction(connection, self.dialect, schema_name) as transaction:
                yield transaction
                if transaction.partitions and self.dialect.has_one_writer:
                    self.partitions.advance(transaction)

    def can_use_own_connection(self, transaction: Transaction) -> bool:
        """Whether `transaction` is an app transaction, and the driver can use its own connection alongside it.

        A separate connection keeps lookups out of the app's transaction. In a serializable transaction, they would
        conflict with unrelated pushes.
        """
        # A shared engine may have a single connection.
        if not isinstance(transaction, AppTransaction) or not self._owns_engine or self.dialect.has_one_writer:
            return False
        return not self.shares_pooler(transaction.connection)

    def reading_latest(self, transaction: Transaction) -> AbstractContextManager[Transaction]:
        """Read the latest committed state on another connection. Behind a pooler, prefer the app's transaction."""
        assert isinstance(transaction, AppTransaction)
        return nullcontext(transaction) if self.must_read_within(transaction.connection) else self.reading()

    def must_read_within(self, connection: sa.Connection) -> bool:
        """Whether to read in the app's transaction, because it sees all commits and a second connection might block."""
        return self.shares_pooler(connection) and self.dialect.sees_new_commits(connection.connection)

    def shares_pooler(self, connection: sa.Connection) -> bool:
        """Whether the driver's connections go through the same pooler as this app connection."""
        if self._shares_pooler is None:
            self._shares_pooler = self.direct_url is None and self.dialect.is_pooled(connection.connection)
        return self._shares_pooler

    def _find_schema(self, app_side: sa.Connection) -> str | None:
        """Return the schema in which workers find the tables, or None if all connections see the same tables."""
        if self._schema is not None or not self.dialect.has_schemas:
            return self._schema
        # A `direct_url` may use a different user, and therefore a different search path.
        if self.direct_url is None and (
            known := self.dialect.schema_within(app_side.connection, is_pooled=self.shares_pooler(app_side))
        ):
            self._check_version(known[1])
            self._schema = known[0]
            return self._schema
        # The app's transaction may have a different search path, and may hold the only connection in its pool.
        engine = self.engine if self._owns_engine else engine_beside(self.engine)
        with engine.connect() as connection, self.dialect.on_checkout(connection.connection):
            connection.detach()  # a process that only pushes within app transactions never needs this connection again
            found = self.dialect.schema_of(connection, schema.schema.name)
            # Cache the schema only once the tables exist, because they could still be created elsewhere.
            if self._tables_exist(connection):
                self._schema = found
        return found

    def has_tables(self) -> bool:
        """Whether the tables exist. Never creates them, because the app may have a transaction open."""
        if self._ready:
            return True
        with self.translating():
            self.dialect.check_engine(self.engine)
            with self._connecting() as connection:
                return self._tables_exist(connection)

    def current_time(self, transaction: OwnTransaction) -> float:
        """Return the server's current time, or this process's with `clock="local"`."""
        return float(transaction.rows(self._select_now, {})[0][0])

    def _ensure_ready(self) -> None:
        if self.direct_url is not None:
            self.direct_url.verify()
        if self._ready:
            return
        self.dialect.check_engine(self.engine)
        with self._connecting() as connection:
            found = self._tables_exist(connection)
        if not found:
            self._require_auto_create()
            self._ensure_tables()
        self._check_server()
        self._ready = True

    def _ensure_tables(self) -> None:
        with self.engine.connect() as connection:
            if self._tables_exist(connection) and not self._missing_sql(connection):
                return
        with self.dialect.creating_tables(self.engine) as connection:
            self._create_tables(connection)

    def _missing_sql(self, connection: sa.Connection) -> list[str]:
        return schema.missing_sql(connection, self.dialect.tables_elsewhere(connection))

    def _check_server(self) -> None:
        with self._connecting() as connection:
            self.dialect.check_server(connection)
            if self._owns_engine:
                self._schema = self.dialect.schema_of(connection, schema.schema.name)

    def _roll_back(self, connection: PoolProxiedConnection) -> None:
        try:
            self.dialect.rollback(connection)
        except self.engine.dialect.loaded_dbapi.Error:
            # The server rolls back automatically when the client disconnects.
            connection.invalidate()

    def _is_unusable(self, error: BaseException, connection: PoolProxiedConnection) -> bool:
        """Whether the server is unreachable or read-only, or a signal interrupted the reading of a response."""
        if not isinstance(error, Exception):
            return True
        if not isinstance(error, self.engine.dialect.loaded_dbapi.Error):
            return False
        dialect = self.engine.dialect
        is_closed = connection.is_valid and dialect.is_disconnect(error, connection.dbapi_connection, None)
        return is_closed or isinstance(self.dialect.translate(error, self.engine, Stored.NO), ConnectionLost | ReadOnly)

    def _discard(self, connection: PoolProxiedConnection, *, only_this: bool) -> None:
        if connection.is_valid:
            connection.invalidate()
        if self._owns_engine and not only_this:
            # The other idle connections are probably broken too.
            self._connection_cache.return_idle()
            self.engine.dispose()

    def _ensure_tables_within(self, connection: sa.Connection) -> None:
        if self._tables_exist(connection):
            return
        self._require_auto_create()
        self.dialect.ensure_app_transaction(connection)
        self._create_tables(connection)

    def _create_tables(self, connection: sa.Connection) -> None:
        where, found = mask_password(self.engine.url), self._tables_exist(connection)
        missing = self._missing_sql(connection)
        try:
            schema.create_tables(connection, missing)
        except sa.exc.DBAPIError as error:
            translated = self.dialect.translate(error, self.engine, Stored.NO)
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

    def translating(self) -> Translation:
        """Return a context manager that translates database errors into library errors."""
        return Translation(self._translate)

    def _translate(self, error: Exception, stored: Stored) -> JobsError | None:
        translated = self.dialect.translate(error, self.engine, stored)
        # Another process may have dropped the tables since the last check.
        if isinstance(translated, SchemaMissing):
            self._ready = self._is_complete = False
            self._required.clear()
            self._schema = None
        return translated
