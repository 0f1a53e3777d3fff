"""A RabbitMQ connection that opens lazily, and reconnects if the broker may have closed it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from amqp.exceptions import AccessRefused, AMQPError, MessageNacked, NotFound, PreconditionFailed

from ... import clock
from ...config.urls import ENCODE_PASSWORD, has_unescaped_password
from ...errors import ConfigurationError
from .amqp_frames import BufferedConnection, Delivery, delivering

ERRORS = (OSError, AMQPError, MessageNacked)
"""The errors that py-amqp raises if the broker is unavailable or rejects a request."""

HEARTBEAT = 60
"""The heartbeat timeout in seconds, after which the broker closes a silent connection."""

DELIVERY_LIMIT = 2**31 - 1
"""The delivery limit for new quorum queues. RabbitMQ 4 treats -1 as unlimited, but 3.10 would drop messages."""

# The connect, reply and graceful close timeouts, in seconds.
_CONNECT_TIMEOUT = 5.0
_REPLY_TIMEOUT = 10.0
_CLOSE_TIMEOUT = 1.0

# For this many seconds after its last use, a connection is assumed to be open.
_ASSUME_OPEN_FOR = 1.0

_TLS_OPTIONS = {"cacertfile": "ca_certs", "certfile": "certfile", "keyfile": "keyfile"}


class Blocked(OSError):
    """RabbitMQ has stopped reading from this connection because of a resource alarm."""

    def __init__(self) -> None:
        super().__init__("RabbitMQ is blocking publishers because of a memory or disk alarm")


@dataclass(frozen=True, slots=True)
class Address:
    """The broker's address and credentials. `tls` is False, or py-amqp's TLS options."""

    host: str
    port: int
    user: str | None
    password: str
    virtual_host: str
    tls: Any

    @classmethod
    def of(cls, url: object, where: str) -> Address:
        """Parse a URL like ``amqp://user:password@host:5672/virtual-host``. `where` names the setting in errors."""
        if isinstance(url, str) and has_unescaped_password(url):
            raise ConfigurationError(f"{where} is not a valid URL: {ENCODE_PASSWORD}.")
        try:
            parts = urlsplit(url) if isinstance(url, str) else None
            if parts is None or parts.scheme not in ("amqp", "amqps") or not parts.hostname:
                raise ValueError
            options = dict(parse_qsl(parts.query, strict_parsing=True)) if parts.query else {}
            # An unknown option may be the rest of a password with an unescaped question mark.
            if options.keys() - _TLS_OPTIONS.keys() and "@" in parts.query + parts.fragment:
                raise ValueError
            port = parts.port
        except ValueError:  # keep the URL out of the error, because it may contain a password
            raise ConfigurationError(
                f"{where} must be a URL like 'amqp://user:password@host:5672/virtual-host', or amqps:// with the "
                f"options {', '.join(_TLS_OPTIONS)}."
            ) from None
        is_tls = parts.scheme == "amqps"
        tls = _tls_options(options, where, is_tls=is_tls)
        user = "guest" if parts.username is None and not tls.get("certfile") else parts.username
        return cls(
            host=parts.hostname,
            port=port or (5671 if is_tls else 5672),
            user=None if user is None else unquote(user),
            password=unquote(parts.password or "guest"),
            virtual_host=unquote(parts.path[1:]) or "/",
            tls={"server_hostname": parts.hostname, **tls} if is_tls else False,
        )

    def connect(self, deliver: Callable[[Delivery], None] = lambda delivery: None) -> Any:
        """Open a connection. `deliver` is called with each received message."""
        connection = BufferedConnection(
            host=f"{self.host}:{self.port}",
            userid=self.user,
            password=self.password,
            login_method="EXTERNAL" if self.user is None else "PLAIN",
            virtual_host=self.virtual_host,
            ssl=self.tls,
            connect_timeout=_CONNECT_TIMEOUT,
            read_timeout=_REPLY_TIMEOUT,
            write_timeout=_REPLY_TIMEOUT,
            heartbeat=HEARTBEAT,
            client_properties={"connection_name": "flask_jobs"},
            frame_handler=delivering(deliver),
        )
        connection.connect()
        return connection


def _tls_options(options: Mapping[str, str], where: str, *, is_tls: bool) -> dict[str, str]:
    if unknown := [name for name in options if name not in _TLS_OPTIONS]:
        raise ConfigurationError(
            f"{where} has unsupported options: {', '.join(unknown)}. Remove them; the supported options are "
            f"{', '.join(_TLS_OPTIONS)}."
        )
    if options and not is_tls:
        raise ConfigurationError(
            f"{where} sets {', '.join(options)}, but amqp:// connects without TLS. Use amqps://, or remove the options."
        )
    return {_TLS_OPTIONS[name]: value for name, value in options.items()}


