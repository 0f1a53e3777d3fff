"""The interface to a message broker, which accepts messages and redelivers them until they are acknowledged."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from .outage import QueueOutages


class BrokerUnavailable(Exception):
    """The broker is unreachable, or rejected the request."""


class NotSent(BrokerUnavailable):
    """The broker accepted none of the messages."""


class NotAccepted(NotSent):
    """The broker is available, but rejected the messages because they are too large or their queue does not exist."""


class SendUnconfirmed(BrokerUnavailable):
    """The connection dropped before all messages were confirmed. Some may have been accepted."""


@dataclass(frozen=True, slots=True)
class BrokerMessage:
    """A broker message. `queue` is the name that jobs and workers use, which may differ from the broker's queue name.

    `id` is the message id, or an empty string. `attributes` are headers added by other programs. `receipt` is private
    to the receiving transport. If there is no `id`, `local_id` identifies the message until it is acknowledged.
    """

    queue: str
    id: str
    text: str
    attributes: Mapping[str, str] = field(default_factory=dict)
    receipt: object = field(default=None, compare=False)
    local_id: str = field(default="", compare=False)


def decode_losslessly(data: bytes) -> str:
    """Decode UTF-8, mapping invalid bytes to lone surrogates so that the original bytes can be restored."""
    return data.decode(errors="surrogateescape")


class Transport(ABC):
    """Connects to a broker. `send`, `depth` and `problems` are thread-safe.

    Only one thread at a time may receive and settle messages. Any method may raise `BrokerUnavailable`, but a receive
    error that affects a single queue is recorded in `outages` instead. `on_late_arrival` is called when `collect` has
    messages. Connections open on first use, and reopen after an error or `close`.
    """

    name: ClassVar[str]
    """The name of the broker, for logs and errors."""

    max_retention: ClassVar[float]
    """How long the broker may retain an unconsumed message, in seconds."""

    may_miss_messages: ClassVar[bool] = False
    """Whether `receive` can return nothing although messages are waiting."""

    def __init__(self) -> None:
        self.outages = QueueOutages(self.name)
        self.on_late_arrival: Callable[[], object] | None = None

    @abstractmethod
    def send(self, messages: Sequence[BrokerMessage]) -> None:
        """Block until the broker has persisted all messages. Raises `NotAccepted`, `NotSent` or `SendUnconfirmed`."""

    @abstractmethod
    def receive(self, queues: Sequence[str], limit: int) -> list[BrokerMessage]:
        """Return up to `limit` messages that are available now, ordered by `queues` and then by arrival."""

    @abstractmethod
    def listen(self, queues: Sequence[str], limit: int, stopping: Callable[[], bool]) -> list[BrokerMessage]:
        """Wait for messages, and return them as `receive` does.

        Returns an empty list if the wait times out, or soon after `stopping()` becomes true.
        """

    def recheck(self, queues: Sequence[str]) -> list[BrokerMessage]:
        """Return messages that `receive` missed. This is slower than `receive`, but an empty result is reliable."""
        return []

    def collect(self) -> list[BrokerMessage]:
        """Return messages that arrived late, after the call that requested them had returned."""
        return []

    @abstractmethod
    def keep_alive(self) -> None:
        """Prevent redelivery of unacknowledged messages. Called every few seconds while they cannot be stored."""

    def interrupt(self) -> None:
        """Wake `listen` so that it checks `stopping`. Any thread may call this at any time. Must not raise."""

    @abstractmethod
    def done(self, messages: Sequence[BrokerMessage]) -> None:
        """Acknowledge received messages, so that the broker deletes them. An acknowledgement may be lost."""

    @abstractmethod
    def requeue_held(self) -> None:
        """Return all unacknowledged messages to the broker for redelivery. Never raises."""

    @abstractmethod
    def depth(self, queue: str) -> int:
        """Return the number of messages waiting in the queue."""

    def problems(self) -> list[str]:
        """Return the problems that an operator should fix, each with its remedy."""
        return []

    def warnings(self, queues: Collection[str]) -> list[str]:
        """Return possible misconfigurations of these queues, each with its remedy."""
        return []

    @abstractmethod
    def close(self) -> None:
        """Close the connections."""

    @abstractmethod
    def close_idle(self) -> None:
        """Close the connections that are not currently sending or receiving."""
