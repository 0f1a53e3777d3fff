"""Looks up built-in drivers, and drivers registered by the application or by other packages."""

from __future__ import annotations

import importlib
import importlib.metadata
from collections.abc import Callable, Collection, Mapping, Set
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from ..config import ConnectionSettings
from ..driver import Driver
from ..driver.envelope import Reservation, Settled
from ..driver.pushes import Push
from ..errors import ConfigurationError
from ..registry.consumers import Message

if TYPE_CHECKING:
    import sqlalchemy as sa

ENTRY_POINTS = "flask_jobs.drivers"


def _no_connection(name: str) -> tuple[ConnectionSettings, Surroundings]:
    raise ConfigurationError(f"There is no connection {name!r}.")


Consumer = Callable[[Message, str], Push]


@dataclass(frozen=True, slots=True)
class Surroundings:
    """Parts of the application that a driver may use.

    - `app_engine` returns the app's SQLAlchemy engine, or None.
    - `app_connection` returns the connection that the app's current session has open on an engine, or None.
    - `run` runs one attempt of a reserved job in this thread, and returns the settlement result and the job's error.
    - `testing` is the app's TESTING setting.
    - `context` opens an app context, which the driver needs to call application code.
    - `connection` returns the settings and surroundings of a different connection.
    - `queues` returns the queue names declared by job classes.
    - `used_queues` lists the connection's queues that this process has dispatched jobs to.
    - `consumer` returns a queue's consumer, which converts an external message into a job with a given id, or None.
    - `answer_within` is a read timeout in seconds, enforced by the store if possible. When it is set, the driver is
      used only for dashboard queries.
    - `silenced_checks` holds the names in `JOBS_SILENCED_CHECKS`.
    """

    app_engine: Callable[[], sa.Engine | None]
    instance_path: Path
    run: Callable[[Driver, Reservation], tuple[Settled, Exception | None]]
    testing: bool
    context: Callable[[], AbstractContextManager[object]] = nullcontext
    connection: Callable[[str], tuple[ConnectionSettings, Surroundings]] = _no_connection
    queues: Callable[[], Collection[str]] = tuple
    consumer: Callable[[str], Consumer | None] = lambda queue: None
    answer_within: float | None = None
    used_queues: set[str] = field(default_factory=set)
    app_connection: Callable[[sa.Engine], sa.Connection | None] = lambda engine: None
    silenced_checks: Collection[str] = ()


class DriverFactory(Protocol):
    """Creates the driver of a connection. `keys` lists its driver-specific settings."""

    @property
    def keys(self) -> frozenset[str]:
        """The names of the driver-specific settings."""

    def __call__(self, settings: ConnectionSettings, surroundings: Surroundings) -> Driver:
        """Create the driver for a connection with these settings."""


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class BuiltIn:
    """Creates a built-in driver, importing its module on first use.

    `requires` is the module's optional dependency, and `extra` is the package extra that installs it.
    """

    module: str
    keys: frozenset[str]
    requires: str = ""
    extra: str = ""

    def __call__(self, settings: ConnectionSettings, surroundings: Surroundings) -> Driver:
        """Create the driver for a connection with these settings."""
        create: Callable[[ConnectionSettings, Surroundings], Driver]
        try:
            create = importlib.import_module(self.module, __package__).create
        except ModuleNotFoundError as error:
            package = (error.name or "?").partition(".")[0]
            if not self.requires.startswith(package):
                raise
            raise ConfigurationError(
                f'The connection {settings.name!r} needs the package {package}: pip install "{self.requires}", or '
                f"install flask_jobs with the extra {self.extra!r}."
            ) from None
        return create(settings, surroundings)


BUILT_IN: Mapping[str, DriverFactory] = {
    "database": BuiltIn(
        ".database", frozenset({"url", "direct_url", "pooler", "engine", "bind", "durable", "wal", "notify"})
    ),
    "redis": BuiltIn(".redis", frozenset({"url", "prefix", "client", "wait_for_replicas"})),
    "rabbitmq": BuiltIn(
        ".brokers.rabbitmq", frozenset({"url", "store", "prefix", "queues", "queue_type"}), "amqp>=5.4", "rabbitmq"
    ),
    "sqs": BuiltIn(
        ".brokers.sqs", frozenset({"region", "endpoint", "store", "prefix", "queues"}), "boto3>=1.35", "sqs"
    ),
    "sync": BuiltIn(".sync", frozenset()),
    "fake": BuiltIn(".fake", frozenset()),
}


def factory(driver: str, extended: Mapping[str, DriverFactory]) -> DriverFactory:
    """Return a driver's factory, looking in `Jobs.extend` registrations, built-in drivers and then entry points."""
    known = {**BUILT_IN, **extended}
    if driver in known:
        return known[driver]
    for entry_point in importlib.metadata.entry_points(group=ENTRY_POINTS, name=driver):
        return checked(driver, entry_point.load())
    raise ConfigurationError(
        f"There is no driver {driver!r}. The choices are {', '.join(sorted(known))}; PostgreSQL, MySQL, MariaDB and "
        "SQLite have the driver 'database', and Valkey has 'redis'. Others are registered by a package under the "
        f"entry point {ENTRY_POINTS!r}, or through jobs.extend({driver!r}, factory) before init_app."
    )


def checked(driver: str, found: DriverFactory) -> DriverFactory:
    """Validate and return a driver factory. Raises `ConfigurationError` if it is invalid."""
    if callable(found) and isinstance(getattr(found, "keys", None), Set):
        return found
    raise ConfigurationError(
        f"The factory of driver {driver!r} is {found!r}: it must be callable and have an attribute `keys`, a set of "
        "the names of its own settings, which may be empty (see DriverFactory)."
    )


def text_option(settings: ConnectionSettings, key: str) -> str | None:
    """Return a driver-specific setting, or None if it is not set. Raises `ConfigurationError` unless it is text."""
    value = settings.options.get(key)
    if value is None or isinstance(value, str):
        return value
    raise ConfigurationError(f"JOBS_CONNECTIONS[{settings.name!r}][{key!r}] must be text, not {type(value).__name__}.")


def flag_option(settings: ConnectionSettings, key: str, *, default: bool) -> bool:
    """Return a driver-specific setting. Raises `ConfigurationError` unless it is a bool."""
    value = settings.options.get(key, default)
    if isinstance(value, bool):
        return value
    raise ConfigurationError(f"JOBS_CONNECTIONS[{settings.name!r}][{key!r}] must be True or False, not {value!r}.")


def first_line(error: BaseException) -> str:
    """Return a one-line description of a client library's error."""
    return (str(error) or type(error).__name__).splitlines()[0]
