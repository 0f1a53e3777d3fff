"""The measured stores, at their standard ports or at the URLs in the environment."""

from __future__ import annotations

import itertools
import os
import sqlite3
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import redis
import sqlalchemy as sa

from flask_jobs.drivers.brokers.amqp_connection import ERRORS, Address
from flask_jobs.drivers.database import open_engine

POSTGRESQL = os.environ.get("FLASK_JOBS_BENCH_POSTGRESQL", "postgresql+psycopg://postgres@127.0.0.1:5432/postgres")
MARIADB = os.environ.get("FLASK_JOBS_BENCH_MARIADB", "mariadb+pymysql://root@127.0.0.1:3306/")
REDIS = os.environ.get("FLASK_JOBS_BENCH_REDIS", "redis://127.0.0.1:6379/0")
RABBITMQ = os.environ.get("FLASK_JOBS_BENCH_RABBITMQ", "amqp://guest:guest@127.0.0.1:5672")

NAME = f"flask_jobs_bench_{os.getpid()}"

_numbers = itertools.count()
_claim_lock = threading.Lock()


@dataclass(frozen=True, slots=True)
class Place:
    """An empty database for one measurement, with its URL or path and the app's environment variables.

    `take_stock` updates the database's statistics and vacuums it, as the server does periodically.
    """

    url: str
    environment: Mapping[str, str]
    take_stock: Callable[[], None] = lambda: None


@dataclass(frozen=True, slots=True)
class Store:
    """A store. `version` returns None if the server is unavailable; `opened` provides an empty database for a block."""

    name: str
    version: Callable[[], str | None]
    opened: Callable[[Path], AbstractContextManager[Place]]


@contextmanager
def _in_file(folder: Path) -> Iterator[Place]:
    yield Place(
        str(folder / "bench.sqlite"), {"FLASK_JOBS_CONNECTIONS__database__url": f"sqlite:///{folder}/jobs.sqlite"}
    )


@contextmanager
def _in_database(server: str, drop: str, take_stock: Sequence[str] = ()) -> Iterator[Place]:
    name = f"{NAME}_{next(_numbers)}"
    engine = open_engine(server)
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql(f"CREATE DATABASE {name}")
        try:
            url = engine.url.set(database=name)
            text = url.render_as_string(hide_password=False)
            plain = url.set(drivername=url.get_backend_name()).render_as_string(hide_password=False)
            yield Place(plain, {"FLASK_JOBS_CONNECTIONS__database__url": text}, lambda: _execute(text, take_stock))
        finally:
            connection.exec_driver_sql(drop.format(name))
    engine.dispose()


def _execute(url: str, statements: Sequence[str]) -> None:
    engine = open_engine(url)
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)
    engine.dispose()


@contextmanager
def _in_redis(_folder: Path) -> Iterator[Place]:
    """Use an empty database of the server, because the key names of the libraries differ."""
    with _claim_lock:  # all threads claim with the same key
        client, url = _claim_redis_database()
    settings = {"DEFAULT": "redis", "CONNECTIONS__redis__url": url}
    try:
        yield Place(url, {f"FLASK_JOBS_{key}": value for key, value in settings.items()})
    finally:
        client.flushdb()
        client.close()


@contextmanager
def _in_rabbitmq(folder: Path) -> Iterator[Place]:
    """Use uniquely named queues. flask_jobs also gets an empty Redis database as the store behind the broker."""
    name = f"{NAME}_{next(_numbers)}"
    settings = {"driver": "rabbitmq", "url": RABBITMQ, "store": "redis", "prefix": f"{name}."}
    ours = {f"FLASK_JOBS_CONNECTIONS__rabbit__{key}": value for key, value in settings.items()}
    with _in_redis(folder) as place:
        try:
            yield Place(RABBITMQ, {**place.environment, **ours, "FLASK_JOBS_DEFAULT": "rabbit", "BENCH_QUEUE": name})
        finally:
            with _rabbitmq() as connection:
                channel = connection.channel()
                for suffix in ("", ".DQ", ".XQ", ".default", ".idle"):
                    channel.queue_delete(f"{name}{suffix}")
                channel.exchange_delete(name)


@contextmanager
def _rabbitmq() -> Iterator[Any]:
    connection = Address.of(RABBITMQ, "FLASK_JOBS_BENCH_RABBITMQ").connect()
    try:
        yield connection
    finally:
        connection.close()


def _claim_redis_database() -> tuple[redis.Redis, str]:
    """Claim the highest-numbered empty database, with a key that marks it as in use for other benchmark runs."""
    for number in range(15, 0, -1):
        url = urlsplit(REDIS)._replace(path=f"/{number}").geturl()
        client = redis.Redis.from_url(url)
        if not client.dbsize():
            if client.set(NAME, "claimed") and client.dbsize() == 1:
                return client, url
            client.delete(NAME)
        client.close()
    raise LookupError("No database from 1 to 15 of the Redis server is empty.")


def _database_version(server: str) -> str | None:
    engine = open_engine(server)
    try:
        with engine.connect() as connection:
            return ".".join(map(str, connection.dialect.server_version_info or ()))
    except sa.exc.DBAPIError:
        return None
    finally:
        engine.dispose()


def _rabbitmq_version() -> str | None:
    try:
        with _rabbitmq() as connection:
            return str(connection.server_properties["version"])
    except ERRORS:
        return None


def _redis_version() -> str | None:
    client = redis.Redis.from_url(REDIS)
    try:
        return str(client.info("server")["redis_version"])
    except redis.RedisError:
        return None
    finally:
        client.close()


STORES = (
    Store("Redis", _redis_version, _in_redis),
    Store(
        "PostgreSQL",
        lambda: _database_version(POSTGRESQL),
        lambda _: _in_database(POSTGRESQL, "DROP DATABASE {} WITH (FORCE)", ["VACUUM ANALYZE"]),
    ),
    Store("SQLite", lambda: sqlite3.sqlite_version, _in_file),
    Store("MariaDB", lambda: _database_version(MARIADB), lambda _: _in_database(MARIADB, "DROP DATABASE {}")),
    Store("RabbitMQ", _rabbitmq_version, _in_rabbitmq),
)
