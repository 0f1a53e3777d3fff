"""Requests to Amazon SQS: queue lookup, batched sends and retries."""

from __future__ import annotations

import logging
import random
import re
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any

import boto3
from botocore import exceptions
from botocore.config import Config

from ... import clock
from ..._internal import log
from ...errors import ConfigurationError, InvalidArgument
from . import QueueNames
from .transport import BrokerMessage, BrokerUnavailable, NotAccepted, NotSent, SendUnconfirmed, Transport

logger = logging.getLogger(__name__)

BATCH_SIZE = 10
"""The maximum number of messages in one SQS request."""

# The maximum size of one request in bytes, unless the queue allows more.
_MAX_REQUEST_BYTES = 262_144

# How long to cache that a queue does not exist, in seconds.
_MISSING_QUEUE_TTL = 60.0

_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")

ERRORS = (exceptions.BotoCoreError, exceptions.ClientError)

# These errors occur before a request is sent.
_NOT_CONNECTED = (exceptions.ConnectTimeoutError, exceptions.EndpointConnectionError, exceptions.NoCredentialsError)

# The maximum delay before each retry, in seconds. SQS quotas are measured per second.
_RETRY_PAUSES = (0.1, 0.3, 0.6, 1.0)


@dataclass(frozen=True, slots=True)
class _Queue:
    """An SQS queue. `max_size` is its maximum message size in bytes."""

    url: str
    max_size: int


