"""Names the error behind a failure, and tells which failures have the same cause or were intended."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import replace

from ...driver import history
from ...driver.causes import innermost_of, library_of, place_of
from ...driver.envelope import ErrorRecord, Event
from ...driver.error_codes import code_of
from ...driver.stored import StoredJob
from ..findings import Finding

IN_A_ROW = 3
"""The number of failures that make a pattern, even if each of them alone could be an accident or intended."""

_LIBRARY = "flask_jobs."
_WITHOUT_EXCEPTION = {Event.TIMED_OUT: "a timeout", Event.WORKER_DIED: "a worker crash"}
_LISTED_NAMES = 5

# These do not say which service is down. The client library does, and some clients also name the address.
_NETWORK_ERRORS = {"ConnectionRefusedError", "ConnectionResetError", "TimeoutError", "socket.gaierror"}
_ADDRESS = re.compile(r"host='[^']+', port=\d+")

# A full or read-only disk fails every job that writes, each in a different place and with a different file name.
_DISK_CODES = {"ENOSPC", "EDQUOT", "EROFS", "SQLSTATE 53100"}


def latest_error(job: StoredJob) -> ErrorRecord | None:
    """Return the error of the job's latest failed attempt, or None if it has reached a wait since."""
    for entry in reversed(history.since_wait(job.history)):
        if entry.event in _WITHOUT_EXCEPTION:
            return ErrorRecord(_WITHOUT_EXCEPTION[entry.event], "")
        if entry.event is Event.ERROR:
            type_name, _, message = entry.reason.partition(":")
            return ErrorRecord("an error" if " " in type_name else type_name, message.strip(), entry.traceback)
    return None


def name_error(error: ErrorRecord) -> str:
    """Return the types of the error and its innermost cause, and its code. Messages may contain arguments."""
    outer, inner = (each.type.rpartition(".")[2] for each in (error, innermost_of(error)))
    name = outer if outer == inner else f"{outer} (caused by {inner})"
    return f"{name} [{code}]" if (code := code_of(error)) else name


def key_of_error(error: ErrorRecord) -> str:
    """Return a fingerprint that jobs of any name share if they fail for the same reason. It is empty if unknown."""
    inner = innermost_of(error)
    if inner.type.startswith(_LIBRARY) or not inner.traceback:
        return ""
    parts = [inner.type, re.sub(r"\b\d+\b", "", inner.message)]
    if (code := code_of(error)).startswith("HTTP"):
        parts.append(code)
    if code.partition(":")[0] in _DISK_CODES:
        parts = [code]
    elif inner.type in _NETWORK_ERRORS and (client := library_of(error)):
        parts += [client, *_ADDRESS.findall(error.message)[:1]]
    elif "." not in inner.type or not inner.message:  # unrelated code raises the same built-in errors
        parts.append(place_of(error))
    return hashlib.sha256("\0".join(parts).encode("utf-8", "replace")).hexdigest()[:16]


def is_deliberate(error: ErrorRecord) -> bool:
    """Whether the job called `fail()` with a message."""
    return error.type.startswith(_LIBRARY) and error.type.endswith(".JobFailed")


def join_by_error(findings: Sequence[Finding]) -> list[Finding]:
    """Let the first finding of each error name the other jobs that have it, and mark their findings as repeats."""
    leaders: dict[str, Finding] = {}
    joined = []
    for finding in findings:
        if not finding.error_key:
            joined.append(finding)
        elif (leader := leaders.setdefault(finding.error_key, finding)) is finding:
            joined.append(_name_other_jobs(finding, findings))
        else:
            joined.append(replace(finding, is_repeat=finding.job_name != leader.job_name))
    return joined


def _name_other_jobs(finding: Finding, findings: Sequence[Finding]) -> Finding:
    alike = {other.job_name for other in findings if other.error_key == finding.error_key and other.job_name}
    if not (names := sorted(alike - {finding.job_name})):
        return finding
    more = f" and {len(names) - _LISTED_NAMES} more" if len(names) > _LISTED_NAMES else ""
    return replace(
        finding,
        problem=f"{finding.problem} The same error affects {', '.join(names[:_LISTED_NAMES])}{more}.",
        advice=f"{finding.advice} Do the same for those other jobs.",
    )
