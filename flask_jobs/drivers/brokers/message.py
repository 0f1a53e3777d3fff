"""Serializes jobs to broker messages, and back."""

from __future__ import annotations

import json
import math
import re
import uuid
from typing import Any

from ... import clock
from ..._internal.ids import new_id
from ...driver.digests import REFS
from ...driver.envelope import At, Envelope, instant
from ...driver.pushes import Push
from .transport import BrokerMessage

VERSION = 1

UNREADABLE = "unreadable-message"
"""The job name for an unreadable message. It matches no class, so the job fails and the message text is preserved."""

# Characters that brokers or stores reject. `json.dumps` already escapes those below U+0020.
_REJECTED_CHARACTERS = re.compile("[\x00\ud800-\udfff\ufffe\uffff]")

_NAMESPACE = uuid.UUID("5e1b6f0e-3c52-4b0f-9d0c-9f3f0f6a7c11")


def pack(push: Push) -> BrokerMessage:
    """Return the message for a single job that is due now. The job's deadline is computed with this host's clock."""
    job = push.envelope
    now = clock.now()
    text: dict[str, Any] = {"v": VERSION, "id": job.id, "name": job.name, "queue": job.queue, "sent": now}
    if push.retry_until is not None:
        text["until"] = instant(push.retry_until, now)
    if job.retried_from is not None:
        text["retries"] = job.retried_from
    if push.deferred:
        text["deferred"] = True
    text["body"] = job.body
    return BrokerMessage(
        job.queue,
        job.id,
        _REJECTED_CHARACTERS.sub(_escape, json.dumps(text, ensure_ascii=False, separators=(",", ":"))),
    )


def unpack(message: BrokerMessage) -> tuple[Push, float]:
    """Return the job in a received message and the time it was sent. The job takes its queue from the message.

    An unreadable message becomes a job that fails. This preserves its text and keeps it from blocking other messages.
    """
    try:
        text = json.loads(message.text)
        if text["v"] != VERSION:
            raise ValueError("a later version of the format")
        retried_from = None if text.get("retries") is None else _text(text["retries"], 36)
        job = Envelope(
            _text(text["id"], 36), _text(text["name"], 120), message.queue, _text(text["body"]), retried_from
        )
        until = None if text.get("until") is None else At(_finite(text["until"]))
        return Push(job, retry_until=until, deferred=bool(text.get("deferred"))), float(text["sent"])
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return unreadable(message), clock.now()


def unreadable(message: BrokerMessage) -> Push:
    """Wrap an unreadable message in a job that will fail. Text that a store might reject or index is JSON-encoded."""
    must_encode = _REJECTED_CHARACTERS.search(message.text) or message.text.startswith(REFS)
    body = json.dumps(message.text) if must_encode else message.text
    return Push(Envelope(id_of(message), UNREADABLE, message.queue, body))


def id_of(message: BrokerMessage) -> str:
    """Return the job id for an external message. Copies with the same message id get the same job id."""
    if not message.id:
        return message.local_id or new_id()
    return str(uuid.uuid5(_NAMESPACE, f"{message.queue}/{message.id}".encode(errors="backslashreplace").decode()))


def _finite(value: float) -> float:
    if not math.isfinite(value):
        raise ValueError("not a finite number")
    return float(value)


def _text(value: object, max_length: int | None = None) -> str:
    if isinstance(value, str) and value and (max_length is None or len(value) <= max_length) and "\x00" not in value:
        value.encode()  # raises for lone surrogates, which stores reject
        return value
    raise ValueError("no text of this length")


def _escape(found: re.Match[str]) -> str:
    return f"\\u{ord(found[0]):04x}"
