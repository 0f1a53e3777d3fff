"""Hides keys from the ``view`` role. The keys of locks, limits, circuits and partitions contain job arguments."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import TypeVar

from .._internal.redaction import HIDDEN
from ..driver.envelope import Entry, ErrorRecord, Event
from ..driver.history import YIELDED
from ..driver.holds import without_key
from ..driver.stored import FailedJob, StoredJob
from ..operations.notes.audit_log import Action

J = TypeVar("J", bound=StoredJob | FailedJob)

# Where an error quotes a release or a lock. A key may contain anything, so the rest of the text is hidden.
_IN_ERROR = re.compile(r"(attempt \d+ released: |\b(?:ReleaseJob|DiscardJob): |The lock (?=['\"])).*", re.DOTALL)

_IN_ACTION = re.compile(r"(^lock | that match |\bkey (?=['\"])).*", re.DOTALL)


def redact_job(job: J) -> J:
    """Return the job without keys in its history, error, partition and line."""
    if (ties := job.envelope.ties) is not None:
        partition = ties.partition and replace(ties.partition, said=HIDDEN)
        ties = replace(ties, partition=partition, line=ties.line and replace(ties.line, key=HIDDEN))
    job = replace(job, envelope=replace(job.envelope, ties=ties), history=tuple(map(_entry, job.history)))
    return replace(job, error=redact_error(job.error)) if isinstance(job, FailedJob) else job


def redact_error(error: ErrorRecord) -> ErrorRecord:
    """Return the error without the keys that the library has added to it."""
    return ErrorRecord(error.type, _text(error.message), _text(error.traceback), tuple(map(_text, error.causes)))


def redact_action(action: Action) -> Action:
    """Return the audit log entry without keys and search terms."""
    subject, refused = (_IN_ACTION.sub(rf"\1{HIDDEN}", text) for text in (action.subject, action.refused))
    return replace(action, subject=subject, refused=refused)


def _entry(entry: Entry) -> Entry:
    is_release = entry.event is Event.RELEASED and entry.reason and not entry.reason.startswith(YIELDED)
    return replace(entry, reason=(without_key if is_release else _text)(entry.reason), traceback=_text(entry.traceback))


def _text(text: str) -> str:
    return _IN_ERROR.sub(rf"\1{HIDDEN}", text)
