"""Stores jobs in Redis 6.2 or newer, or Valkey. Supports a single server, Sentinel and Cluster.

redis-py is imported only when a driver is created, so that applications without Redis do not need it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ...config import ConnectionSettings
from ...errors import ConfigurationError
from .. import Surroundings, flag_option, text_option

if TYPE_CHECKING:
    from .driver import RedisDriver

DEFAULT_URL = "redis://127.0.0.1:6379/0"
DEFAULT_PREFIX = "flask_jobs"
EVICTION_CHECK = "eviction-policy"


def create(settings: ConnectionSettings, surroundings: Surroundings) -> RedisDriver:
    """Create the driver of a connection with ``"driver": "redis"``."""
    return create_as(lambda driver_class: driver_class, settings, surroundings)


def create_as(
    extend: Callable[[type[RedisDriver]], type[RedisDriver]],
    settings: ConnectionSettings,
    surroundings: Surroundings,
) -> RedisDriver:
    """Create a driver of the subclass returned by `extend(RedisDriver)`, so callers need not import redis-py.

    The driver does not connect yet. The `client` setting takes precedence over `url`, and `surroundings.answer_within`
    overrides the timeouts in `url`.
    """
    try:
        from .driver import RedisDriver
        from .topology import with_timeout
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] != "redis":
            raise
        raise ConfigurationError(
            f'The connection {settings.name!r} needs the Redis client: pip install "redis>=5"'
        ) from None
    client: Any = settings.options.get("client")
    if isinstance(client, str):
        raise ConfigurationError(f"JOBS_CONNECTIONS[{settings.name!r}]['client'] is a URL; put it under 'url'.")
    if client is None:
        url = DEFAULT_URL if (configured := text_option(settings, "url")) is None else configured
        client = url if surroundings.answer_within is None else with_timeout(url, surroundings.answer_within)
    prefix = text_option(settings, "prefix")
    wait_for_replicas = flag_option(settings, "wait_for_replicas", default=True)
    return extend(RedisDriver)(
        client,
        prefix=DEFAULT_PREFIX if prefix is None else prefix,
        connection=settings.name,
        retry_after=settings.retry_after,
        remember_ids=settings.remember_ids,
        keep_failed=settings.keep_failed,
        clock=settings.clock or ("local" if surroundings.testing else "store"),
        allow_eviction=EVICTION_CHECK in surroundings.silenced_checks,
        # The dashboard's queries write nothing, and must not outlast their timeout.
        wait_for_replicas=wait_for_replicas and surroundings.answer_within is None,
    )
