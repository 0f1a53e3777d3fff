"""Drivers that put a message broker in front of a store: RabbitMQ and Amazon SQS.

Jobs are sent to the broker. A worker writes each job to the store before acknowledging its message. From then on, the
job is handled like any other stored job.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from ...config import ConnectionSettings
from ...driver import Driver
from ...errors import ConfigurationError
from .. import Surroundings, database, redis
from .driver import BrokerDriver, through_broker
from .transport import Transport


@dataclass(frozen=True, slots=True)
class QueueNames:
    """Maps job queue names to broker queue names. Names that are not listed in `names` are prefixed with `prefix`."""

    prefix: str
    names: Mapping[str, str]

    def of(self, queue: str) -> str:
        """Return the broker's name for the queue."""
        return self.names.get(queue, f"{self.prefix}{queue}")


def create(settings: ConnectionSettings, surroundings: Surroundings, transport: Transport) -> Driver:
    """Create the driver of a connection that uses this transport."""
    name = settings.options.get("store")
    where = f"JOBS_CONNECTIONS[{settings.name!r}]['store']"
    if not isinstance(name, str):
        raise ConfigurationError(f'{where} must name the connection that stores the jobs, such as "database".')
    store, store_surroundings = surroundings.connection(name)
    store_surroundings = replace(store_surroundings, answer_within=surroundings.answer_within)
    # Use this connection's lease duration, because its workers renew the leases.
    store = replace(
        store,
        retry_after=settings.retry_after,
        remember_ids=max(store.remember_ids, settings.remember_ids),
        keep_failed=store.keep_failed if settings.keep_failed is None else settings.keep_failed,
        clock=settings.clock or store.clock,
    )
    match store.driver:
        case "database":
            driver: Driver = database.create_as(through_broker(database.TableDriver), store, store_surroundings)
        case "redis":
            driver = redis.create_as(through_broker, store, store_surroundings)
        case other:
            raise ConfigurationError(
                f"{where} names the connection {name!r} with the driver {other!r}. Jobs received from a broker can "
                'only be stored by the drivers "database" and "redis".'
            )
    assert isinstance(driver, BrokerDriver)
    declared_queues = surroundings.queues  # capturing `surroundings` itself would keep the app alive
    driver.use_broker(
        transport,
        queues=lambda: {settings.queue, *declared_queues()},
        remember_ids=store.remember_ids,
        consumer=surroundings.consumer,
        used_queues=surroundings.used_queues,
    )
    return driver


def queue_names(settings: ConnectionSettings, *, prefix: str) -> QueueNames:
    """Read the settings `prefix` and `queues`."""
    where = f"JOBS_CONNECTIONS[{settings.name!r}]"
    configured_prefix = settings.options.get("prefix", prefix)
    names = settings.options.get("queues", {})
    if not isinstance(configured_prefix, str):
        raise ConfigurationError(f"{where}['prefix'] must be text, not {type(configured_prefix).__name__}.")
    if not isinstance(names, Mapping) or not all(isinstance(text, str) for pair in names.items() for text in pair):
        raise ConfigurationError(
            f"{where}['queues'] must be a dict with the broker's name for each queue, such as {{'default': 'shop'}}."
        )
    return QueueNames(configured_prefix, names)
