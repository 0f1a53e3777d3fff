"""Stores jobs in an SQLite file. Only one process can write at a time."""

from __future__ import annotations

import ctypes
import logging
import os
import shutil
import sqlite3
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import sqlite
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.pool import PoolProxiedConnection

from .... import clock
from ...._internal import log
from ...._internal.portability import can_poll, is_out_of_descriptors, wait_readable
from ....errors import ConfigurationError, ConnectionLost, JobsError, SchemaMissing, Stored, StoreRefused
from .dialect import NO_OP, OnConflictDialect, SingleStatement, StatementResult, Watch

logger = logging.getLogger(__name__)

_WAL_TIMEOUT = 3.0


class Sqlite(OnConflictDialect):
    """The dialect for SQLite. It has a single writer, creates tables on first use, and watches the file for changes."""

    has_one_writer = True

    creates_tables = True

    has_schemas = False

    insert = sqlite.Insert

    # julianday() is exact to a millisecond and constant within a statement.
    server_time = (sa.func.julianday(sa.literal_column("'now'"), type_=sa.Double) - sa.literal_column("2440587.5")) * (
        sa.literal_column("86400.0", sa.Double)
    )

    def filtered(self, column: sa.ColumnElement[float]) -> sa.ColumnElement[float]:
        # Otherwise, with statistics, SQLite would skip-scan from queue to queue and sort the results.
        return column + sa.literal_column("0.0", sa.Double)

    def check_engine(self, engine: sa.Engine) -> None:
        """Reject an in-memory database. It is private to one connection, so no worker would find its jobs."""
        url = engine.url
        file = url.database or ""
        if file in ("", ":memory:") or "mode=memory" in file or ":memory:" in file or url.query.get("mode") == "memory":
            raise ConfigurationError(
                "An in-memory SQLite database is private to one connection, so it cannot hold a queue. In tests use "
                "the fake (`jobs.fake()`) or JOBS_DEFAULT = 'sync'; to keep jobs, give the connection a file: "
                "JOBS_CONNECTIONS = {'database': {'url': 'sqlite:////path/to/jobs.db'}}."
            )

    def check_writable(self, connection: sa.Connection, table: sa.Table) -> None:
        """Check file permissions and disk space instead of trying a write, which would wait for the write lock."""
        url = connection.engine.url
        file = Path((url.database or "").removeprefix("file:"))
        if not file.is_file():
            return
        if url.query.get("mode") == "ro" or not os.access(file, os.W_OK):
            raise StoreRefused(f"{file} is read-only, so jobs cannot be dispatched. Check the URL and its permissions.")
        disk = shutil.disk_usage(file.parent)
        if disk.total and not disk.free:
            raise StoreRefused(f"The disk of {file} is full, so jobs cannot be dispatched. Free some space.")

    def begin(self, connection: PoolProxiedConnection, *, durable: bool = True) -> None:
        # Take the write lock now. Upgrading a read transaction fails if another process has written in the meantime.
        # This lock takes the place of FOR UPDATE, which SQLAlchemy omits on SQLite.
        connection.cursor().execute("BEGIN IMMEDIATE")

    def run_autocommit(
        self, connection: PoolProxiedConnection, single: SingleStatement, module: Any
    ) -> StatementResult:
        # A single write statement waits for the write lock like BEGIN IMMEDIATE. On an app connection, the sqlite3
        # module implicitly begins a transaction first.
        raw = connection.driver_connection
        assert isinstance(raw, sqlite3.Connection)
        try:
            cursor = raw.execute(single.statement.text, single.parameters)
            if raw.in_transaction:
                raw.commit()
        except sqlite3.Error:
            raw.rollback()
            raise
        return StatementResult(cursor.rowcount)

    def on_checkout(self, connection: PoolProxiedConnection) -> AbstractContextManager[None]:
        raw = connection.driver_connection
        return NO_OP if _has_explicit_transactions(raw) else explicit_transactions(raw)

    @contextmanager
    def creating_tables(self, engine: sa.Engine) -> Iterator[sa.Connection]:
        with engine.connect() as connection, self.on_checkout(connection.connection):
            self.begin(connection.connection)
            yield connection
            connection.commit()

    def outcome_access(self, connection: PoolProxiedConnection, tables: Sequence[str]) -> tuple[bool, bool]:
        with closing(connection.cursor()) as cursor:
            for table in tables:
                cursor.execute(f"PRAGMA table_info({table})")
                if not cursor.fetchall():
                    return False, False
        return True, True

    def ensure_app_transaction(self, connection: sa.Connection) -> None:
        raw = connection.connection.driver_connection
        assert isinstance(raw, sqlite3.Connection)
        # The sqlite3 module begins a transaction before INSERT, but not before CREATE TABLE. Do not begin one if the
        # connection uses `autocommit`, because nothing would end it.
        if _has_explicit_transactions(raw) and not raw.in_transaction:
            connection.exec_driver_sql("BEGIN IMMEDIATE")

    def configure_database(self, connection: sa.Connection, *, wal: bool) -> None:
        if not wal:
            return
        # While another connection writes, this pragma fails immediately instead of waiting for the busy timeout.
        deadline = clock.monotonic() + _WAL_TIMEOUT
        while clock.monotonic() < deadline:
            try:
                with self.on_checkout(connection.connection):
                    connection.exec_driver_sql("PRAGMA journal_mode = WAL")
            except sa.exc.OperationalError as error:
                if not _is_locked(error.orig):
                    raise
                time.sleep(_POLL_INTERVAL)
            else:
                return
        message = "Could not enable WAL mode because %s is locked. Jobs run slower until you run `flask jobs init-db`."
        log.write(logger, logging.WARNING, message, connection.engine.url.database)

    def watch(self, engine: sa.Engine, *, notify: bool) -> Watch:
        return FileWatch(engine)

    def translate(self, error: BaseException, engine: sa.Engine, stored: Stored) -> JobsError | None:
        cause = error.orig if isinstance(error, sa.exc.DBAPIError) else error
        if not isinstance(cause, sqlite3.Error):
            return None
        return translate(cause, engine.url.database or "")


