"""Stores jobs in Redis 6.2 or newer, or Valkey. Supports a single server, Sentinel and Cluster.

redis-py is imported only when a driver is created, so that applications without Redis do not need it.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from typing import TYPE_CHECKING

from ...config import ConnectionSettings
from ...errors import ConfigurationError
from .. import Surroundings

if TYPE_CHECKING:
    from .driver import RedisDriver

DEFAULT_URL = "redis://127.0.0.1:6379/0"
DEFAULT_PREFIX = "flask_jobs"


def create(settings: ConnectionSettings, surroundings: Surroundings) -> RedisDriver:
    """Create the driver of a connection with ``"driver": "redis"``."""
    return create_as(lambda driver_class: driver_class, settings, surroundings)


def create_as(
    extend: Callable[[type[RedisDriver]], type[RedisDriver]],
    settings: ConnectionSettings,
    surroundings: Surroundings,
) -> RedisDriver:
    """Create a driver of the subclass returned by `extend(RedisDriver)`, so callers need not import redis-py."""
    try:
        module = importlib.import_module(".driver", __package__)
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] != "redis":
            raise
        raise ConfigurationError(
            f'The connection {settings.name!r} needs the Redis client: pip install "redis>=5"'
        ) from None
    driver_class = extend(module.RedisDriver)
    driver: RedisDriver = module.open_driver(
        settings, testing=surroundings.testing, driver_class=driver_class, answer_within=surroundings.answer_within
    )
    return driver
