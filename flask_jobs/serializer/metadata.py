"""The metadata that a dispatch stores alongside a job's fields. Earlier releases ignore unknown keys.

``tags`` and ``title`` are the results of `tags()` and `display_name()`, and ``options`` are the dispatch's overrides of
job options. ``schedule`` is the schedule that created the job, with the tick and its time zone. ``carried`` are the
values of `Jobs.carry`, and ``trace`` is the OpenTelemetry context of the dispatch.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from ..driver.envelope import Envelope
from ..errors import UnserializableJob
from ..job import Job

if TYPE_CHECKING:
    from .codec import JSON

# The dispatch option that holds the app's `meta`. It is JSON text, so that its keys cannot be mistaken for the body's.
META_OPTION = "data"

Metadata = Mapping[str, Any]

# The last key in a job's body. It cannot occur inside a metadata string, because JSON would escape the quotes.
_START = '"meta":'

_MAX_TITLE_LENGTH = 200

# https://www.w3.org/TR/trace-context/
_TRACE_PARENT = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-")

_loads = json.JSONDecoder().raw_decode


class JobTick(NamedTuple):
    """The schedule tick that a job was created for, with the schedule's name and time zone."""

    schedule: str
    at: int
    zone: str


def metadata_of(
    name: str,
    job: Job,
    options: Metadata | None,
    tick: JobTick | None = None,
    carried: Metadata | None = None,
    trace: Metadata | None = None,
    redact: Callable[[str], str] = str,
) -> Metadata:
    """Return the metadata to store with the job. `name` is its registered name."""
    cls = type(job)
    metadata: dict[str, Any] = {}
    if cls.tags is not Job.tags:
        metadata["tags"] = [redact(tag) for tag in _tags(name, job)]
    # The job may have a field or property with this name instead of the method.
    if cls.display_name is not Job.display_name and callable(cls.display_name) and (title := _title(name, job, redact)):
        metadata["title"] = title
    if options:
        metadata["options"] = options
    if tick is not None:
        metadata["schedule"] = tick
    if carried:
        metadata["carried"] = carried
    if trace:
        metadata["trace"] = trace
    return metadata


def read_metadata(body: str) -> Metadata:
    """Read a body's metadata without verifying its signature. Unreadable metadata is returned as empty."""
    found = body.rfind(_START)
    start = found + len(_START)
    if found < 0 or body.startswith("{}", start):
        return {}
    try:
        metadata, _ = _loads(body, start)
    except (ValueError, RecursionError):
        return {}
    return metadata if type(metadata) is dict else {}


def display_name(envelope: Envelope) -> str | None:
    """Return what the job's `display_name()` returned at dispatch."""
    title = read_metadata(envelope.body).get("title")
    return title if type(title) is str and title.isprintable() and len(title) <= _MAX_TITLE_LENGTH else None


def named(envelope: Envelope) -> str:
    """Return the job's registered name, followed by its display name if it has one."""
    title = display_name(envelope)
    return envelope.name if title is None else f'{envelope.name} "{title}"'


def options_of(envelope: Envelope) -> Mapping[str, Any]:
    """Return the dispatch's option overrides. The body's signature must already have been verified."""
    if '"options":' not in envelope.body:  # true for most bodies
        return {}
    options = read_metadata(envelope.body).get("options")
    return options if type(options) is dict else {}


def dispatched_meta(envelope: Envelope) -> dict[str, JSON]:
    """Return the encoded metadata of the job's dispatch, without verifying the signature."""
    try:
        meta = json.loads(options_of(envelope).get(META_OPTION, "{}"))
    except (ValueError, TypeError, RecursionError):
        return {}
    return meta if type(meta) is dict else {}


def tick_of(envelope: Envelope) -> JobTick | None:
    """Return the tick that the job was created for, or None if no schedule created it."""
    match read_metadata(envelope.body).get("schedule"):
        case [str(schedule), int(at), str(zone), *_]:
            return JobTick(schedule, at, zone)
        case _:
            return None


def trace_id(envelope: Envelope) -> str | None:
    """Return the id of the trace in which the job was dispatched, as 32 hexadecimal digits."""
    trace = read_metadata(envelope.body).get("trace")
    parent = trace.get("traceparent") if type(trace) is dict else None
    found = _TRACE_PARENT.match(parent) if type(parent) is str else None
    return None if found is None else found[1]


def _tags(name: str, job: Job) -> list[str]:
    tags = job.tags()
    words = [] if isinstance(tags, str) else list(tags)
    if isinstance(tags, str) or not all(type(word) is str for word in words):
        raise UnserializableJob(f"{name} cannot be stored: tags() must return strings, such as ['customer:7'].")
    return words


def _title(name: str, job: Job, redact: Callable[[str], str]) -> str:
    title = job.display_name()
    if not isinstance(title, str):
        raise UnserializableJob(f"{name} cannot be stored: display_name() returned {type(title).__name__}, not text.")
    line = " ".join("".join(c if c.isprintable() else " " for c in redact(title)).split())
    return line if len(line) <= _MAX_TITLE_LENGTH else f"{line[: _MAX_TITLE_LENGTH - 1]}…"