NO_TABLES = "The tables of flask_jobs are missing in {file}. Create them with `flask jobs init-db`."


def begin_within(connection: PoolProxiedConnection, seconds: float) -> None:
    """Take the write lock, waiting no longer than `seconds` or the connection's own busy timeout."""
    with closing(connection.cursor()) as cursor:
        cursor.execute("PRAGMA busy_timeout")
        before = cursor.fetchall()[0][0]
        cursor.execute(f"PRAGMA busy_timeout = {int(min(before, seconds * 1000))}")
        try:
            cursor.execute("BEGIN IMMEDIATE")
        finally:
            cursor.execute(f"PRAGMA busy_timeout = {before}")


def _is_locked(error: BaseException | None) -> bool:
    """Whether another process has locked the file."""
    return isinstance(error, sqlite3.OperationalError) and _code(error) == sqlite3.SQLITE_BUSY


def translate(error: sqlite3.Error, file: str) -> JobsError | None:
    """Translate a database error into a library error. Return None if the statement itself is invalid."""
    file = file.removeprefix("file:").partition("?")[0]
    match _code(error):
        case sqlite3.SQLITE_BUSY | sqlite3.SQLITE_LOCKED:
            return StoreRefused(
                f"{file} stayed locked by another transaction for longer than the busy timeout; nothing was written. "
                "Look for a transaction that stays open during slow work; if it is your own, commit it first.",
                is_temporary=True,
            )
        case sqlite3.SQLITE_INTERRUPT:
            return StoreRefused(f"Reading {file} timed out.")
        case sqlite3.SQLITE_FULL:
            return StoreRefused(
                f"No space is left for {file}; nothing was written. Free space on its disk.", is_temporary=True
            )
        case sqlite3.SQLITE_READONLY | sqlite3.SQLITE_PERM:
            return StoreRefused(
                f"{file} is read-only; nothing was written. Give the process write access to the file and to its "
                f"directory, {Path(file).parent}, where SQLite keeps its journal."
            )
        case sqlite3.SQLITE_CANTOPEN:
            return _cannot_open(file)
        case sqlite3.SQLITE_NOTADB | sqlite3.SQLITE_CORRUPT:
            return StoreRefused(f"{file} is corrupt or not a SQLite database ({error}); nothing was written.")
        case sqlite3.SQLITE_IOERR:
            return ConnectionLost(f"Reading or writing {file} failed ({error}).", stored=Stored.UNKNOWN)
        case _:
            return _other(error, file)


