"""A minimal queue for each store, as a baseline: it stores the same bodies, but has no jobs and no app.

Bodies are fetched in order. One step deletes the previous bodies and fetches the next, in one transaction or, if the
store supports it, in one round trip.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any, Protocol

import psycopg
import pymysql  # type: ignore[import-untyped]  # it has no annotations
import redis
import sqlalchemy as sa

Fetched = tuple[Sequence[Any], Sequence[str | bytes]]


class Bare(Protocol):
    """A minimal queue."""

    def prepare(self) -> None:
        """Create the tables or keys that the queue needs."""

    def insert(self, bodies: Sequence[str]) -> None:
        """Store the bodies in one step."""

    def exchange(self, done: Sequence[Any], limit: int) -> Fetched:
        """Delete the bodies with the ids `done`, fetch up to `limit` more, and return their ids and bodies."""


def open_bare(store: str, url: str) -> Bare:
    """Open the bare queue of this store."""
    match store:
        case "Redis":
            return BareRedis(url)
        case "PostgreSQL":
            return BarePostgresql(url)
        case "MariaDB":
            return BareMysql(sa.make_url(url))
        case _:
            return BareSqlite(url)


class BareSqlite:
    """SQLite with the journal mode and the durability of the library's defaults."""

    def __init__(self, path: str) -> None:
        self._connection = sqlite3.connect(path, isolation_level=None, timeout=30)
        self._connection.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;")

    def prepare(self) -> None:
        self._connection.executescript(
            "CREATE TABLE IF NOT EXISTS job (seq INTEGER PRIMARY KEY, state INT, at REAL, body TEXT);"
            "CREATE INDEX IF NOT EXISTS job_next ON job (state, at, seq);"
        )

    def insert(self, bodies: Sequence[str]) -> None:
        self._connection.execute("BEGIN IMMEDIATE")
        self._connection.executemany("INSERT INTO job (state, at, body) VALUES (0, 0, ?)", [(body,) for body in bodies])
        self._connection.execute("COMMIT")

    def exchange(self, done: Sequence[Any], limit: int) -> Fetched:
        execute, executemany = self._connection.execute, self._connection.executemany
        if not done and not execute("SELECT 1 FROM job WHERE state = 0 LIMIT 1").fetchone():
            return (), ()  # an idle worker takes no lock
        execute("BEGIN IMMEDIATE")
        executemany("DELETE FROM job WHERE seq = ?", done)
        found = execute("SELECT seq, body FROM job WHERE state = 0 ORDER BY at, seq LIMIT ?", (limit,)).fetchall()
        ids = [(seq,) for seq, _body in found]
        executemany("UPDATE job SET state = 2, at = 1 WHERE seq = ?", ids)
        execute("COMMIT")
        return ids, [body for _seq, body in found]


class BarePostgresql:
    """Inserts use the server's durability setting. Exchanges commit asynchronously, as in the library."""

    def __init__(self, url: str) -> None:
        self._connection = psycopg.connect(url, autocommit=True)

    def prepare(self) -> None:
        # Without IF NOT EXISTS, which waits for all transactions that use the table.
        if self._connection.execute("SELECT 1 WHERE to_regclass('job') IS NOT NULL").fetchone():
            return
        self._connection.execute(
            "CREATE TABLE job (seq BIGSERIAL PRIMARY KEY, state SMALLINT, at FLOAT8, body TEXT);"
            "CREATE INDEX job_next ON job (state, at, seq)"
        )

    def insert(self, bodies: Sequence[str]) -> None:
        self._connection.execute(
            "INSERT INTO job (state, at, body) SELECT 0, 0, unnest(%s::text[])", (list(bodies),), prepare=True
        )

    def exchange(self, done: Sequence[Any], limit: int) -> Fetched:
        with self._connection.pipeline(), self._connection.transaction():
            self._connection.execute("SET LOCAL synchronous_commit = off", prepare=True)
            cursor = self._connection.execute(
                "WITH gone AS (DELETE FROM job WHERE seq = ANY(%s)) UPDATE job SET state = 2, at = 1 WHERE seq = ANY("
                "ARRAY(SELECT seq FROM job WHERE state = 0 ORDER BY at, seq LIMIT %s FOR UPDATE SKIP LOCKED)) "
                "RETURNING seq, body",
                (list(done), limit),
                prepare=True,
            )
        found = cursor.fetchall()
        return [seq for seq, _body in found], [body for _seq, body in found]


