"""RabbitMQ for tests: an existing server, with separate queues for each test."""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache

from flask_jobs.drivers.brokers import QueueNames
from flask_jobs.drivers.brokers.amqp_connection import ERRORS, Address, AmqpConnection
from flask_jobs.drivers.brokers.rabbitmq import RabbitMq
from tests.support.processes import missing
from tests.support.programs import STEPS
from tests.support.server_report import record_server_used

RABBITMQ = "JOBS_TEST_RABBITMQ"

_DEFAULT_URL = "amqp://guest:guest@127.0.0.1:5672"


@cache
def _version(url: str) -> str | None:
    with suppress(*ERRORS):
        connection = Address.of(url, "the URL").connect()
        version = connection.server_properties["version"]
        connection.close()
        return str(version)
    return None


def required_rabbitmq() -> str:
    """Return the URL of the RabbitMQ test server, from the environment or at the default port."""
    url = os.environ.get(RABBITMQ) or (_DEFAULT_URL if "port" in STEPS else "")
    if not url:
        missing("RabbitMQ", f"JOBS_TEST_SERVERS excludes the standard port of RabbitMQ; set {RABBITMQ}")
    if _version(url) is None:
        missing("RabbitMQ", f"no RabbitMQ server answers at {url}; set {RABBITMQ}")
    record_server_used(f"RabbitMQ {_version(url)}")
    return url


class ReusableRabbitMq(RabbitMq):
    """Stays connected when a driver closes it, because connecting takes longer than most tests."""

    def close(self) -> None:
        """Leave the connections open. By now the driver has acked or requeued every message it received."""

    def disconnect(self) -> None:
        """Close the connections."""
        super().close()


class PrivateQueues:
    """The queues of one test, under a unique prefix."""

    def __init__(self, url: str) -> None:
        self.prefix = f"test-{secrets.token_hex(6)}."
        self._url = url
        self._address = Address.of(url, "the URL")
        self._connection = AmqpConnection(self._address, "classic")
        self._used: set[str] = set()
        self._transports: list[ReusableRabbitMq] = []

    @property
    def port(self) -> int:
        """The server's port."""
        return self._address.port

    def url_with_port(self, port: int) -> str:
        """Return the server's URL with a different port."""
        return self._url.replace(f":{self.port}", f":{port}")

    def transport(
        self, *, port: int | None = None, queue_type: str = "classic", of: type[ReusableRabbitMq] = ReusableRabbitMq
    ) -> ReusableRabbitMq:
        """Return a transport to these queues, optionally through another port. Classic queues are faster to create."""
        address = self._address if port is None else replace(self._address, port=port)
        self._transports.append(of(address, _Names(self.prefix, self._used), queue_type=queue_type))
        return self._transports[-1]

    def is_redelivered(self, queue: str) -> bool:
        """Whether the next message in the queue is a redelivery."""
        self._connection.open()
        message = self._connection.channel.basic_get(f"{self.prefix}{queue}")
        self._connection.channel.basic_reject(message.delivery_tag, requeue=True)
        return bool(message.delivery_info["redelivered"])

    def empty(self) -> None:
        """Purge the queues."""
        self._connection.open()
        for name in self._used:
            if self._connection.depth(name) is not None:
                self._connection.channel.queue_purge(name)

    def disconnect(self) -> None:
        """Close the transports."""
        for transport in self._transports:
            transport.disconnect()

    def delete(self) -> None:
        """Delete the queues, and close the transports."""
        self.disconnect()
        self._connection.open()
        for name in self._used:
            self._connection.channel.queue_delete(name)
        self._connection.close()


class _Names(QueueNames):
    """Records which queue names are used."""

    def __init__(self, prefix: str, used: set[str]) -> None:
        super().__init__(prefix, {})
        object.__setattr__(self, "used", used)

    def of(self, queue: str) -> str:
        """Return the broker's name for the queue."""
        name = super().of(queue)
        self.used.add(name)
        return name


@contextmanager
def own_queues() -> Iterator[PrivateQueues]:
    """Yield queues on the RabbitMQ test server, and delete them afterwards."""
    queues = PrivateQueues(required_rabbitmq())
    try:
        yield queues
    finally:
        queues.delete()