def _code(error: sqlite3.Error) -> int:
    """Return the primary result code. Errors raised by the sqlite3 module itself have no code."""
    return int(getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)) & 0xFF


def _cannot_open(file: str) -> JobsError:
    directory = Path(file).parent
    if not directory.is_dir():
        return ConfigurationError(
            f"{file} cannot be opened: there is no directory {directory}. Create it, or give the connection another "
            "url."
        )
    if is_out_of_descriptors():  # SQLite does not report the errno
        return StoreRefused(
            f"{file} cannot be opened, because the process has run out of file descriptors; nothing was written. Look "
            "for code that leaves files or sockets open, or raise the limit with `ulimit -n`.",
            is_temporary=True,
        )
    return StoreRefused(
        f"{file} cannot be opened; nothing was written. Give the process read and write access to the file and "
        f"{directory}."
    )


def _other(error: sqlite3.Error, file: str) -> JobsError | None:
    if "no such table: flask_jobs" in str(error):
        return SchemaMissing(NO_TABLES.format(file=file))
    if "no such column" in str(error) or "has no column" in str(error):
        return SchemaMissing(
            f"The tables of flask_jobs in {file} have a different schema version ({error}). Create them again with "
            "`flask jobs init-db`."
        )
    if isinstance(error, sqlite3.OperationalError | sqlite3.IntegrityError):
        return StoreRefused(f"{file} refused a statement ({error}); nothing was written.")
    return None


_EXPLICIT = -1  # sqlite3.LEGACY_TRANSACTION_CONTROL, from Python 3.12 on


def _has_explicit_transactions(raw: Any) -> bool:
    """Whether the connection leaves it to the caller to begin transactions."""
    return bool(getattr(raw, "autocommit", _EXPLICIT) == _EXPLICIT)


def use_explicit_transactions(raw: Any) -> None:
    """Disable `autocommit` permanently. This commits any open transaction."""
    if _has_explicit_transactions(raw):
        return
    # Only this value ends the transaction that Python has begun.
    raw.autocommit = True
    raw.autocommit = _EXPLICIT


@contextmanager
def explicit_transactions(raw: Any) -> Iterator[None]:
    """Disable `autocommit` for the block. The connection must not have written anything yet."""
    if _has_explicit_transactions(raw):
        yield
        return
    before = raw.autocommit
    use_explicit_transactions(raw)
    try:
        yield
    finally:
        raw.rollback()  # otherwise the next line would commit a transaction that has failed
        raw.autocommit = before


@dataclass(frozen=True, slots=True)
class OpenFile:
    """Identifies a connection's database file by path, device and inode. An in-memory database has no path."""

    path: str
    identity: tuple[int, int] | None

    @classmethod
    def of(cls, connection: DBAPIConnection) -> OpenFile:
        """Return the file that this connection has opened."""
        cursor = connection.cursor()
        cursor.execute("PRAGMA database_list")
        path = str(cursor.fetchall()[0][2])
        cursor.close()
        return cls(path, _identity(path))

    def is_current(self) -> bool:
        """Whether the path still refers to the same file."""
        return _identity(self.path) == self.identity


# SQLite virtual machine steps between deadline checks: about 0.1 ms.
_STEPS = 10_000


class FileWithDeadline:
    """The database file of a connection that has a time limit of `seconds` per checkout."""

    def __init__(self, connection: Any, seconds: float) -> None:
        self._file = OpenFile.of(connection)
        self._seconds = seconds
        self._deadline = 0.0
        connection.set_progress_handler(lambda: clock.monotonic() > self._deadline, _STEPS)

    def is_current(self) -> bool:
        """Whether the path still refers to the same file. This is called on checkout, and also starts the timeout."""
        self._deadline = clock.monotonic() + self._seconds
        return self._file.is_current()


