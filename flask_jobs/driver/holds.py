"""Tells from a job's history whether workers keep putting the job back without running it, and why."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from enum import Enum
from itertools import takewhile

from .._internal.redaction import HIDDEN
from ..errors import MalformedEnvelope, SchemaMissing
from .envelope import Entry, Event

# The reasons that the built-in middleware stores. Every release has to keep to these patterns.
_RATE_LIMIT = re.compile(r"the limit .* is exhausted", re.DOTALL)
_LOCK = re.compile(r"(?:all \d+ slots of )?the key .* is held by job (?P<holder>\S+) until", re.DOTALL)
_CIRCUIT = re.compile(r"the circuit .* is open until (?P<until>\d\S*Z)?", re.DOTALL)


class HoldCause(Enum):
    """What keeps a job from running. The value describes it without quoting any key, which may contain arguments."""

    UNKNOWN_KEY = "the workers cannot verify its signature"
    NEWER_VERSION = "the workers' code is older than the job"
    UNKNOWN_JOB = "the workers do not know its name"
    MISSING_TABLE = "a table of flask_jobs is missing"
    LOCK = "another job holds its lock"
    CIRCUIT = "its circuit breaker is open"
    INTERRUPTED = "its attempts keep being interrupted"
    MIDDLEWARE = "middleware keeps releasing it"


def hold_of(entry: Entry) -> HoldCause | None:
    """Return what kept this attempt from running. None if it ran, or if it waits for its turn under a rate limit."""
    match entry.event:
        case Event.NEWER_VERSION if MalformedEnvelope.__name__ in entry.reason:
            return HoldCause.UNKNOWN_KEY
        case Event.NEWER_VERSION:
            return HoldCause.MISSING_TABLE if SchemaMissing.__name__ in entry.reason else HoldCause.NEWER_VERSION
        case Event.UNKNOWN_JOB:
            return HoldCause.UNKNOWN_JOB
        case Event.INTERRUPTED:
            return HoldCause.INTERRUPTED
        case Event.RELEASED if entry.seconds is None and not _RATE_LIMIT.match(entry.reason):
            is_open = _CIRCUIT.match(entry.reason)
            return (
                HoldCause.CIRCUIT if is_open else HoldCause.LOCK if _LOCK.match(entry.reason) else HoldCause.MIDDLEWARE
            )
        case _:
            return None


def held_entries(history: Sequence[Entry]) -> Sequence[Entry]:
    """Return the latest consecutive entries in which the job was held back, oldest first.

    A single interruption is routine, and a single release by the app's middleware is a deliberate delay.
    """
    held = history[len(history) - sum(1 for _ in takewhile(hold_of, reversed(history))) :]
    causes = [hold_of(entry) for entry in held]
    singles = (cause for cause in (HoldCause.MIDDLEWARE, HoldCause.INTERRUPTED) if causes.count(cause) == 1)
    return held[max(map(causes.index, singles), default=-1) + 1 :]


def lock_holder(entry: Entry) -> str | None:
    """Return the id of the job whose lock blocked this attempt, or None."""
    return (found := _LOCK.match(entry.reason)) and found["holder"]


def circuit_closes_at(entry: Entry) -> float | None:
    """Return when the circuit that blocked this attempt was due to close, or None."""
    found = _CIRCUIT.match(entry.reason)
    return datetime.fromisoformat(found["until"]).timestamp() if found and found["until"] else None


def without_key(reason: str) -> str:
    """Return a release reason with the same cause but no key. Reasons that the app wrote are hidden entirely."""
    if found := _LOCK.match(reason):
        return f"the key {HIDDEN} is held by job {found['holder']} until it ends"
    if _CIRCUIT.match(reason):
        return f"the circuit {HIDDEN} is open until it resets"
    return f"the limit {HIDDEN} is exhausted" if _RATE_LIMIT.match(reason) else HIDDEN
