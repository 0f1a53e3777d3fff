"""The Amazon SQS transport, used by ``"driver": "sqs"``."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Sequence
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
from .. import Surroundings, text_option
from ..transitions import chunked
from . import QueueNames, queue_names
from . import create as create_through
from .sqs_client import BATCH_SIZE, ERRORS, SqsClient
from .transport import BrokerMessage, BrokerUnavailable, decode_losslessly

logger = logging.getLogger(__name__)

MAX_POLL_SECONDS = 20
"""The maximum wait time that SQS allows for a long poll, in seconds."""

# The visibility timeout in seconds. A received message is stored and deleted within this time.
_VISIBILITY_TIMEOUT = 30

# How many seconds `receive` waits for a long poll in progress. A long poll returns as soon as messages arrive.
_FETCH_TIMEOUT = 0.1

# The minimum wait time for a long poll, in seconds. A short poll would sample only some SQS servers.
_MIN_POLL_SECONDS = 1


def create(settings: ConnectionSettings, surroundings: Surroundings) -> Driver:
    """Create the driver of a connection with ``"driver": "sqs"``."""
    region = text_option(settings, "region")
    endpoint = _read_endpoint(settings)
    names = queue_names(settings, prefix="flask_jobs-")
    return create_through(settings, surroundings, Sqs(names, region=region, endpoint=endpoint))


def _read_endpoint(settings: ConnectionSettings) -> str | None:
    """Return the endpoint URL without credentials. boto3 does not send them, but includes them in its errors."""
    if (url := text_option(settings, "endpoint")) is None:
        return None
    with suppress(ValueError):  # an invalid host or port
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and not has_unescaped_password(url):
            return parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    raise ConfigurationError(
        f"JOBS_CONNECTIONS[{settings.name!r}]['endpoint'] must be a URL like 'http://127.0.0.1:9324'. "
        "Credentials belong in boto3's configuration, not in the URL."
    )


class Sqs(SqsClient):
    """The SQS transport. It uses boto3's default credentials, and does not create queues.

    A long poll cannot be cancelled. It continues in its own thread after `listen` has returned, and its messages are
    buffered for `collect`, because returning them to SQS would count against `maxReceiveCount`.
    """

    name = "SQS"
    max_retention = 14 * 86_400.0
    may_miss_messages = True

    def __init__(
        self, names: QueueNames, *, region: str | None = None, endpoint: str | None = None, poll: int = MAX_POLL_SECONDS
    ) -> None:
        super().__init__(names, region=region, endpoint=endpoint, read_timeout=poll + 10)
        self._poll = poll
        self._changed = threading.Condition()
        # Maps each queue being polled to a deadline. If the poll has not returned by then, the queue is considered
        # empty.
        self._polls: dict[str, float] = {}
        self._arrived: list[BrokerMessage] = []
        self._is_closed = False
        self._held: list[BrokerMessage] = []

    def receive(self, queues: Sequence[str], limit: int) -> list[BrokerMessage]:
        """Receive messages in batches of ten. Stops early enough to store them within the visibility timeout."""
        self._is_closed = False
        found: list[BrokerMessage] = []
        ends = clock.monotonic() + _VISIBILITY_TIMEOUT / 3
        for queue in self.outages.due(queues):
            try:
                while queue not in self._polls and len(found) < limit and clock.monotonic() < ends:
                    more = self._request(queue, min(BATCH_SIZE, limit - len(found)), seconds=0)
                    found += more
                    # A FIFO group delivers no more messages until the received ones are deleted.
                    if not more or self.is_fifo(queue):
                        break
            except ERRORS as error:
                self.outages.of(queue).back_off(error)
                if not found and not isinstance(error, ClientError):
                    raise BrokerUnavailable(str(error)) from error
        with self._changed:
            self._changed.wait_for(
                lambda: found or self._arrived or self._polls.keys().isdisjoint(queues), _FETCH_TIMEOUT
            )
        self._held += found
        return _by_priority(queues, found + self.collect())

    def recheck(self, queues: Sequence[str]) -> list[BrokerMessage]:
        """Long-poll the queues until a message arrives, or until every queue has been empty for a second."""
        self._start_polls(queues, _MIN_POLL_SECONDS, conclusive_at=math.inf)
        with self._changed:
            while not self._arrived:
                left = max(self._polls.get(queue, -math.inf) for queue in queues) - clock.monotonic()
                if left <= 0:
                    break
                self._changed.wait(min(left, MAX_POLL_SECONDS))
        return _by_priority(queues, self.collect())

    def listen(self, queues: Sequence[str], limit: int, stopping: Callable[[], bool]) -> list[BrokerMessage]:
        """Long-poll the queues until a poll returns or a failed queue is due to be retried."""
        polled = self._start_polls(queues, self._poll, conclusive_at=clock.monotonic() + _MIN_POLL_SECONDS)
        backoffs = [left for queue in queues if (left := self.outages.of(queue).seconds_left)]
        with self._changed:
            self._changed.wait_for(
                lambda: self._arrived or stopping() or polled - self._polls.keys(),
                min(backoffs, default=MAX_POLL_SECONDS),
            )
        return _by_priority(queues, self.collect())

    def collect(self) -> list[BrokerMessage]:
        """Return the messages that long polls have received."""
        with self._changed:
            found = self._arrived
            self._arrived = []
        self._held += found
        return found

    def keep_alive(self) -> None:
        """Extend the visibility timeout of the unacknowledged messages."""
        self._set_visibility([*self._held, *self._arrived], _VISIBILITY_TIMEOUT)

    def interrupt(self) -> None:
        """Wake the listening thread."""
        with self._changed:
            self._changed.notify_all()

    def done(self, messages: Sequence[BrokerMessage]) -> None:
        """Delete the messages. A message that cannot be deleted is redelivered and then recognized as a duplicate."""
        for url, entries in _receipts(messages):
            try:
                self.call_batch(self.api.delete_message_batch, url, entries)
            except BrokerUnavailable as error:
                template = "Could not delete stored messages from %s, so SQS will redeliver them: %s"
                log.write(logger, logging.WARNING, template, url, error)
        done = {message.receipt for message in messages}
        self._held = [message for message in self._held if message.receipt not in done]

    def requeue_held(self) -> None:
        """Make the held messages visible again."""
        held = self._held
        self._held = []
        self._set_visibility(held, 0)

    def close(self) -> None:
        """Return received messages to SQS. Long polls in progress finish on their own."""
        with self._changed:
            self._is_closed = True
        self.collect()
        self.requeue_held()
        self.close_idle()

    def close_idle(self) -> None:
        """Close idle HTTP connections. Running requests continue."""
        self.api.close()

    def _request(self, queue: str, limit: int, *, seconds: int) -> list[BrokerMessage]:
        found = self.find(queue)
        if found is None:
            return []
        response = self.api.receive_message(
            QueueUrl=found.url,
            MaxNumberOfMessages=limit,
            WaitTimeSeconds=seconds,
            VisibilityTimeout=_VISIBILITY_TIMEOUT,
            MessageAttributeNames=["All"],
        )
        self.outages.of(queue).record_success()
        return [_to_message(queue, found.url, raw) for raw in response.get("Messages", ())]

    def _start_polls(self, queues: Sequence[str], seconds: int, *, conclusive_at: float) -> set[str]:
        """Start a long poll on each available queue that is not being polled. Returns all queues being polled."""
        with self._changed:
            self._is_closed = False
            for queue in self.outages.due(queues):
                if not (self._arrived or queue in self._polls or self.is_missing(queue)):
                    start_with_signals_blocked(
                        threading.Thread(
                            target=self._run_poll, args=(queue, seconds), name="flask-jobs-sqs", daemon=True
                        )
                    )
                    self._polls[queue] = conclusive_at
            return self._polls.keys() & queues

    def _run_poll(self, queue: str, seconds: int) -> None:
        found: list[BrokerMessage] = []
        try:
            found = self._request(queue, BATCH_SIZE, seconds=seconds)
        except Exception as error:  # back off after any error, to avoid a busy loop
            self.outages.of(queue).back_off(error)
        with self._changed:
            del self._polls[queue]
            if not (is_closed := self._is_closed):
                self._arrived += found
            self._changed.notify_all()
        if is_closed:
            self._set_visibility(found, 0)
        elif found and (notify := self.on_late_arrival) is not None:
            notify()

    def _set_visibility(self, messages: Sequence[BrokerMessage], seconds: int) -> None:
        with suppress(BotoCoreError):  # the visibility timeout expires anyway
            for url, receipts in _receipts(messages):
                entries = [{**receipt, "VisibilityTimeout": seconds} for receipt in receipts]
                with suppress(ClientError):
                    self.api.change_message_visibility_batch(QueueUrl=url, Entries=entries)


def _by_priority(queues: Sequence[str], messages: Sequence[BrokerMessage]) -> list[BrokerMessage]:
    return sorted(messages, key=lambda message: queues.index(message.queue) if message.queue in queues else len(queues))


def _receipts(messages: Sequence[BrokerMessage]) -> list[tuple[str, Sequence[dict[str, str]]]]:
    """Group the messages into batch requests, and return the queue URL and entries for each request."""
    by_url: dict[str, list[dict[str, str]]] = {}
    for number, message in enumerate(messages):
        url, handle = cast("tuple[str, str]", message.receipt)
        by_url.setdefault(url, []).append({"Id": str(number), "ReceiptHandle": handle})
    return [(url, chunk) for url, entries in by_url.items() for chunk in chunked(entries, BATCH_SIZE)]


def _to_message(queue: str, url: str, raw: Any) -> BrokerMessage:
    attributes = {
        name: value.get("StringValue") or decode_losslessly(value.get("BinaryValue", b""))
        for name, value in raw.get("MessageAttributes", {}).items()
    }
    return BrokerMessage(queue, raw["MessageId"], raw["Body"], attributes, (url, raw["ReceiptHandle"]))