class BareMysql:
    """MySQL or MariaDB, with the isolation level READ COMMITTED."""

    def __init__(self, url: sa.URL) -> None:
        self._connection = pymysql.connect(
            host=url.host or "127.0.0.1",
            port=url.port or 3306,
            user=url.username,
            password=url.password or "",
            database=url.database,
        )
        self._cursor = self._connection.cursor()
        self._cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")

    def prepare(self) -> None:
        if self._cursor.execute("SHOW TABLES LIKE 'job'"):
            return
        self._cursor.execute(
            "CREATE TABLE job (seq BIGINT AUTO_INCREMENT PRIMARY KEY, state SMALLINT, at DOUBLE, "
            "body LONGTEXT, KEY job_next (state, at, seq)) ENGINE InnoDB"
        )

    def insert(self, bodies: Sequence[str]) -> None:
        self._cursor.executemany("INSERT INTO job (state, at, body) VALUES (0, 0, %s)", [(body,) for body in bodies])
        self._connection.commit()

    def exchange(self, done: Sequence[Any], limit: int) -> Fetched:
        if done:
            self._cursor.execute("DELETE FROM job WHERE seq IN %s", (done,))
        self._cursor.execute(
            "SELECT seq, body FROM job WHERE state = 0 ORDER BY at, seq LIMIT %s FOR UPDATE SKIP LOCKED", (limit,)
        )
        found = self._cursor.fetchall()
        ids = [seq for seq, _body in found]
        if ids:
            self._cursor.execute("UPDATE job SET state = 2, at = 1 WHERE seq IN %s", (ids,))
        self._connection.commit()
        return ids, [body for _seq, body in found]


_PUSH = """
local ids = {}
for i, body in ipairs(ARGV) do
  local id = redis.call('INCR', KEYS[1] .. 'seq')
  redis.call('HSET', KEYS[1] .. 'jobs', id, body)
  ids[i] = id
end
redis.call('RPUSH', KEYS[1] .. 'ready', unpack(ids))
"""

_EXCHANGE = """
for i = 2, #ARGV do
  redis.call('HDEL', KEYS[1] .. 'jobs', ARGV[i])
  redis.call('ZREM', KEYS[1] .. 'reserved', ARGV[i])
end
local ids = redis.call('LPOP', KEYS[1] .. 'ready', ARGV[1])
if not ids then return {{}, {}} end
local leases = {}
for i, id in ipairs(ids) do
  leases[2 * i - 1], leases[2 * i] = 1, id
end
redis.call('ZADD', KEYS[1] .. 'reserved', unpack(leases))
return {ids, redis.call('HMGET', KEYS[1] .. 'jobs', unpack(ids))}
"""


class BareRedis:
    """Redis with bodies in a hash, and ids in a list and a sorted set. Each step is one script."""

    def __init__(self, url: str) -> None:
        self._client = redis.Redis.from_url(url)
        self._prefix = "{bare}:"
        self._push = self._client.register_script(_PUSH)
        self._exchange = self._client.register_script(_EXCHANGE)

    def prepare(self) -> None:
        self._client.ping()

    def insert(self, bodies: Sequence[str]) -> None:
        self._push(keys=[self._prefix], args=list(bodies))

    def exchange(self, done: Sequence[Any], limit: int) -> Fetched:
        ids, bodies = self._exchange(keys=[self._prefix], args=[limit, *done])
        return ids, bodies
