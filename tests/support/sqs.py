"""A local stand-in for Amazon SQS (moto), with separate queues for each test."""

from __future__ import annotations

import hashlib
import secrets
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import boto3

from flask_jobs.drivers.brokers import QueueNames
from flask_jobs.drivers.brokers.sqs import Sqs
from tests.support.processes import ServerProcess, free_port, shared
from tests.support.server_report import record_server_used


class MotoServer(ServerProcess):
    """moto in server mode."""

    def __init__(self, folder: Path) -> None:
        self.url = f"http://127.0.0.1:{(port := free_port())}"
        super().__init__(
            folder,
            [sys.executable, "-P", Path(__file__).with_name("moto_server.py"), "-H", "127.0.0.1", "-p", str(port)],
        )

    def is_ready(self) -> bool:
        """Whether the server responds."""
        with suppress(OSError), urllib.request.urlopen(f"{self.url}/moto-api/", timeout=5) as response:
            return bool(response.status == 200)
        return False


def _start(folder: Path) -> tuple[str, ServerProcess]:
    server = MotoServer(folder)
    server.start()
    return server.url, server


class PrivateSqsQueues:
    """The queues of one test. Each is created on first use, because the library does not create SQS queues."""

    def __init__(self, endpoint: str, *, suffix: str = "") -> None:
        self.endpoint = endpoint
        self.client: Any = boto3.client("sqs", endpoint_url=endpoint)
        self.names = _Names(self.client, suffix)

    def transport(self, *, poll: int = 1) -> Sqs:
        """Return a transport to these queues that long-polls for `poll` seconds."""
        return Sqs(self.names, endpoint=self.endpoint, poll=poll)

    def empty(self) -> None:
        """Delete all messages in the queues."""
        record_server_used("moto (SQS)")
        for url in self.names.urls.values():  # SQS purges a queue only once a minute
            while found := self.client.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages"):
                entries = [{"Id": str(n), "ReceiptHandle": one["ReceiptHandle"]} for n, one in enumerate(found)]
                self.client.delete_message_batch(QueueUrl=url, Entries=entries)

    def delete(self) -> None:
        """Delete the queues."""
        for url in self.names.urls.values():
            self.client.delete_queue(QueueUrl=url)


class _Names(QueueNames):
    """Hashes queue names, because SQS allows fewer characters than job queues do."""

    def __init__(self, client: Any, suffix: str) -> None:
        super().__init__(f"test-{secrets.token_hex(6)}-", {})
        for name, value in {"client": client, "suffix": suffix, "urls": {}}.items():
            object.__setattr__(self, name, value)

    def of(self, queue: str) -> str:
        """Return the SQS name of the queue, creating the queue if necessary."""
        name = self.prefix + hashlib.sha256(queue.encode()).hexdigest()[:20] + self.suffix
        if name not in self.urls:
            attributes = {"FifoQueue": "true"} if self.suffix else {}
            self.urls[name] = self.client.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        return name


@contextmanager
def own_sqs_queues(*, suffix: str = "") -> Iterator[PrivateSqsQueues]:
    """Yield queues on the moto server, and delete them afterwards."""
    queues = PrivateSqsQueues(shared("moto", _start), suffix=suffix)
    try:
        yield queues
    finally:
        queues.delete()
