"""The RabbitMQ transport, used by ``"driver": "rabbitmq"``."""

from __future__ import annotations

import itertools
import re
import shlex
import socket
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial

from amqp import spec
from amqp.exceptions import ChannelError

from ..._internal.ids import new_id
from ..._internal.portability import wait_readable
from ...config import ConnectionSettings
from ...driver import Driver
from ...errors import ConfigurationError
from .. import Surroundings, first_line
from . import QueueNames, queue_names
from . import create as create_through
from .amqp_connection import DELIVERY_LIMIT, ERRORS, HEARTBEAT, Address, AmqpConnection, Blocked
from .amqp_frames import Delivery
from .amqp_publisher import Publisher
from .transport import BrokerMessage, BrokerUnavailable, Transport, decode_losslessly

# How long to wait for the next message from a non-empty queue, in seconds.
_READ_TIMEOUT = 0.01

_QUEUE_TYPES = ("quorum", "classic")


def create(settings: ConnectionSettings, surroundings: Surroundings) -> Driver:
    """Create the driver of a connection with ``"driver": "rabbitmq"``."""
    where = f"JOBS_CONNECTIONS[{settings.name!r}]"
    queue_type = settings.options.get("queue_type", "quorum")
    if queue_type not in _QUEUE_TYPES:
        raise ConfigurationError(f'{where}[\'queue_type\'] must be "quorum" or "classic", not {queue_type!r}.')
    address = Address.of(settings.options.get("url", "amqp://localhost"), f"{where}['url']")
    names = queue_names(settings, prefix="flask_jobs.")
    return create_through(settings, surroundings, RabbitMq(address, names, queue_type=str(queue_type)))


