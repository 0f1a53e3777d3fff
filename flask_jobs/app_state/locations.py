"""Says where a connection stores its jobs."""

from __future__ import annotations

from pathlib import Path

from flask import Flask

from ..config import ConnectionSettings
from ..config.urls import mask_password
from ..driver import Driver
from ..drivers.redis import DEFAULT_URL
from ..sessions.base import NoSessions, Sessions

_DATABASE_KEYS = ("SQLALCHEMY_DATABASE_URI", "SQLALCHEMY_BINDS", "SQLALCHEMY_ENGINES", "DATABASE_URL")


def locate_store(store: ConnectionSettings, driver: Driver) -> str:
    """Return the address of a store, without its password."""
    if store.driver == "database" and (engine := getattr(driver, "engine", None)) is not None:
        return mask_password(engine.url.set(drivername=engine.url.get_backend_name()))
    if store.driver == "redis" and store.options.get("client") is not None:
        return "the app's own Redis client"
    if store.driver == "redis":
        return mask_password(store.options.get("url") or DEFAULT_URL)
    return f"the driver {store.driver}"


def uses_default_engine(store: ConnectionSettings) -> bool:
    """Whether this is a database store that names no database."""
    return store.driver == "database" and all(store.options.get(key) is None for key in ("url", "engine", "bind"))


def explain_local_file(app: Flask, sessions: Sessions, store: ConnectionSettings) -> str | None:
    """Return a warning if the app seems to have a database, but no default engine. Needs an app context."""
    has_database = not isinstance(sessions, NoSessions) or any(map(app.config.get, _DATABASE_KEYS))
    if not has_database or sessions.engine() is not None:
        return None
    return (
        "The app has a database, but no default engine is known, so jobs are stored in "
        f"{Path(app.instance_path, 'jobs.sqlite')}. Workers on another host or container do not see them. Set "
        f"'bind' or 'url' in JOBS_CONNECTIONS[{store.name!r}]."
    )