class SqsClient(Transport):
    """The thread-safe half of the SQS transport, which sends messages and inspects queues. `api` is boto3's client."""

    def __init__(self, names: QueueNames, *, region: str | None, endpoint: str | None, read_timeout: float) -> None:
        super().__init__()
        self._names = names
        # Disable boto3's retries, because we must know whether a request may have been executed.
        config = Config(retries={"total_max_attempts": 1}, connect_timeout=5, read_timeout=read_timeout)
        try:
            session = boto3.session.Session(region_name=region)
            self.api: Any = session.client("sqs", endpoint_url=endpoint, config=config)
        except exceptions.BotoCoreError as error:
            raise ConfigurationError(f"SQS cannot be used: {error} Set the connection's region.") from None
        self._queues: dict[str, _Queue] = {}
        self._missing: dict[str, float] = {}

    def send(self, messages: Sequence[BrokerMessage]) -> None:
        """Send the messages in order, in batches. FIFO queues deduplicate by job id and group by queue name."""
        batches = [
            batch
            for queue in dict.fromkeys(message.queue for message in messages)
            for batch in self._batches(queue, messages)
        ]
        for number, (url, entries) in enumerate(batches):
            try:
                self.call_batch(self.api.send_message_batch, url, entries)
            except NotSent as error:
                if number:
                    raise SendUnconfirmed(str(error)) from error
                raise

    def call_batch(self, action: Callable[..., Any], url: str, entries: Sequence[dict[str, str]]) -> None:
        """Run a batch action, and retry entries that were throttled or failed on the SQS side.

        Raises `NotSent` if it is certain that no entry took effect, and `SendUnconfirmed` after any other failure.
        """
        for retries, pause in enumerate((*_RETRY_PAUSES, None)):
            try:
                failed = _retry_throttled(partial(action, QueueUrl=url, Entries=entries)).get("Failed")
            except ERRORS as error:
                raise (SendUnconfirmed if retries or _may_have_run(error) else NotSent)(str(error)) from error
            if not failed:
                return
            if pause is None or all(each.get("SenderFault") and not _is_throttling(each["Code"]) for each in failed):
                raise SendUnconfirmed(failed[0].get("Message") or failed[0]["Code"])
            entries = [entry for entry in entries if any(each["Id"] == entry["Id"] for each in failed)]
            _back_off(pause)

    def depth(self, queue: str) -> int:
        """Return the approximate number of waiting messages."""
        try:
            found = self.find(queue)
            if found is None:
                return 0
            count = "ApproximateNumberOfMessages"
            response = self.api.get_queue_attributes(QueueUrl=found.url, AttributeNames=[count])
            return int(response["Attributes"][count])
        except ERRORS as error:
            raise BrokerUnavailable(str(error)) from error

    def problems(self) -> list[str]:
        """Report whether SQS is unusable, or a queue is missing."""
        try:
            self.api.list_queues(MaxResults=1)
        except ERRORS as error:
            if "AccessDenied" not in str(error):
                return [f"SQS cannot be used: {error}. Check the region and credentials. New jobs bypass the broker."]
        return self.warnings({*self._names.names, *self._missing})

    def warnings(self, queues: Collection[str]) -> list[str]:
        """Describe each queue that is missing or inaccessible. A missing queue may belong to a different connection."""
        problems = []
        for queue in sorted(queues):
            name = self._names.of(queue)
            try:
                if self.find(queue) is None:
                    problems.append(
                        f"SQS has no queue {name!r}, so jobs of {queue!r} are stored directly. Create the queue."
                    )
            except ERRORS as error:
                problems.append(f"Cannot use SQS queue {name!r}: {error}. Check the region and the permissions.")
        return problems

    def is_missing(self, queue: str) -> bool:
        """Whether a recent lookup found that the queue does not exist."""
        return clock.monotonic() < self._missing.get(queue, 0.0)

    def is_fifo(self, queue: str) -> bool:
        """Whether this is a FIFO queue."""
        return self._names.of(queue).endswith(".fifo")

    def _batches(self, queue: str, messages: Sequence[BrokerMessage]) -> Iterator[tuple[str, list[dict[str, str]]]]:
        """Yield the queue's messages in batches that fit within the SQS limits."""
        if not _NAME.fullmatch(self._names.of(queue)):
            raise InvalidArgument(
                f"SQS has no queue named {self._names.of(queue)!r}: it allows letters, digits, dashes and underscores. "
                f"Give the queue {queue!r} another name there, with the setting `queues` of the connection."
            )
        try:
            found = self.find(queue)
        except ERRORS as error:
            raise NotSent(str(error)) from error
        if found is None:
            raise NotAccepted(f"SQS has no queue {self._names.of(queue)!r}")
        entries: list[dict[str, str]] = []
        left = found.max_size
        for message in messages:
            if message.queue != queue:
                continue
            size = len(message.text.encode())
            if size > found.max_size:
                raise NotAccepted(f"the queue's maximum message size is {found.max_size} bytes")
            if len(entries) == BATCH_SIZE or size > left:
                yield found.url, entries
                entries = []
                left = found.max_size
            entry = {"Id": str(len(entries)), "MessageBody": message.text}
            if self.is_fifo(queue):
                entry |= {"MessageGroupId": queue, "MessageDeduplicationId": message.id}
            entries.append(entry)
            left -= size
        yield found.url, entries

    def find(self, queue: str) -> _Queue | None:
        """Return the queue, or None if it does not exist. Existing queues are cached."""
        if (known := self._queues.get(queue)) is not None:
            return known
        if self.is_missing(queue):
            return None
        name = self._names.of(queue)
        try:
            look_up = partial(self.api.get_queue_url, QueueName=name)
            url = _retry_throttled(look_up)["QueueUrl"] if _NAME.fullmatch(name) else None
        except exceptions.ClientError as error:
            if not str(error.response["Error"].get("Code")).endswith(("NonExistentQueue", "QueueDoesNotExist")):
                raise
            url = None
        if url is None:
            if queue not in self._missing:
                log.write(logger, logging.WARNING, "SQS has no queue %r: jobs of %r are stored directly.", name, queue)
            self._missing[queue] = clock.monotonic() + _MISSING_QUEUE_TTL
            return None
        self._missing.pop(queue, None)
        self._queues[queue] = _Queue(url, self._read_max_size(url))
        return self._queues[queue]

    def _read_max_size(self, url: str) -> int:
        attribute = "MaximumMessageSize"
        with suppress(exceptions.ClientError):  # the account may lack the permission
            response = self.api.get_queue_attributes(QueueUrl=url, AttributeNames=[attribute])
            return int(response["Attributes"][attribute])
        return _MAX_REQUEST_BYTES


def _retry_throttled(request: Callable[[], Any]) -> Any:
    for pause in _RETRY_PAUSES:
        try:
            return request()
        except exceptions.ClientError as error:
            if not _is_throttling(error.response["Error"].get("Code")) or _may_have_run(error):
                raise
        _back_off(pause)
    return request()


def _back_off(max_delay: float) -> None:
    time.sleep(random.uniform(max_delay / 2, max_delay))


def _is_throttling(code: object) -> bool:
    return "Throttl" in str(code)  # RequestThrottled, ThrottlingException, KmsThrottled


def _may_have_run(error: Exception) -> bool:
    if isinstance(error, exceptions.ClientError):
        return bool(error.response["ResponseMetadata"]["HTTPStatusCode"] >= HTTPStatus.INTERNAL_SERVER_ERROR)
    return not isinstance(error, _NOT_CONNECTED)
