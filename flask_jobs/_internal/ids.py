"""Creates job ids: UUIDs of version 7, which sort by the time they were created.

The layout is that of RFC 9562, section 5.7. The 12 bits after the milliseconds are a counter (method 1 of section 6.2),
so ids that one process creates in one millisecond keep their order.
"""

from __future__ import annotations

import hashlib
import os
import re
import threading
import uuid

from .. import clock

# Ids keep increasing when the clock goes back, unless it goes back by more than this many milliseconds.
_MAX_CLOCK_SETBACK = 10_000

_COUNTER_BITS = 12

MAX_PART = 0xFFFF

_VERSION_7 = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-7")

_lock = threading.Lock()
_last = 0


def new_id() -> str:
    """Return a new job id, larger than every id that this process has created before."""
    random_bits = int.from_bytes(os.urandom(8)) >> 2 | 1 << 63  # starts with the two variant bits, 10
    text = (
        (_next_sequence() << 64 | random_bits).to_bytes(16).hex()
    )  # the first digit is zero; the version digit is inserted below
    return f"{text[1:9]}-{text[9:13]}-7{text[13:16]}-{text[16:20]}-{text[20:]}"


def derived_id(text: str, *, milliseconds: int) -> str:
    """Return a deterministic id for the text, so that a repeated step does not store a second job.

    A hash replaces the random part. The id sorts as if it had been created `milliseconds` after the epoch.
    """
    number = milliseconds << 80 | int.from_bytes(hashlib.sha256(text.encode()).digest()[:10])
    number = number & ~(0xF << 76) | 7 << 76
    return str(uuid.UUID(int=number & ~(0b11 << 62) | 0b10 << 62))


def created_at(id_: str) -> float | None:
    """Return when `new_id` created this id, or None if the text is not such an id."""
    return int(id_[:8] + id_[9:13], 16) / 1000 if _VERSION_7.match(id_) else None


def new_workflow_id() -> str:
    """Return a new id for a chain or batch. Its last four digits are zero, to leave room for `part_id`."""
    return part_id(new_id(), 0)


def part_id(workflow_id: str, number: int) -> str:
    """Return the id of a workflow's job from its number, which is at most `MAX_PART`.

    A store cannot look up a job that is not queued yet, but such an id leads to the workflow that holds the job.
    """
    return f"{workflow_id[:-4]}{number:04x}"


def split_part_id(job_id: str) -> tuple[str, int]:
    """Return the workflow id and the number that `part_id` would have combined into this id."""
    return part_id(job_id, 0), int(job_id[-4:], 16)


def _next_sequence() -> int:
    """Return the timestamp in milliseconds and the counter, packed into one increasing integer.

    The counter overflows into the next millisecond. The number decreases only if the clock was set back by more than
    `_MAX_CLOCK_SETBACK`.
    """
    global _last
    with _lock:
        now = int(clock.now() * 1000) << _COUNTER_BITS
        is_later = now > _last or (_last - now) >> _COUNTER_BITS > _MAX_CLOCK_SETBACK
        _last = now if is_later else _last + 1
        return _last