class RabbitMq(Transport):
    """Sends and receives on separate connections. Missing queues are created as durable queues of `queue_type`."""

    name = "RabbitMQ"
    max_retention = 30 * 86_400.0

    def __init__(self, address: Address, names: QueueNames, *, queue_type: str = "quorum") -> None:
        super().__init__()
        self._virtual_host = address.virtual_host
        self._names = names
        self._publisher = Publisher(AmqpConnection(address, queue_type), spare=AmqpConnection(address, queue_type))
        self._receiver = AmqpConnection(address, queue_type, self._receive)
        self._received: list[Delivery] = []
        self._held: defaultdict[str, set[int]] = defaultdict(set)
        self._subscriptions: dict[str, str] = {}
        self._numbers = itertools.count()
        self._waker: socket.socket | None = None

    def send(self, messages: Sequence[BrokerMessage]) -> None:
        """Publish persistent messages, and block until the broker has confirmed all of them."""
        self._publisher.send([(self._names.of(message.queue), message) for message in messages])

    def depth(self, queue: str) -> int:
        """Return the number of ready messages, excluding those delivered or in flight to a worker."""
        with _translating():
            return self._publisher.inspect(lambda connection: connection.depth(self._names.of(queue))) or 0

    def problems(self) -> list[str]:
        """Report whether RabbitMQ is unreachable or blocking publishers."""
        try:
            self._publisher.open(())
        except Blocked as error:
            return [f"{error}. Free memory or disk space on the broker. Until then, new jobs bypass it."]
        except ERRORS as error:
            cause = first_line(error)
            return [f"RabbitMQ cannot be used: {cause}. Check the connection's URL. New jobs bypass the broker."]
        return []

    def warnings(self, queues: Collection[str]) -> list[str]:
        """Report queues that cannot be inspected, and queues that may drop messages at a delivery limit."""
        warnings = []
        limited = []
        with _translating():
            self._publisher.open(())
            for name in sorted({self._names.of(queue) for queue in (*queues, *self._names.names)}):
                try:
                    if self._publisher.inspect(partial(AmqpConnection.may_limit_deliveries, queue=name)):
                        limited.append(name)
                except ChannelError as error:
                    warnings.append(f"Cannot use RabbitMQ queue {name!r}: {first_line(error)}. Check the permissions.")
        return [*warnings, _policy_advice(limited, self._virtual_host)] if limited else warnings

    def receive(self, queues: Sequence[str], limit: int) -> list[BrokerMessage]:
        """Subscribe to receive the available messages, and cancel the subscription once they have arrived."""
        with self._receiving():
            # Count the messages first. If a queue breaks the connection, no messages will have been delivered yet.
            depths: dict[str, int] = {}
            for queue in self._open_queues(queues):
                with self._isolating(queue):
                    # After an outage, subscribe even to an empty queue, because only that shows it has recovered.
                    depths[queue] = self._receiver.depth(self._names.of(queue)) or int(
                        self.outages.of(queue).is_ongoing
                    )
            for queue, ready in depths.items():
                if (prefetch_count := min(ready, limit - len(self._received))) > 0:
                    expected = len(self._received) + prefetch_count
                    self._subscribe(queue, prefetch_count)
                    self._read_until(expected)
                    # The broker sends at most `prefetch_count` messages. If fewer have arrived, more may be in
                    # flight, and will arrive before the reply to the cancellation.
                    self._cancel_subscriptions(nowait=len(self._received) >= expected)
            return self._take_received(queues)

    def listen(self, queues: Sequence[str], limit: int, stopping: Callable[[], bool]) -> list[BrokerMessage]:
        """Consume from all queues until a message arrives. Heartbeats keep the connection alive in the meantime."""
        with self._receiving(), self._waking() as waker:
            # With one queue, prefetch a single message. Nothing else is then in flight, so cancelling need not block.
            is_single = len(queues) == 1
            for queue in self._open_queues(queues):
                self._subscribe(queue, 1 if is_single else limit)
            # Also stop waiting when it is time to retry a queue whose subscription failed.
            while not (self._received or stopping() or self.outages.due(queues) - self._subscriptions.keys()):
                if not self._receiver.read(0):
                    wait_readable([self._receiver.connection.sock.fileno(), waker.fileno()], HEARTBEAT / 4)
                    with suppress(BlockingIOError):
                        waker.recv(1_024)
                    self._receiver.connection.heartbeat_tick()
            self._cancel_subscriptions(nowait=is_single and bool(self._received))
            return self._take_received(queues)

    def keep_alive(self) -> None:
        """Exchange heartbeats, because unacknowledged messages are requeued when the connection closes."""
        with _translating(), self._receiver.closing_after_errors():
            self._receiver.read(0)
            self._receiver.connection.heartbeat_tick()

    def interrupt(self) -> None:
        """Wake the listening thread."""
        waker = self._waker
        if waker is not None:
            with suppress(OSError):
                waker.send(b"!")

    def done(self, messages: Sequence[BrokerMessage]) -> None:
        """Acknowledge the messages. If a queue has no other unacknowledged messages, one ack covers them all."""
        with _translating(), self._receiver.closing_after_errors():
            for queue in {message.queue for message in messages}:
                tags = {each.receipt for each in messages if each.queue == queue and isinstance(each.receipt, int)}
                channel = self._receiver.channel_for(queue)
                if tags == self._held[queue]:
                    channel.basic_ack(max(tags), multiple=True)
                else:
                    for tag in tags:
                        channel.basic_ack(tag)
                self._held[queue] -= tags

    def requeue_held(self) -> None:
        """Close the receiving connection, so that RabbitMQ redelivers the unacknowledged messages."""
        self._held.clear()
        self._receiver.close()

    def close(self) -> None:
        """Close both connections."""
        self.requeue_held()
        self._publisher.close()

    def close_idle(self) -> None:
        """Close the publishing connection, once its messages are confirmed."""
        self._publisher.close()

    @contextmanager
    def _receiving(self) -> Iterator[None]:
        with _translating(), self._receiver.closing_after_errors():
            if self._receiver.open():
                self._held.clear()
                self._received.clear()
                self._subscriptions.clear()
            yield

    @contextmanager
    def _isolating(self, queue: str) -> Iterator[None]:
        """Treat a channel error as an outage of this queue only."""
        try:
            yield
        except ChannelError as error:
            self._receiver.forget(self._names.of(queue))
            self.outages.of(queue).back_off(error)

    def _open_queues(self, queues: Sequence[str]) -> list[str]:
        """Create any missing queues, and return the queues that are available."""
        available = []
        for queue in self.outages.due(queues):
            with self._isolating(queue):
                self._receiver.require([self._names.of(queue)])
                available.append(queue)
        return available

    def _subscribe(self, queue: str, limit: int) -> None:
        """Subscribe to the queue. Messages may start arriving with the reply."""
        channel = self._receiver.channel_for(queue)
        subscription = f"{queue}/{next(self._numbers)}"
        channel.send_method(spec.Basic.Qos, "lBb", (0, limit, False))  # applies to the next consumer, not the channel
        with self._isolating(queue):
            channel.basic_consume(
                self._names.of(queue), consumer_tag=subscription, on_cancel=lambda _: self._on_deleted(queue)
            )
            self._subscriptions[queue] = subscription
            self.outages.of(queue).record_success()
            return
        # The error has closed the channel, so its delivery tags are no longer valid.
        self._held.pop(queue, None)
        self._received = [delivery for delivery in self._received if delivery.queue != queue]

    def _on_deleted(self, queue: str) -> None:
        self._subscriptions.pop(queue, None)
        self._receiver.forget(self._names.of(queue))

    def _cancel_subscriptions(self, *, nowait: bool) -> None:
        while self._subscriptions:
            queue, subscription = self._subscriptions.popitem()
            channel = self._receiver.channel_for(queue)
            channel.basic_cancel(subscription, nowait=nowait)
            # py-amqp would remove the callbacks only on receiving the reply.
            channel.callbacks.pop(subscription, None)
            channel.cancel_callbacks.pop(subscription, None)

    def _read_until(self, amount: int) -> None:
        """Read until `amount` messages arrive or a read times out. Other consumers may have taken the rest."""
        while len(self._received) < amount and self._receiver.read(_READ_TIMEOUT):
            pass

    def _receive(self, delivery: Delivery) -> None:
        self._received.append(delivery)
        self._held[delivery.queue].add(delivery.tag)

    def _take_received(self, queues: Sequence[str]) -> list[BrokerMessage]:
        """Return the received messages in queue order. Some may be late arrivals from an earlier subscription."""
        received = self._received
        self._received = []
        messages = [_to_message(delivery) for delivery in received]
        ranks = {queue: rank for rank, queue in enumerate(queues)}
        return sorted(messages, key=lambda message: ranks.get(message.queue, len(ranks)))

    @contextmanager
    def _waking(self) -> Iterator[socket.socket]:
        ours, theirs = socket.socketpair()
        with closing(ours), closing(theirs):
            ours.setblocking(False)
            theirs.setblocking(False)
            self._waker = theirs
            try:
                yield ours
            finally:
                self._waker = None


