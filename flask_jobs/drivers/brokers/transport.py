"""The port of a message broker: it takes parcels, and hands them out until they are confirmed."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from .outage import QueueOutages


class BrokerAway(Exception):
    """The broker does not answer, or refuses. The message says why."""


class NotSent(BrokerAway):
    """The broker has none of the parcels."""


class NotAccepted(NotSent):
    """The broker does not take these parcels: they are too large, or their queue does not exist. It takes others."""


class Unsure(BrokerAway):
    """The connection was lost before the broker had confirmed all parcels: it may have some of them."""


@dataclass(frozen=True, slots=True)
class Parcel:
    """One message. `queue` is the name that jobs and workers use; the broker may know the queue by another one.

    `id` is the message's own, or empty. `attributes` are the headers that other programs have added. `receipt` belongs
    to the transport that has received the parcel. `local_id` identifies a message without an id while it is held.
    """

    queue: str
    id: str
    text: str
    attributes: Mapping[str, str] = field(default_factory=dict)
    receipt: object = field(default=None, compare=False)
    local_id: str = field(default="", compare=False)


def decode_losslessly(data: bytes) -> str:
    """Decode UTF-8. Invalid bytes become lone surrogates, from which they can be restored."""
    return data.decode(errors="surrogateescape")


class Transport(ABC):
    """Connects to a broker. `send`, `depth` and `problems` are safe to use from several threads.

    One thread at a time receives and settles messages. Every method may raise `BrokerAway`, but an error in receiving
    from a single queue is recorded in `outages` instead. `on_late_arrival` is called when `collect` has parcels.
    Connections open at their first use, and again after an error or `close`.
    """

    name: ClassVar[str]
    """The name of the broker, for messages."""

    keeps: ClassVar[float]
    """For how many seconds the broker may keep a message that no consumer takes."""

    may_miss_messages: ClassVar[bool] = False
    """Whether `receive` can return nothing although messages are waiting."""

    def __init__(self) -> None:
        self.outages = QueueOutages(self.name)
        self.on_late_arrival: Callable[[], object] | None = None

    @abstractmethod
    def send(self, parcels: Sequence[Parcel]) -> None:
        """Return when the broker has all parcels on its disk. Raises `NotAccepted`, `NotSent` or `Unsure` otherwise."""

    @abstractmethod
    def receive(self, queues: Sequence[str], most: int) -> list[Parcel]:
        """Return up to `most` parcels that are there now: those of the first queue first, each queue in its order."""

    @abstractmethod
    def listen(self, queues: Sequence[str], most: int, stopping: Callable[[], bool]) -> list[Parcel]:
        """Wait for parcels, and return them as `receive` does.

        May return none after a while, and does so soon after `stopping()` is true.
        """

    def recheck(self, queues: Sequence[str]) -> list[Parcel]:
        """Return parcels that `receive` has missed. Slower, but an empty result is reliable."""
        return []

    def collect(self) -> list[Parcel]:
        """Return the parcels that arrived after the call that requested them had returned."""
        return []

    @abstractmethod
    def keep_alive(self) -> None:
        """Prevent the redelivery of unconfirmed parcels. Called every few seconds while they cannot be stored."""

    def interrupt(self) -> None:
        """Let `listen` ask `stopping` at once. Called by other threads, also while nothing listens. Does not raise."""

    @abstractmethod
    def done(self, parcels: Sequence[Parcel]) -> None:
        """Confirm received parcels, so that the broker forgets them. A confirmation may be lost on its way."""

    @abstractmethod
    def give_back(self) -> None:
        """Let the broker hand out again what was received and is not confirmed. Does not raise."""

    @abstractmethod
    def depth(self, queue: str) -> int:
        """Return how many parcels wait in the queue."""

    def problems(self) -> list[str]:
        """Return what an operator should change, each with what to do; nothing if all is well."""
        return []

    def warnings(self, queues: Collection[str]) -> list[str]:
        """Return possible misconfigurations of these queues, each with its remedy."""
        return []

    @abstractmethod
    def close(self) -> None:
        """Close the connections."""

    @abstractmethod
    def close_idle(self) -> None:
        """Close the connections that neither send nor receive now."""
