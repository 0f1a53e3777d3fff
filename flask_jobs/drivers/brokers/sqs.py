"""Amazon SQS as a way into a store: the transport behind ``"driver": "sqs"``."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, cast
from urllib.parse import urlsplit

from botocore.exceptions import BotoCoreError, ClientError

from ... import clock
from ..._internal import log
from ..._internal.threads import start_with_signals_blocked
from ...config import ConnectionSettings
from ...config.urls import has_unescaped_password
from ...driver import Driver
from ...errors import ConfigurationError
from .. import Surroundings
from . import QueueNames, queue_names
from . import create as create_through
from .sqs_client import BATCH_SIZE, ERRORS, SqsClient
from .transport import BrokerAway, Parcel, Transport, decode_losslessly

logger = logging.getLogger(__name__)

LONGEST_POLL = 20
"""For how many seconds SQS lets a request wait for messages."""

# Seconds for which a received message is hidden from others. It is stored and deleted within that time.
_HIDDEN = 30

# How long `receive` waits for the request that listens already, in seconds. That one gets messages at once.
_PATIENCE = 0.1

# The shortest long poll, in seconds. A short poll samples only some of the servers of SQS.
_SHORTEST_POLL = 1


def create(settings: ConnectionSettings, surroundings: Surroundings) -> Driver:
    """Create the driver of a connection with ``"driver": "sqs"``."""
    region, endpoint = _text(settings, "region"), _read_endpoint(settings)
    names = queue_names(settings, prefix="flask_jobs-")
    return create_through(settings, surroundings, Sqs(names, region=region, endpoint=endpoint))


def _text(settings: ConnectionSettings, key: str) -> str | None:
    value = settings.options.get(key)
    if value is None or isinstance(value, str):
        return value
    raise ConfigurationError(f"JOBS_CONNECTIONS[{settings.name!r}][{key!r}] must be text, not {type(value).__name__}.")


def _read_endpoint(settings: ConnectionSettings) -> str | None:
    """Return the endpoint without user and password, which boto3 does not send but quotes in its errors."""
    if (url := _text(settings, "endpoint")) is None:
        return None
    with suppress(ValueError):  # an invalid host or port
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and not has_unescaped_password(url):
            return parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    raise ConfigurationError(
        f"JOBS_CONNECTIONS[{settings.name!r}]['endpoint'] must be a URL like 'http://127.0.0.1:9324'. "
        "Credentials belong in boto3's configuration, not in the URL."
    )


class Sqs(Transport):
    """Uses queues that exist. The credentials are those that boto3 finds.

    A request that waits for messages cannot be broken off. It goes on in a thread of its own after `listen` has
    returned, and what it gets then is kept for `collect`: giving it back would count against `maxReceiveCount`.
    """

    name = "SQS"
    keeps = 14 * 86_400.0
    may_miss_messages = True

    def __init__(
        self, names: QueueNames, *, region: str | None = None, endpoint: str | None = None, poll: int = LONGEST_POLL
    ) -> None:
        super().__init__()
        self._poll = poll
        self._client = SqsClient(names, region=region, endpoint=endpoint, read_timeout=poll + 10)
        self._changed = threading.Condition()
        # For each queue with a poll in progress: from when its silence shows that the queue is empty.
        self._polls: dict[str, float] = {}
        self._arrived: list[Parcel] = []
        self._is_closed = False
        self._held: list[Parcel] = []

    def send(self, parcels: Sequence[Parcel]) -> None:
        """Send the messages in batches."""
        self._client.send(parcels)

    def depth(self, queue: str) -> int:
        """Return about how many messages wait: SQS only estimates the number."""
        return self._client.depth(queue)

    def problems(self) -> list[str]:
        """Say whether SQS cannot be used, or a queue is missing."""
        return self._client.problems()

    def warnings(self, queues: Collection[str]) -> list[str]:
        """Report missing queues. They may be meant for another connection."""
        return self._client.check_queues(queues)

    def receive(self, queues: Sequence[str], most: int) -> list[Parcel]:
        """Ask for ten messages at a time until a queue gives none, or the first ones must be stored."""
        self._is_closed = False
        found: list[Parcel] = []
        ends = clock.monotonic() + _HIDDEN / 3
        for queue in self.outages.due(queues):
            try:
                while queue not in self._polls and len(found) < most and clock.monotonic() < ends:
                    more = self._request(queue, min(BATCH_SIZE, most - len(found)), seconds=0)
                    found += more
                    # The next messages of a FIFO group come when these are deleted.
                    if not more or self._client.is_fifo(queue):
                        break
            except ERRORS as error:
                self.outages.of(queue).note_failure(error)
                if not found and not isinstance(error, ClientError):
                    raise BrokerAway(str(error)) from error
        with self._changed:
            self._changed.wait_for(lambda: found or self._arrived or self._polls.keys().isdisjoint(queues), _PATIENCE)
        self._held += found
        return _by_priority(queues, found + self.collect())

    def recheck(self, queues: Sequence[str]) -> list[Parcel]:
        """Wait until a long poll on each queue has found nothing for a second, or one has found messages."""
        self._start_polls(queues, _SHORTEST_POLL, conclusive_at=math.inf)
        with self._changed:
            while not self._arrived:
                left = max(self._polls.get(queue, -math.inf) for queue in queues) - clock.monotonic()
                if left <= 0:
                    break
                self._changed.wait(min(left, LONGEST_POLL))
        return _by_priority(queues, self.collect())

    def listen(self, queues: Sequence[str], most: int, stopping: Callable[[], bool]) -> list[Parcel]:
        """Let one request wait in each queue, until one of them ends or a backoff does."""
        polled = self._start_polls(queues, self._poll, conclusive_at=clock.monotonic() + _SHORTEST_POLL)
        backoffs = [left for queue in queues if (left := self.outages.of(queue).seconds_left)]
        with self._changed:
            self._changed.wait_for(
                lambda: self._arrived or stopping() or polled - self._polls.keys(), min(backoffs, default=LONGEST_POLL)
            )
        return _by_priority(queues, self.collect())

    def collect(self) -> list[Parcel]:
        """Return what long polls have received."""
        with self._changed:
            found, self._arrived = self._arrived, []
        self._held += found
        return found

    def keep_alive(self) -> None:
        """Extend the visibility timeout of the unconfirmed messages."""
        self._hide([*self._held, *self._arrived], _HIDDEN)

    def interrupt(self) -> None:
        """Wake the thread that listens."""
        with self._changed:
            self._changed.notify_all()

    def done(self, parcels: Sequence[Parcel]) -> None:
        """Delete the messages. One that cannot be deleted is redelivered, and then recognized as a duplicate."""
        for url, entries in _receipts(parcels):
            try:
                self._client.call_batch(self._client.api.delete_message_batch, url, entries)
            except BrokerAway as error:
                message = "Could not delete stored messages from %s, so SQS will redeliver them: %s"
                log.write(logger, logging.WARNING, message, url, error)
        done = {parcel.receipt for parcel in parcels}
        self._held = [parcel for parcel in self._held if parcel.receipt not in done]

    def give_back(self) -> None:
        """End the time for which the messages are hidden."""
        held, self._held = self._held, []
        self._hide(held, 0)

    def close(self) -> None:
        """Give back what was received. Requests that wait end by themselves."""
        with self._changed:
            self._is_closed = True
        self.collect()
        self.give_back()
        self.close_idle()

    def close_idle(self) -> None:
        """Close the HTTP connections that are kept alive. Running requests continue."""
        self._client.api.close()

    def _request(self, queue: str, most: int, *, seconds: int) -> list[Parcel]:
        found = self._client.find(queue)
        if found is None:
            return []
        answer = self._client.api.receive_message(
            QueueUrl=found.url,
            MaxNumberOfMessages=most,
            WaitTimeSeconds=seconds,
            VisibilityTimeout=_HIDDEN,
            MessageAttributeNames=["All"],
        )
        self.outages.of(queue).note_answer()
        return [_parcel(queue, found.url, message) for message in answer.get("Messages", ())]

    def _start_polls(self, queues: Sequence[str], seconds: int, *, conclusive_at: float) -> set[str]:
        """Start a long poll on each available queue that has none. Return the queues that have one."""
        with self._changed:
            self._is_closed = False
            for queue in self.outages.due(queues):
                if not (self._arrived or queue in self._polls or self._client.is_missing(queue)):
                    start_with_signals_blocked(
                        threading.Thread(
                            target=self._run_poll, args=(queue, seconds), name="flask-jobs-sqs", daemon=True
                        )
                    )
                    self._polls[queue] = conclusive_at
            return self._polls.keys() & queues

    def _run_poll(self, queue: str, seconds: int) -> None:
        found: list[Parcel] = []
        try:
            found = self._request(queue, BATCH_SIZE, seconds=seconds)
        except Exception as error:  # whatever it is, the next poll must not follow immediately
            self.outages.of(queue).note_failure(error)
        with self._changed:
            del self._polls[queue]
            if not (is_closed := self._is_closed):
                self._arrived += found
            self._changed.notify_all()
        if is_closed:
            self._hide(found, 0)
        elif found and (notify := self.on_late_arrival) is not None:
            notify()

    def _hide(self, parcels: Sequence[Parcel], seconds: int) -> None:
        with suppress(BotoCoreError):  # they reappear by themselves
            for url, receipts in _receipts(parcels):
                entries = [{**receipt, "VisibilityTimeout": seconds} for receipt in receipts]
                with suppress(ClientError):
                    self._client.api.change_message_visibility_batch(QueueUrl=url, Entries=entries)


def _by_priority(queues: Sequence[str], parcels: Sequence[Parcel]) -> list[Parcel]:
    return sorted(parcels, key=lambda parcel: queues.index(parcel.queue) if parcel.queue in queues else len(queues))


def _receipts(parcels: Sequence[Parcel]) -> Iterator[tuple[str, list[dict[str, str]]]]:
    """Yield the URL of a queue and the entries of one batch request, until all parcels are covered."""
    by_url: dict[str, list[dict[str, str]]] = {}
    for number, parcel in enumerate(parcels):
        url, handle = cast("tuple[str, str]", parcel.receipt)
        by_url.setdefault(url, []).append({"Id": str(number), "ReceiptHandle": handle})
    for url, entries in by_url.items():
        for start in range(0, len(entries), BATCH_SIZE):
            yield url, entries[start : start + BATCH_SIZE]


def _parcel(queue: str, url: str, message: Any) -> Parcel:
    attributes = {
        name: value.get("StringValue") or decode_losslessly(value.get("BinaryValue", b""))
        for name, value in message.get("MessageAttributes", {}).items()
    }
    return Parcel(queue, message["MessageId"], message["Body"], attributes, (url, message["ReceiptHandle"]))
