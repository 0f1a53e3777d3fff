"""Sends messages to RabbitMQ, and waits until it has confirmed them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from amqp.exceptions import MessageNacked

from ... import clock
from .amqp_connection import ERRORS, AmqpConnection, Blocked
from .amqp_frames import publishing
from .transport import BrokerAway, NotSent, Parcel, Unsure

T = TypeVar("T")

Message = tuple[str, Parcel]
"""A parcel with the name of its queue in RabbitMQ."""

# How many messages are written together, and how many may be without a confirmation before the next ones.
_AT_ONCE, _WINDOW = 50, 500

# How long to wait for other threads that may want to send, in seconds.
_LONGEST_GATHERING = 0.005

# A broker that confirms nothing for so many seconds counts as away.
_CONFIRM_WITHIN = 10.0


def reason(error: BaseException) -> str:
    """Return what an error of the connection says, in one line."""
    return (str(error) or type(error).__name__).splitlines()[0]


class _Dispatch:
    """The messages that one thread sends, and what became of them."""

    def __init__(self, messages: Sequence[Message]) -> None:
        self.messages = messages
        self.began = clock.monotonic()
        self.is_over = False
        self.error: BrokerAway | None = Unsure("timed out while another thread was sending the messages")


class Publisher:
    """Publishes on a channel whose messages the broker confirms. Each error closes the connection.

    Safe to use from several threads. A confirmation takes about as long for many messages as for one. So what threads
    want to send while one of them waits for it is sent together in the next step.
    """

    def __init__(self, connection: AmqpConnection, spare: AmqpConnection) -> None:
        self._spare = spare
        self._connection = connection
        self._using = threading.RLock()
        self._changed = threading.Condition()
        self._waiting: list[_Dispatch] = []
        self._is_sending = False
        # How many threads have sent together the last time, and how long that has taken, in seconds.
        self._usual, self._took = 1, 0.0
        self._failed_at = float("-inf")
        self._tag = 0
        self._unconfirmed: set[int] = set()
        self._returned: set[str] = set()

    def send(self, messages: Sequence[Message]) -> None:
        """Return when the broker has confirmed all messages. Raises `NotSent` or `Unsure` otherwise."""
        own = _Dispatch(messages)
        with self._changed:
            self._waiting.append(own)
            if len(self._waiting) >= self._usual:
                self._changed.notify_all()
            # The limit counts only if the thread that sends was interrupted before it could tell.
            self._changed.wait_for(lambda: own.is_over or not self._is_sending, timeout=3 * _CONFIRM_WITHIN)
            together = [] if own.is_over else self._gather()
        if together:
            self._send_together(together)
        if own.error is not None:
            raise type(own.error)(str(own.error)) from own.error

    def open(self, queues: Collection[str]) -> None:
        """Make sure that the connection is open and has these queues."""
        with self._using, self._connection.closing_after_errors():
            if self._connection.open():
                channel = self._connection.channel
                channel.confirm_select()
                channel.events["basic_ack"].add(self._confirmed)
                channel.events["basic_nack"].add(self._refused)
                channel.events["basic_return"].add(self._was_returned)
                self._tag = 0
                self._unconfirmed.clear()
                self._spare.close()
            self._connection.require(queues)

    def _gather(self) -> Sequence[_Dispatch]:
        """Take what is to be sent. Wait a little for the threads that were there the last time: they may come again."""
        self._is_sending = True
        if self._usual > 1:
            most = min(_LONGEST_GATHERING, self._took / 5)
            try:
                self._changed.wait_for(lambda: len(self._waiting) >= self._usual, timeout=most)
            except BaseException:  # a job may be interrupted anywhere
                self._is_sending = False
                raise
        together, self._waiting = self._waiting, []
        self._usual = len(together)
        return together

    def _send_together(self, dispatches: Sequence[_Dispatch]) -> None:
        error: BrokerAway | None = Unsure("the thread that sent the messages was interrupted")
        began = clock.monotonic()
        try:
            # Else each of many threads would wait for a broker that does not answer.
            if self._failed_at > dispatches[0].began:
                error = NotSent("another thread has just failed to send")
            else:
                error = self._try([message for dispatch in dispatches for message in dispatch.messages])
                self._took = clock.monotonic() - began
        finally:
            with self._changed:
                for dispatch in dispatches:
                    dispatch.error, dispatch.is_over = error, True
                self._is_sending = False
                self._changed.notify_all()

    def _try(self, messages: Sequence[Message]) -> BrokerAway | None:
        with self._using:
            try:
                self.open({queue for queue, _ in messages})
            except ERRORS as error:
                self._failed_at = clock.monotonic()
                return NotSent(reason(error))
            try:
                self._publish_all(messages)
            except ERRORS as error:
                self._failed_at = clock.monotonic()
                return Unsure(reason(error))
            return None

    def _publish_all(self, messages: Sequence[Message]) -> None:
        with self._connection.closing_after_errors():
            self._publish(messages)
            if self._returned:  # a queue was deleted after it was last looked for
                gone = self._returned
                for queue in gone:
                    self._connection.forget(queue)
                self._connection.require(gone)
                self._publish([message for message in messages if message[0] in gone])
            if self._returned:
                raise OSError("RabbitMQ has no queue for the messages")

    def inspect(self, query: Callable[[AmqpConnection], T]) -> T:
        """Run a query about queues; on the spare connection while the publishing one is blocked."""
        with self._using:
            with suppress(Blocked), self._connection.closing_after_errors():
                self.open(())
                return query(self._connection)
            with self._spare.closing_after_errors():
                self._spare.open()
                return query(self._spare)

    def close(self) -> None:
        """Close the connections."""
        with self._using:
            self._connection.close()
            self._spare.close()

    def _publish(self, messages: Sequence[Message]) -> None:
        self._returned = set()
        connection, channel = self._connection.connection, self._connection.channel.channel_id
        for start in range(0, len(messages), _AT_ONCE):
            portion = messages[start : start + _AT_ONCE]
            self._wait_until_unconfirmed(_WINDOW)
            self._unconfirmed.update(range(self._tag + 1, self._tag + 1 + len(portion)))
            self._tag += len(portion)
            frames = [
                publishing(channel, queue, parcel.id, parcel.text.encode(), frame_max=connection.frame_max)
                for queue, parcel in portion
            ]
            connection.transport.write(b"".join(frames))
        self._wait_until_unconfirmed(1)

    def _wait_until_unconfirmed(self, fewer_than: int) -> None:
        ends = clock.monotonic() + _CONFIRM_WITHIN
        while len(self._unconfirmed) >= fewer_than:
            if not self._connection.read(max(0.001, ends - clock.monotonic())) and clock.monotonic() >= ends:
                raise TimeoutError(f"RabbitMQ sent no publisher confirm within {_CONFIRM_WITHIN:g} s")

    def _confirmed(self, tag: int, multiple: bool) -> None:
        if multiple:
            self._unconfirmed = {each for each in self._unconfirmed if each > tag}
        else:
            self._unconfirmed.discard(tag)

    def _refused(self, tag: int, multiple: bool) -> None:
        raise MessageNacked("RabbitMQ has refused a message")

    def _was_returned(self, _error: Exception, _exchange: str, queue: str, _message: Any) -> None:
        self._returned.add(queue)