class AmqpConnection:
    """A connection with separate channels for publishing (`channel`), inspecting queues, and each consumed queue.

    RabbitMQ closes a channel that refers to a missing queue, aborting everything in flight on it. This class is not
    thread-safe. `deliver` is called with each received message.
    """

    def __init__(
        self, address: Address, queue_type: str, deliver: Callable[[Delivery], None] = lambda delivery: None
    ) -> None:
        self._address = address
        self._queue_type = queue_type
        self._deliver = deliver
        self._used_at = 0.0
        self._inspect_channel: Any = None
        self._known_queues: set[str] = set()
        self._consuming: dict[str, Any] = {}
        self._is_blocked = False
        self.connection: Any = None
        self.channel: Any = None

    def open(self) -> bool:
        """Open the connection if necessary, and return whether it is new. Raises `Blocked` during a resource alarm."""
        if self._is_blocked:
            if self._is_still_blocked():
                raise Blocked
            self.close()  # replies to interrupted requests may still arrive
        idle = clock.monotonic() - self._used_at
        if self.connection is not None and (idle < _ASSUME_OPEN_FOR or (idle < HEARTBEAT and self._is_alive())):
            return False
        self.close()
        self.connection = self._address.connect(self._deliver)
        self.connection.on_blocked, self.connection.on_unblocked = self._on_blocked, self._on_unblocked
        self.channel, self._inspect_channel = self.connection.channel(), self.connection.channel()
        self.channel.auto_decode = False
        self._used_at = clock.monotonic()
        return True

    def _on_blocked(self, _reason: str) -> None:
        self._is_blocked = True
        self._used_at = clock.monotonic()
        raise Blocked

    def _on_unblocked(self) -> None:
        self._is_blocked = False

    def _is_still_blocked(self) -> bool:
        """Read pending frames, and return whether the broker still blocks the connection and still sends heartbeats."""
        before = self.connection.bytes_recv
        try:
            while self.read(0):
                pass
        except ERRORS as error:
            return isinstance(error, Blocked)
        if self.connection.bytes_recv != before:
            self._used_at = clock.monotonic()
        return self._is_blocked and clock.monotonic() - self._used_at < 2 * HEARTBEAT

    def channel_for(self, queue: str) -> Any:
        """Return the queue's dedicated channel. This way, a channel error does not requeue other queues' messages."""
        if queue not in self._consuming:
            self._consuming[queue] = self.connection.channel()
        return self._consuming[queue]

    def _is_alive(self) -> bool:
        """Read pending frames, to detect whether the broker has closed the connection."""
        try:
            self.read(0)
        except Blocked:
            raise
        except ERRORS:
            return False
        return True

    def read(self, seconds: float) -> bool:
        """Wait up to `seconds` for an event, and handle it. Returns whether an event arrived."""
        try:
            self.connection.drain_events(timeout=seconds)
        except TimeoutError:
            return False
        self._used_at = clock.monotonic()
        return True

    def depth(self, queue: str) -> int | None:
        """Return how many messages are ready in the queue, or None if there is no such queue."""
        try:
            return int(self._inspect_channel.queue_declare(queue, passive=True).message_count)
        except NotFound:  # py-amqp has reopened the channel
            return None

    def require(self, queues: Collection[str]) -> None:
        """Create any missing queues. Existing queues are used whatever their type, and need no configure permission."""
        for queue in queues:
            if queue not in self._known_queues and self.depth(queue) is None:
                with suppress(PreconditionFailed):  # another process just created it with different arguments
                    self._declare(queue, self._queue_type)
            self._known_queues.add(queue)

    def may_limit_deliveries(self, queue: str) -> bool:
        """Whether the queue exists and may be a quorum queue that was declared without `DELIVERY_LIMIT`.

        AMQP cannot read a queue's arguments, so this redeclares the queue. The broker reports only the first mismatch.
        """
        if self.depth(queue) is None:
            return False
        try:
            self._declare(queue, "quorum")
        except (PreconditionFailed, AccessRefused) as error:
            if "'x-delivery-limit'" in str(error):
                return True
            return "'x-queue-type'" not in str(error) and self._queue_type == "quorum"
        return False

    def _declare(self, queue: str, queue_type: str) -> None:
        limit = {"x-delivery-limit": DELIVERY_LIMIT} if queue_type == "quorum" else {}
        self._inspect_channel.queue_declare(
            queue, durable=True, auto_delete=False, arguments={"x-queue-type": queue_type, **limit}
        )

    def forget(self, queue: str) -> None:
        """Remove the queue from the cache of existing queues, so that it is checked again before its next use."""
        self._known_queues.discard(queue)

    def close(self) -> None:
        """Close the connection, gracefully if the broker responds. Unacknowledged messages are redelivered."""
        connection = self.connection
        self.connection = None
        self.channel = None
        self._inspect_channel = None
        self._known_queues.clear()
        self._consuming.clear()
        self._is_blocked = False
        if connection is None or connection.transport is None:
            return
        connection.on_blocked = None
        with suppress(*ERRORS), connection.transport.having_timeout(_CLOSE_TIMEOUT):
            connection.close()
        with suppress(*ERRORS):
            connection.collect()

    @contextmanager
    def closing_after_errors(self) -> Iterator[None]:
        """Close the connection if the block raises, because the state of its channels is then unknown."""
        try:
            yield
        except Blocked:  # keep it open to see when the alarm clears; a new connection would be blocked too
            raise
        except BaseException:
            self.close()
            raise
