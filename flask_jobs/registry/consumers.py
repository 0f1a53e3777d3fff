"""Consumers, which turn messages from other services into jobs."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .._internal.introspection import signature_of
from ..driver.validation import is_reload, queue_name
from ..errors import ConfigurationError, InvalidArgument
from ..job import Task


@dataclass(frozen=True)
class Message:
    """A message from another service. `attributes` holds its headers as text. `id` is empty if it has no id.

    In all three fields, bytes that are not valid UTF-8 appear as lone surrogates (``errors="surrogateescape"``).
    """

    text: str
    attributes: dict[str, str] = field(default_factory=dict)
    id: str = ""

    @property
    def body(self) -> bytes:
        """The body exactly as it was sent."""
        return self.text.encode(errors="surrogateescape")


class Consumers:
    """The consumers of one `Jobs` object, by connection and queue. None stands for the default connection."""

    def __init__(self) -> None:
        self.by_queue: dict[tuple[str | None, str], Task[[Message], Any]] = {}

    def add(self, queue: str, connection: str | None, task: Task[[Message], Any]) -> None:
        """Register the task as the queue's consumer."""
        known = self.by_queue.get((connection, queue), task)
        if not is_reload(known.call, task.call):
            raise ConfigurationError(
                f"Two consumers are registered for the queue {queue!r}: {known.call.__qualname__} and "
                f"{task.call.__qualname__}. Each message can become one job only."
            )
        self.by_queue[connection, queue] = task

    def find(self, queue: str, connection: str, default: str) -> Task[[Message], Any] | None:
        """Return the task that consumes this queue, or None. `default` is the default connection."""
        found = self.by_queue.get((connection, queue))
        return self.by_queue.get((None, queue)) if found is None and connection == default else found


def check_consumer(queue: str, function: Callable[..., object]) -> None:
    """Raise `InvalidArgument` unless the function's only parameter is a `Message`."""
    queue_name(queue)
    if not inspect.isfunction(function):
        raise InvalidArgument(f"A consumer of {queue!r} must be a function that takes a message.")
    parameters = list(signature_of(function).parameters.values())
    if len(parameters) != 1 or parameters[0].annotation not in (Message, "Message", "flask_jobs.Message"):
        raise InvalidArgument(
            f"{function.__qualname__} cannot take messages: write it as def {function.__name__}(message: Message). "
            "Import Message at run time, not under TYPE_CHECKING."
        )
