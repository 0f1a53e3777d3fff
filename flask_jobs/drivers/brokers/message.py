"""Turns a job into the text of a message, and back."""

from __future__ import annotations

import json
import math
import re
import uuid
from typing import Any

from ... import clock
from ..._internal.ids import new_id
from ...driver.envelope import At, Envelope, instant
from ...driver.pushes import Push
from .transport import Parcel

VERSION = 1

UNREADABLE = "unreadable-message"
"""The name of the job that a message becomes if it cannot be read. No class has it, so the job fails with its text."""

# Characters that brokers or stores refuse. `json.dumps` writes those below the blank as escapes itself.
_REFUSED = re.compile("[\x00\ud800-\udfff\ufffe\uffff]")

_NAMESPACE = uuid.UUID("5e1b6f0e-3c52-4b0f-9d0c-9f3f0f6a7c11")


def pack(push: Push) -> Parcel:
    """Return the message for a single job that is due now. This host's clock fixes the job's deadline."""
    job, now = push.envelope, clock.now()
    text: dict[str, Any] = {"v": VERSION, "id": job.id, "name": job.name, "queue": job.queue, "sent": now}
    if push.retry_until is not None:
        text["until"] = instant(push.retry_until, now)
    if job.retried_from is not None:
        text["retries"] = job.retried_from
    if push.deferred:
        text["deferred"] = True
    text["body"] = job.body
    return Parcel(job.queue, job.id, _REFUSED.sub(_escape, json.dumps(text, ensure_ascii=False, separators=(",", ":"))))


def unpack(parcel: Parcel) -> tuple[Push, float]:
    """Return the job of a received message, and when it was sent. The job goes to the queue that the message was in.

    A message that cannot be read becomes a job that fails, so that its text is kept and no other message waits for it.
    """
    try:
        text = json.loads(parcel.text)
        if text["v"] != VERSION:
            raise ValueError("a later version of the format")
        retried_from = None if text.get("retries") is None else _text(text["retries"], 36)
        job = Envelope(_text(text["id"], 36), _text(text["name"], 120), parcel.queue, _text(text["body"]), retried_from)
        until = None if text.get("until") is None else At(_finite(text["until"]))
        return Push(job, retry_until=until, deferred=bool(text.get("deferred"))), float(text["sent"])
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return unreadable(parcel), clock.now()


def unreadable(parcel: Parcel) -> Push:
    """Return the job that fails with the text of this message; as a JSON string if a store may reject the text."""
    body = json.dumps(parcel.text) if _REFUSED.search(parcel.text) else parcel.text
    return Push(Envelope(id_of(parcel), UNREADABLE, parcel.queue, body))


def id_of(parcel: Parcel) -> str:
    """Return the id of the job that a message of another program becomes: the same for each copy with the same id."""
    if not parcel.id:
        return parcel.local_id or new_id()
    return str(uuid.uuid5(_NAMESPACE, f"{parcel.queue}/{parcel.id}".encode(errors="backslashreplace").decode()))


def _finite(value: float) -> float:
    if not math.isfinite(value):
        raise ValueError("not a finite number")
    return float(value)


def _text(value: object, longest: int | None = None) -> str:
    if isinstance(value, str) and value and (longest is None or len(value) <= longest) and "\x00" not in value:
        value.encode()  # raises for lone surrogates, which stores reject
        return value
    raise ValueError("no text of this length")


def _escape(found: re.Match[str]) -> str:
    return f"\\u{ord(found[0]):04x}"
