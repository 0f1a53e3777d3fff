"""Publishes messages to RabbitMQ, and waits for publisher confirms."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from amqp.exceptions import MessageNacked

from ... import clock
from .. import first_line
from ..transitions import chunked
from .amqp_connection import ERRORS, AmqpConnection, Blocked
from .amqp_frames import publishing
from .transport import BrokerMessage, BrokerUnavailable, NotSent, SendUnconfirmed

T = TypeVar("T")

RoutedMessage = tuple[str, BrokerMessage]
"""A RabbitMQ queue name and a message to publish to that queue."""

# The number of messages per write, and how many may be unconfirmed before writing pauses.
_CHUNK_SIZE = 50
_WINDOW = 500

# How long to wait for other threads to add their messages, in seconds.
_MAX_LINGER = 0.005

# A broker that confirms nothing for this many seconds is considered unavailable.
_CONFIRM_TIMEOUT = 10.0


class _Dispatch:
    """The messages submitted by one thread, and the outcome of sending them."""

    def __init__(self, messages: Sequence[RoutedMessage]) -> None:
        self.messages = messages
        self.began = clock.monotonic()
        self.is_done = False
        self.error: BrokerUnavailable | None = SendUnconfirmed(
            "timed out while another thread was sending the messages"
        )


class Publisher:
    """Publishes on a channel in confirm mode. Any error closes the connection.

    Thread-safe. Confirming many messages takes about as long as confirming one, so messages are batched. While one
    thread waits for confirmation, messages from other threads accumulate and are sent together in the next round.
    """

    def __init__(self, connection: AmqpConnection, spare: AmqpConnection) -> None:
        self._spare = spare
        self._connection = connection
        self._connection_lock = threading.RLock()
        self._changed = threading.Condition()
        self._waiting: list[_Dispatch] = []
        self._is_sending = False
        # The number of threads in the last round, and its duration in seconds.
        self._last_size = 1
        self._last_duration = 0.0
        self._failed_at = float("-inf")
        self._tag = 0
        self._unconfirmed: set[int] = set()
        self._returned: set[str] = set()

    def send(self, messages: Sequence[RoutedMessage]) -> None:
        """Block until the broker has confirmed all messages. Raises `NotSent` or `SendUnconfirmed`."""
        own = _Dispatch(messages)
        with self._changed:
            self._waiting.append(own)
            if len(self._waiting) >= self._last_size:
                self._changed.notify_all()
            # The timeout matters only if the sending thread was interrupted before it could notify.
            self._changed.wait_for(lambda: own.is_done or not self._is_sending, timeout=3 * _CONFIRM_TIMEOUT)
            dispatches = [] if own.is_done else self._gather()
        if dispatches:
            self._send_together(dispatches)
        if own.error is not None:
            raise type(own.error)(str(own.error)) from own.error

    def open(self, queues: Collection[str]) -> None:
        """Ensure that the connection is open and these queues exist."""
        with self._connection_lock, self._connection.closing_after_errors():
            if self._connection.open():
                channel = self._connection.channel
                channel.confirm_select()
                channel.events["basic_ack"].add(self._on_ack)
                channel.events["basic_nack"].add(self._on_nack)
                channel.events["basic_return"].add(self._on_return)
                self._tag = 0
                self._unconfirmed.clear()
                self._spare.close()
            self._connection.require(queues)

    def _gather(self) -> Sequence[_Dispatch]:
        """Wait briefly until as many dispatches are pending as in the last round, then remove and return them."""
        self._is_sending = True
        if self._last_size > 1:
            timeout = min(_MAX_LINGER, self._last_duration / 5)
            try:
                self._changed.wait_for(lambda: len(self._waiting) >= self._last_size, timeout=timeout)
            except BaseException:  # the calling job can be interrupted at any point
                self._is_sending = False
                raise
        dispatches = self._waiting
        self._waiting = []
        self._last_size = len(dispatches)
        return dispatches

    def _send_together(self, dispatches: Sequence[_Dispatch]) -> None:
        error: BrokerUnavailable | None = SendUnconfirmed("the thread that sent the messages was interrupted")
        began = clock.monotonic()
        try:
            # Fail fast, or each thread in turn would wait for an unresponsive broker.
            if self._failed_at > dispatches[0].began:
                error = NotSent("another thread has just failed to send")
            else:
                error = self._try_publish([message for dispatch in dispatches for message in dispatch.messages])
                self._last_duration = clock.monotonic() - began
        finally:
            with self._changed:
                for dispatch in dispatches:
                    dispatch.error = error
                    dispatch.is_done = True
                self._is_sending = False
                self._changed.notify_all()

    def _try_publish(self, messages: Sequence[RoutedMessage]) -> BrokerUnavailable | None:
        with self._connection_lock:
            try:
                self.open({queue for queue, _ in messages})
            except ERRORS as error:
                self._failed_at = clock.monotonic()
                return NotSent(first_line(error))
            try:
                self._publish_all(messages)
            except ERRORS as error:
                self._failed_at = clock.monotonic()
                return SendUnconfirmed(first_line(error))
            return None

    def _publish_all(self, messages: Sequence[RoutedMessage]) -> None:
        with self._connection.closing_after_errors():
            self._publish(messages)
            if self._returned:  # a queue was deleted since it was last checked
                gone = self._returned
                for queue in gone:
                    self._connection.forget(queue)
                self._connection.require(gone)
                self._publish([message for message in messages if message[0] in gone])
            if self._returned:
                raise OSError("RabbitMQ has no queue for the messages")

    def inspect(self, query: Callable[[AmqpConnection], T]) -> T:
        """Run a function that inspects queues. Uses the spare connection if the publishing connection is blocked."""
        with self._connection_lock:
            with suppress(Blocked), self._connection.closing_after_errors():
                self.open(())
                return query(self._connection)
            with self._spare.closing_after_errors():
                self._spare.open()
                return query(self._spare)

    def close(self) -> None:
        """Close the connections."""
        with self._connection_lock:
            self._connection.close()
            self._spare.close()

    def _publish(self, messages: Sequence[RoutedMessage]) -> None:
        self._returned = set()
        connection = self._connection.connection
        channel = self._connection.channel.channel_id
        for chunk in chunked(messages, _CHUNK_SIZE):
            self._wait_until_unconfirmed(_WINDOW)
            self._unconfirmed.update(range(self._tag + 1, self._tag + 1 + len(chunk)))
            self._tag += len(chunk)
            frames = [
                publishing(channel, queue, message.id, message.text.encode(), frame_max=connection.frame_max)
                for queue, message in chunk
            ]
            connection.transport.write(b"".join(frames))
        self._wait_until_unconfirmed(1)

    def _wait_until_unconfirmed(self, fewer_than: int) -> None:
        ends = clock.monotonic() + _CONFIRM_TIMEOUT
        while len(self._unconfirmed) >= fewer_than:
            if not self._connection.read(max(0.001, ends - clock.monotonic())) and clock.monotonic() >= ends:
                raise TimeoutError(f"RabbitMQ sent no publisher confirm within {_CONFIRM_TIMEOUT:g} s")

    def _on_ack(self, tag: int, multiple: bool) -> None:
        if multiple:
            self._unconfirmed = {each for each in self._unconfirmed if each > tag}
        else:
            self._unconfirmed.discard(tag)

    def _on_nack(self, tag: int, multiple: bool) -> None:
        raise MessageNacked("RabbitMQ has refused a message")

    def _on_return(self, _error: Exception, _exchange: str, queue: str, _message: Any) -> None:
        self._returned.add(queue)