def _identity(path: str) -> tuple[int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino


# Seconds between polls of the change counter without inotify. This trades latency against CPU use.
_POLL_INTERVAL = 0.012

# Seconds between polls with inotify, to cover file systems that do not report writes, and to notice a stop request.
_INOTIFY_POLL_INTERVAL = 0.1

# inotify reports a write before the commit is complete, so the counter is read a few more times.
_RECHECK_INTERVAL = 0.002

_RECHECKS = 5


class FileWatch:
    """Watches a database file with `PRAGMA data_version`, on a connection that never writes.

    The counter reflects only other connections' commits, so no other code may use this connection.
    """

    def __init__(self, engine: sa.Engine) -> None:
        pooled = engine.raw_connection()
        raw = pooled.driver_connection
        assert isinstance(raw, sqlite3.Connection)
        pooled.detach()
        # The counter does not change within a transaction.
        use_explicit_transactions(raw)
        # Do not wait for a lock. It means that a write is in progress, and the next poll follows soon.
        raw.execute("PRAGMA busy_timeout = 0")
        self._pooled = pooled
        self._file = OpenFile.of(pooled)
        self._raw = raw
        self._lock = threading.Lock()
        self._rechecks_left = 0
        self.count()
        self._events = self._file_events()

    def is_current(self) -> bool:
        """Whether new connections still open the same file."""
        return self._file.is_current()

    def count(self, queues: Sequence[str] = ()) -> int | None:
        """Return a counter that changes when another connection commits, or None while a commit is in progress."""
        with self._lock:
            try:
                row = self._raw.execute("PRAGMA data_version").fetchone()
            except sqlite3.OperationalError as error:
                if _is_locked(error):
                    self._rechecks_left = _RECHECKS
                    return None
                raise
            return int(row[0])

    def pause(self, limit: float) -> None:
        """Wait until `count` should be polled again, for at most `limit` seconds."""
        if self._events is None:
            time.sleep(min(_POLL_INTERVAL, limit))
            return
        if self._rechecks_left:
            self._rechecks_left -= 1
            time.sleep(min(_RECHECK_INTERVAL, limit))
        elif self._events.wait(min(_INOTIFY_POLL_INTERVAL, limit)):
            self._rechecks_left = _RECHECKS

    def close(self) -> None:
        """Close the connection."""
        with self._lock:
            self._pooled.close()
            if self._events is not None:
                self._events.close()

    def _file_events(self) -> FileEvents | None:
        file = self._raw.execute("PRAGMA database_list").fetchone()[2]
        try:
            return FileEvents([file, f"{file}-wal"])
        except OSError:
            return None


# Flags of inotify(7).


_MODIFIED = 0x2
_ATTRIBUTES = 0x4


class FileEvents:
    """Waits with inotify until one of the files is written to. Raises `OSError` if inotify is unavailable.

    Not every file system reports writes, so the caller must also poll periodically.
    """

    def __init__(self, paths: Sequence[str]) -> None:
        if not (can_poll() and hasattr(ctypes.CDLL(None), "inotify_init1")):
            raise OSError("inotify is unavailable")
        self._paths = [os.fsencode(path) for path in paths]
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor = int(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "inotify is unavailable")
        self._watch_files()

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for a write to one of the files. Return whether a write occurred."""
        # At least a millisecond, because 0 would make this a busy loop.
        if not wait_readable([self._descriptor], max(0.001, seconds)):
            return False
        try:
            os.read(self._descriptor, 65_536)
        except BlockingIOError:  # another thread has already read the events
            return True
        # A file may have been created or replaced.
        self._watch_files()
        return True

    def close(self) -> None:
        """Stop watching."""
        os.close(self._descriptor)

    def _watch_files(self) -> None:
        for path in self._paths:
            self._libc.inotify_add_watch(self._descriptor, path, _MODIFIED | _ATTRIBUTES)
