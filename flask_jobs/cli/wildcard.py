"""Decides whether a connection supports ``*`` as a queue, and which queues it starts with."""

from __future__ import annotations

from collections.abc import Collection

from ..driver import Inspectable
from ..errors import ConfigurationError
from ..operations.queue_uses import find_remote_queues, list_queue_uses
from ..worker.wildcard import WILDCARD, QueueWildcard
from .target import CommandTarget


def can_list_queues(target: CommandTarget) -> bool:
    """Whether the connection knows all its queues. A broker does not."""
    return isinstance(target.driver, Inspectable) and target.settings.driver not in ("rabbitmq", "sqs")


def create_wildcard(target: CommandTarget, queues: Collection[str], named: Collection[str]) -> QueueWildcard | None:
    """Return the wildcard for ``*`` in `queues`, if any.

    It skips the queues `named` by other pools, and those that only remote tasks use.
    """
    if WILDCARD not in queues:
        return None
    driver = target.driver
    if not (isinstance(driver, Inspectable) and can_list_queues(target)):
        raise ConfigurationError(
            f"The connection {target.name!r} cannot list its queues, so it does not support '*'. Name each queue."
        )
    declared = {use.queue for use in list_queue_uses(target.state, target.settings) if not use.is_scheduled}
    remote = find_remote_queues(target.state, target.settings)
    return QueueWildcard(driver, declared={target.settings.queue, *declared}, named={*queues, *named, *remote})
