"""Stores jobs in tables of SQLite, PostgreSQL, MySQL or MariaDB."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TypeVar

import sqlalchemy as sa
from sqlalchemy.exc import ArgumentError, NoSuchModuleError

from ...config import ConnectionSettings
from ...config.urls import ENCODE_PASSWORD
from ...errors import ConfigurationError
from .. import Surroundings, flag_option
from .direct_url import DirectUrl
from .driver import DatabaseDriver, TableDriver
from .schema import create_sql, metadata
from .servers.engines import BUSY_TIMEOUT, SUPPORTED_DRIVERS, engine_beside, open_engine

__all__ = [
    "BUSY_TIMEOUT",
    "DatabaseDriver",
    "TableDriver",
    "create",
    "create_sql",
    "engine_beside",
    "metadata",
    "open_engine",
]


D = TypeVar("D", bound=TableDriver)

FILE = "jobs.sqlite"

_INVALID_URL = "is not a valid SQLAlchemy database URL, such as 'sqlite:////var/lib/shop/jobs.sqlite'."

_FLAGS = {"durable": False, "wal": True, "notify": True}


def create(settings: ConnectionSettings, surroundings: Surroundings) -> DatabaseDriver:
    """Create the driver for a connection with ``"driver": "database"``."""
    return create_as(DatabaseDriver, settings, surroundings)


def create_as(driver_class: type[D], settings: ConnectionSettings, surroundings: Surroundings) -> D:
    """Create a `driver_class` instance for a connection with ``"driver": "database"``."""
    where = f"JOBS_CONNECTIONS[{settings.name!r}]"
    flags = {key: flag_option(settings, key, default=default) for key, default in _FLAGS.items()}
    url = settings.options.get("url")
    user_engine = settings.options.get("engine")
    sources = [key for key in ("url", "engine", "bind") if settings.options.get(key) is not None]
    if len(sources) > 1:
        raise ConfigurationError(f"{where} has {' and '.join(sources)}: give one of them.")
    if user_engine is not None and not isinstance(user_engine, sa.Engine):
        raise ConfigurationError(f"{where}['engine'] must be a SQLAlchemy Engine, not {type(user_engine).__name__}.")
    app_engine = surroundings.app_engine() if url is None and user_engine is None else user_engine
    direct_url = _direct_url(settings, app_engine, where)
    if direct_url is not None and app_engine is not None:
        context = surroundings.context
        answer_within = surroundings.answer_within
        engine = engine_beside(app_engine, context=context, answer_within=answer_within, direct_url=direct_url)
    elif user_engine is not None and _is_supported(user_engine) and surroundings.answer_within is None:
        engine = user_engine
    else:
        engine = _own_engine(url, app_engine, surroundings, where, durable=flags["durable"])
    driver = driver_class(
        engine,
        retry_after=settings.retry_after,
        remember_ids=settings.remember_ids,
        keep_failed=settings.keep_failed,
        clock=settings.clock or ("local" if surroundings.testing else "store"),
        wal=flags["wal"],
        notify=flags["notify"],
        app_engine=app_engine,
        owns_engine=engine is not app_engine,
    )
    if settings.options.get("pooler") is not None:
        driver.dialect.pooler = flag_option(settings, "pooler", default=False)
    # The dashboard's drivers are read-only, and must not wait for one of the app's connections.
    if direct_url is not None and app_engine is not None and surroundings.answer_within is None:
        driver.direct_url = DirectUrl(driver.dialect, driver.engine, app_engine, surroundings.app_connection)
    # Check now, so that a deferred dispatch raises the error immediately rather than at commit time.
    driver.dialect.check_engine(engine)
    return driver


def _direct_url(settings: ConnectionSettings, app_engine: sa.Engine | None, where: str) -> sa.URL | None:
    if not (value := settings.options.get("direct_url")):
        return None
    url = _parse_url(value, f"{where}['direct_url']")
    if app_engine is None or {url.get_backend_name(), app_engine.dialect.name} != {"postgresql"}:
        raise ConfigurationError(
            f"{where}['direct_url'] must be a PostgreSQL URL, for a connection that stores jobs in the app's "
            "PostgreSQL database. Otherwise remove it, and let 'url' bypass any connection pooler."
        )
    return url


def _is_supported(engine: sa.Engine) -> bool:
    """Whether the driver can run its own transactions on this engine. Otherwise it can only join the app's."""
    return engine.dialect.name == "sqlite" or engine.dialect.driver in SUPPORTED_DRIVERS


def _own_engine(
    url: object, app_engine: sa.Engine | None, surroundings: Surroundings, where: str, *, durable: bool
) -> sa.Engine:
    answer_within = surroundings.answer_within
    if app_engine is not None:
        return engine_beside(app_engine, durable=durable, context=surroundings.context, answer_within=answer_within)
    if url is None:
        folder = surroundings.instance_path
        _create_folder(folder)
        url = sa.URL.create("sqlite", database=str(folder / FILE))
        return open_engine(url, durable=durable, answer_within=answer_within)
    try:
        return open_engine(_parse_url(url, f"{where}['url']"), durable=durable, answer_within=answer_within)
    except (ArgumentError, NoSuchModuleError):
        raise ConfigurationError(f"{where}['url'] {_INVALID_URL}") from None


def _parse_url(value: object, where: str) -> sa.URL:
    if not isinstance(value, str | sa.URL):
        raise ConfigurationError(f"{where} must be a database URL, not {type(value).__name__}.")
    try:
        url = sa.make_url(value)
    except ArgumentError:
        raise ConfigurationError(f"{where} {_INVALID_URL}") from None
    except ValueError:  # the error message quotes the port, which may be part of a password
        url = None
    # SQLAlchemy splits the URL at the first "@", so errors could leak the rest of a password that contains one.
    if url is None or (
        url.password is not None and re.match(r".*?://[^:]*:[^@]*@([^/?]*@|[^=]*@[^?]*[:/])", str(value))
    ):
        raise ConfigurationError(f"{where} has an invalid host or port: check both, and {ENCODE_PASSWORD}.")
    return url.set(drivername=re.sub(r"^postgres\b", "postgresql", url.drivername))


def _create_folder(folder: Path) -> None:
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigurationError(
            f"The instance folder {folder}, where jobs are kept when no database is given, cannot be created "
            f"({error.strerror}). Create it with write permission for this process, or give the connection a url."
        ) from error