def _to_message(delivery: Delivery) -> BrokerMessage:
    text = decode_losslessly(b"".join(delivery.parts))
    local_id = "" if delivery.message_id else new_id()
    return BrokerMessage(
        queue=delivery.queue,
        id=delivery.message_id,
        text=text,
        attributes=delivery.headers,
        receipt=delivery.tag,
        local_id=local_id,
    )


def _policy_advice(queues: Sequence[str], virtual_host: str) -> str:
    pattern = f"^({'|'.join(map(re.escape, queues))})$"
    definition = f'{{"delivery-limit": {DELIVERY_LIMIT}}}'
    arguments = shlex.join(["-p", virtual_host, "--apply-to", "queues", f"{queues[0]}-limit", pattern, definition])
    return (
        f"These RabbitMQ queues may drop messages at a delivery limit, 20 by default since RabbitMQ 4: "
        f"{', '.join(queues)}. Raise the limit with `rabbitmqctl set_policy {arguments}`, or add delivery-limit to "
        "the policy that they already have. A queue declared with a lower x-delivery-limit must be recreated. "
        "Policies are not visible over AMQP, so ignore this warning once the policy is set."
    )


@contextmanager
def _translating() -> Iterator[None]:
    try:
        yield
    except ERRORS as error:
        raise BrokerUnavailable(first_line(error)) from error
